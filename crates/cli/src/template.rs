//! The project templates for `hearth new`, embedded from `crates/cli/templates`.

use clap::ValueEnum;
use protocol::FunctionId;

use crate::sdk;

/// A language with a template.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Language {
    /// Static binary in an otherwise empty image
    Rust,
    /// HTTP server using the standard library
    Python,
    /// HTTP server and tests using only Node.js built-ins
    Node,
    /// HTTP server using the standard library, in an otherwise empty image
    Go,
    /// Handler served by Hearth's library, for Node.js 26 or later
    Typescript,
}

/// A file of a template.
#[derive(Debug, Clone, Copy)]
pub(crate) struct File {
    /// The path in the function's directory.
    pub(crate) path: &'static str,
    pub(crate) text: &'static str,
}

macro_rules! files {
    ($language:literal $(with $library:path)?: $($path:literal from $source:literal),+ $(,)?) => {
        &[$(File {
            path: $path,
            text: include_str!(concat!("../templates/", $language, "/", $source)),
        }),+ $(, $library)?]
    };
}

// Files that tools would pick up in this repository are stored under other names. The Rust server comes from
// `examples/`.
const RUST: &[File] = files!("rust":
    "hearth.toml" from "hearth.toml",
    "src/main.rs" from "src/main.rs",
    "src/invocation.rs" from "src/invocation.rs",
    "src/http.rs" from "../../../../examples/hello/src/http.rs",
    "Cargo.toml" from "Cargo.toml.template",
    "Cargo.lock" from "Cargo.lock.template",
    "Dockerfile" from "Dockerfile",
    ".dockerignore" from "dockerignore",
    ".gitignore" from "gitignore",
    "README.md" from "README.md",
);
const PYTHON: &[File] = files!("python" with sdk::PYTHON:
    "hearth.toml" from "hearth.toml",
    "main.py" from "main.py",
    "test_main.py" from "test_main.py",
    "requirements.txt" from "requirements.txt",
    "install.sh" from "install.sh",
    ".dockerignore" from "dockerignore",
    ".gitignore" from "gitignore",
    "README.md" from "README.md",
);
const NODE: &[File] = files!("node" with sdk::NODE:
    "hearth.toml" from "hearth.toml",
    "main.js" from "main.js",
    "server.js" from "server.js",
    "server.test.js" from "server.test.js",
    "package.json" from "package.json.template",
    "package-lock.json" from "package-lock.json.template",
    "install.sh" from "install.sh",
    ".dockerignore" from "dockerignore",
    ".gitignore" from "gitignore",
    "README.md" from "README.md",
);
const GO: &[File] = files!("go":
    "hearth.toml" from "hearth.toml",
    "main.go" from "main.go",
    "server.go" from "server.go",
    "main_test.go" from "main_test.go",
    "go.mod" from "go.mod.template",
    "Dockerfile" from "Dockerfile",
    ".dockerignore" from "dockerignore",
    ".gitignore" from "gitignore",
    "README.md" from "README.md",
);
const PYTHON_WORKFLOW: &[File] = files!("python-workflow" with sdk::PYTHON:
    "hearth.toml" from "hearth.toml",
    "main.py" from "main.py",
    "requirements.txt" from "requirements.txt",
    "install.sh" from "../python/install.sh",
    ".dockerignore" from "../python/dockerignore",
    ".gitignore" from "../python/gitignore",
    "README.md" from "README.md",
);
const NODE_WORKFLOW: &[File] = files!("node-workflow" with sdk::NODE:
    "hearth.toml" from "hearth.toml",
    "main.mjs" from "main.mjs",
    "runtime.mjs" from "runtime.mjs",
    "package.json" from "package.json.template",
    "package-lock.json" from "../node/package-lock.json.template",
    "install.sh" from "../node/install.sh",
    ".dockerignore" from "../node/dockerignore",
    ".gitignore" from "../node/gitignore",
    "README.md" from "README.md",
);
const TYPESCRIPT: &[File] = files!("typescript" with sdk::TYPESCRIPT:
    "hearth.toml" from "hearth.toml",
    "main.ts" from "main.ts",
    "main.test.ts" from "main.test.ts",
    "package.json" from "package.json.template",
    "package-lock.json" from "../node/package-lock.json.template",
    "tsconfig.json" from "tsconfig.json.template",
    "install.sh" from "../node/install.sh",
    ".dockerignore" from "../node/dockerignore",
    ".gitignore" from "../node/gitignore",
    "README.md" from "README.md",
);
const PYTHON_APP: &[File] = files!("python-app" with sdk::PYTHON:
    "hearth.toml" from "hearth.toml",
    "web.py" from "web.py",
    "jobs.py" from "jobs.py",
    "approval.py" from "approval.py",
    "test_app.py" from "test_app.py",
    "requirements.txt" from "requirements.txt",
    "install.sh" from "../python/install.sh",
    ".dockerignore" from "../python/dockerignore",
    ".gitignore" from "../python/gitignore",
    "README.md" from "README.md",
);
const TYPESCRIPT_APP: &[File] = files!("typescript-app" with sdk::TYPESCRIPT:
    "hearth.toml" from "hearth.toml",
    "web.ts" from "web.ts",
    "jobs.ts" from "jobs.ts",
    "approval.ts" from "approval.ts",
    "app.test.ts" from "app.test.ts",
    "runtime.mjs" from "../node-workflow/runtime.mjs",
    "package.json" from "package.json.template",
    "package-lock.json" from "../node/package-lock.json.template",
    "tsconfig.json" from "../typescript/tsconfig.json.template",
    "install.sh" from "../node/install.sh",
    ".dockerignore" from "../node/dockerignore",
    ".gitignore" from "../node/gitignore",
    "README.md" from "README.md",
);

impl Language {
    /// Returns the application template, if the language has one.
    pub(crate) fn application_files(self) -> Option<&'static [File]> {
        match self {
            Self::Python => Some(PYTHON_APP),
            Self::Typescript => Some(TYPESCRIPT_APP),
            Self::Rust | Self::Node | Self::Go => None,
        }
    }

    /// Returns the workflow template, if the language has one. Its second file holds the user's code.
    pub(crate) fn workflow_files(self) -> Option<&'static [File]> {
        match self {
            Self::Python => Some(PYTHON_WORKFLOW),
            Self::Node => Some(NODE_WORKFLOW),
            Self::Rust | Self::Go | Self::Typescript => None,
        }
    }

    pub(crate) fn files(self) -> &'static [File] {
        match self {
            Self::Rust => RUST,
            Self::Python => PYTHON,
            Self::Node => NODE,
            Self::Go => GO,
            Self::Typescript => TYPESCRIPT,
        }
    }

    /// The command that runs the template's test.
    pub(crate) fn test(self) -> &'static str {
        match self {
            Self::Rust => "cargo test",
            Self::Python => "python3 -m unittest",
            Self::Node => "node --test",
            Self::Typescript => "npm test",
            Self::Go => "go test",
        }
    }

    /// The file for the user's code.
    pub(crate) fn code(self) -> &'static str {
        match self {
            Self::Rust => "src/main.rs",
            Self::Python => "main.py",
            Self::Node => "server.js",
            Self::Go => "main.go",
            Self::Typescript => "main.ts",
        }
    }
}

impl File {
    /// The text of the file for a function with this ID.
    pub(crate) fn render(&self, id: &FunctionId) -> String {
        self.text
            .replace("{{name}}", id.as_str())
            .replace("{{package}}", &package(id))
            .replace("{{host}}", &host_label(id))
    }
}

/// Converts the function's ID to a package name that is valid for Cargo, npm and Go: lower case, with a letter first.
fn package(id: &FunctionId) -> String {
    let name = id.as_str().to_ascii_lowercase().replace('.', "-");
    if name.starts_with(|first: char| first.is_ascii_lowercase()) {
        name
    } else {
        format!("fn-{}", name.trim_start_matches(['-', '_']))
    }
}

/// Converts the function's ID to a DNS label, which has at most 63 characters and no underscore.
fn host_label(id: &FunctionId) -> String {
    let label = format!("{:.63}", package(id).replace('_', "-"));
    label.trim_end_matches('-').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    const WITH_STEPS: [&[File]; 7] = [
        PYTHON,
        PYTHON_APP,
        PYTHON_WORKFLOW,
        NODE,
        NODE_WORKFLOW,
        TYPESCRIPT,
        TYPESCRIPT_APP,
    ];

    #[test]
    fn packages_are_named_as_their_tools_want() {
        let check = |id: &str, expected: &str| {
            assert_eq!(package(&id.parse().unwrap()), expected, "{id}");
        };
        check("hello", "hello");
        check("send-mail_2", "send-mail_2");
        check("Shop.Orders", "shop-orders");
        check("2fast", "fn-2fast");
        check("_x", "fn-x");
        check("...", "fn-");
    }

    #[test]
    fn nothing_is_left_to_fill_in() {
        let id = "hello".parse().unwrap();
        for language in Language::value_variants() {
            for file in language.files() {
                let text = file.render(&id);
                for name in ["{{name}}", "{{package}}"] {
                    assert!(!text.contains(name), "{language:?} {}: {text}", file.path);
                }
                assert!(text.ends_with('\n'), "{language:?} {}", file.path);
            }
        }
    }

    #[test]
    fn every_template_has_the_required_files() {
        for language in Language::value_variants() {
            let has = |path: &str| language.files().iter().any(|file| file.path == path);
            for path in [
                "hearth.toml",
                ".dockerignore",
                ".gitignore",
                "README.md",
                language.code(),
            ] {
                assert!(has(path), "{language:?} has no {path}");
            }
        }
    }

    /// Go is not installed where these tests run, so this checks the most likely errors.
    #[test]
    fn the_module_of_go_is_well_formed() {
        let id = "2Fast.Mail".parse().unwrap();
        let rendered = |path: &str| {
            let file = GO.iter().find(|file| file.path == path);
            file.unwrap().render(&id)
        };
        // Patterns with a method need Go 1.22, the minimum version of the module.
        assert_eq!(
            rendered("go.mod"),
            "module example.com/fn-2fast-mail\n\ngo 1.22\n"
        );
        for path in ["main.go", "server.go", "main_test.go"] {
            let text = rendered(path);
            let code = text.lines().find(|line| !line.starts_with("//"));
            assert_eq!(code, Some("package main"), "{path}");
            let count = |bracket: char| text.matches(bracket).count();
            assert_eq!(count('('), count(')'), "{path}");
            // gofmt indents with tabs.
            assert!(!text.lines().any(|line| line.starts_with(' ')), "{path}");
        }
    }

    fn text_of(files: &[File], path: &str) -> &'static str {
        files.iter().find(|file| file.path == path).unwrap().text
    }

    /// The `image` table of a function's manifest, or of an application's defaults.
    fn image_of(files: &[File]) -> toml::Value {
        let manifest: toml::Value = toml::from_str(text_of(files, "hearth.toml")).unwrap();
        manifest.get("defaults").unwrap_or(&manifest)["image"].clone()
    }

    #[test]
    fn images_do_not_run_as_root() {
        for files in [RUST, GO] {
            let last = text_of(files, "Dockerfile").rsplit("FROM ").next().unwrap();
            assert!(last.contains("\nUSER 65532:65532\n"), "{last}");
            assert!(last.contains("\nEXPOSE 8080\n"), "{last}");
        }
        for files in WITH_STEPS {
            assert_eq!(image_of(files)["user"].as_str(), Some("65532:65532"));
        }
    }

    #[test]
    fn templates_with_steps_run_with_and_without_containers() {
        for files in WITH_STEPS {
            let dir = tempfile::tempdir().unwrap();
            for file in files {
                let text = file.render(&"hello".parse().unwrap());
                std::fs::write(dir.path().join(file.path), text).unwrap();
            }
            let mut project = manifest::Project::read(dir.path(), None).unwrap();
            for function in project.functions_mut() {
                assert!(function.has_steps(), "{}", function.id());
                function.check_build_inputs().unwrap();
                function.process().unwrap();
            }
        }
    }

    #[test]
    fn python_images_compile_the_standard_library_first_and_the_sources_last() {
        for files in [PYTHON, PYTHON_APP, PYTHON_WORKFLOW] {
            let image = image_of(files);
            let steps = image["steps"].as_array().unwrap();
            assert!(steps[0].to_string().contains("stdlib"), "{image}");
            let last = steps.last().unwrap()["run"].as_str();
            assert_eq!(last, Some("python3 -m compileall -q ."));
        }
    }

    fn parse(text: &str) -> manifest::Manifest {
        let dir = std::path::Path::new("/home/ada");
        match manifest::Project::parse(dir, "hearth.toml".to_owned(), text, None).unwrap() {
            manifest::Project::Function(manifest) => *manifest,
            manifest::Project::Application(_) => panic!("{text} is an application"),
        }
    }

    #[test]
    fn template_manifests_run_as_image_or_process() {
        for language in Language::value_variants() {
            let files = language.files();
            let file = files
                .iter()
                .find(|file| file.path == "hearth.toml")
                .unwrap();
            let manifest = parse(&file.render(&"hello".parse().unwrap()));
            let process = manifest.process().unwrap();
            let env = &process.env;
            assert_eq!(
                env["HOST"], "127.0.0.1",
                "{language:?}: not for other machines"
            );
            // Python and Node.js install their dependencies.
            assert!(!process.build.is_empty(), "{language:?}");
            assert_eq!(manifest.image_name().unwrap(), "hearth/hello");
            assert_eq!(
                manifest.version_check(),
                Some(protocol::application::VersionCheck::Invoke("Ada".into()))
            );
        }
    }

    #[test]
    fn workflow_templates_are_durable() {
        for language in [Language::Python, Language::Node] {
            let files = language.workflow_files().unwrap();
            let file = files
                .iter()
                .find(|file| file.path == "hearth.toml")
                .unwrap();
            let manifest = parse(&file.render(&"hello".parse().unwrap()));
            assert!(manifest.is_durable(), "{language:?}");
            assert!(!manifest.process().unwrap().build.is_empty());
        }
    }
}
