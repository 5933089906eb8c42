//! The steps and commands of a project with a `package.json`.

use ignore::gitignore::Gitignore;
use manifest::build_context::find_env_files;
use serde_json::Value;

use super::version::Versions;
use super::{GUESS, Process, Project, Recipe, has_program, image_lines, run_step, step};
use crate::failure::Failure;

const VERSIONS: Versions = Versions {
    language: "Node.js",
    files: &[".nvmrc", ".node-version"],
    prefix: "",
    default: 26,
};

/// Packages that compile an add-on when no prebuilt one fits, or that need OpenSSL.
const SYSTEM_PACKAGES: [&str; 6] = [
    "bcrypt",
    "better-sqlite3",
    "canvas",
    "node-gyp",
    "prisma",
    "sqlite3",
];

/// How many scripts may call each other before the last call is left to npm.
const SCRIPT_DEPTH_MAX: usize = 4;

/// The content of a `package.json`.
struct Package(Value);

struct PackageManager {
    program: &'static str,
    install: &'static str,
    lock_file: Option<&'static str>,
    /// The npm package that provides the program, if the image lacks it.
    package: Option<String>,
}

pub(super) fn recipe(
    project: &Project<'_>,
    mut processes: Vec<Process>,
) -> Result<Recipe, Failure> {
    let package = serde_json::from_str(&project.read("package.json")?)
        .map(Package)
        .map_err(|error| Failure::usage(format!("package.json is not valid JSON: {error}")))?;
    let manager = PackageManager::of(project, &package);
    let mut lines = Vec::new();
    let version = VERSIONS.choose(project, package.0["engines"]["node"].as_str(), &mut lines)?;
    let system_package = SYSTEM_PACKAGES
        .into_iter()
        .find(|name| package.depends_on(name));
    lines.push(image_lines("node", &version, system_package));
    lines.push("image.user = \"node\"\nimage.steps = [".to_owned());
    lines.extend(
        manager
            .package
            .iter()
            .map(|name| run_step(&format!("npm install --global --force {name}"))),
    );
    lines.extend(install_lines(project, &package, &manager)?);

    let program = manager.program;
    let lock_file = manager.lock_file.unwrap_or("package.json");
    let stamp = "node_modules/.installed";
    let mut local_build = vec![
        format!("[ {stamp} -nt package.json ] && [ {stamp} -nt {lock_file} ] || {program} install"),
        format!("mkdir -p node_modules; touch {stamp}"),
    ];
    if package.script("build").is_some() {
        let mut build = format!("{program} run build");
        local_build.push(build.clone());
        if package.depends_on("next") {
            // The server writes pages and resized images to .next, but does not need the compiler's cache.
            build += " && rm -rf .next/cache/webpack .next/cache/turbopack && chown -R node .next";
        }
        let mut sources = vec!["."];
        sources.extend(is_public(project, ".env.production").then_some(".env.production"));
        lines.extend([step(&sources, &build), "]".to_owned()]);
    } else {
        lines.push("]\nfiles.\"/app\" = \".\"".to_owned());
    }
    // Frameworks read their address from one of these variables.
    lines.push(
        r#"env = { NODE_ENV = "production", HOST = "0.0.0.0", HOSTNAME = "0.0.0.0" }"#.to_owned(),
    );
    lines.push(r#"process.env = { HOST = "127.0.0.1", HOSTNAME = "127.0.0.1" }"#.to_owned());

    if !has_program(&processes) {
        processes.extend(find_server(project, &package));
    }
    for process in &mut processes {
        adapt(process, &package);
    }
    Ok(Recipe {
        defaults: lines,
        local_build,
        processes,
        output_dirs: &["node_modules", ".next"],
        ..Recipe::default()
    })
}

fn install_lines(
    project: &Project<'_>,
    package: &Package,
    manager: &PackageManager,
) -> Result<Vec<String>, Failure> {
    let mut lines = Vec::new();
    let mut copy = vec!["package.json"];
    copy.extend(manager.lock_file);
    copy.extend(
        ["patches", "pnpm-workspace.yaml"]
            .into_iter()
            .filter(|name| project.has(name)),
    );
    let has_workspaces =
        project.read("pnpm-workspace.yaml")?.contains("packages:") || project.has(".yarnrc.yml");
    if has_workspaces || package.install_needs_sources() {
        lines.push(format!("  {GUESS}the installation needs your sources, so each change repeats it; name fewer files in `copy` if you can"));
        copy = vec!["."];
    } else if manager.lock_file.is_none() {
        lines.push(format!(
            "  {GUESS}there is no lock file of npm, pnpm or Yarn, so npm chooses the versions"
        ));
    }
    if is_public(project, ".npmrc") {
        copy.push(".npmrc");
    } else if project.has(".npmrc") {
        lines.push(format!("  {GUESS}.npmrc is private and stays out of the image; if this step needs it, pass it in `image.secrets`"));
    }
    lines.push(step(
        &copy,
        &format!(
            "{} {} && rm -rf ~/.npm ~/.cache/yarn",
            manager.program, manager.install
        ),
    ));
    Ok(lines)
}

/// Whether a file that is normally left out exists, has no credentials, and is shared through git.
fn is_public(project: &Project<'_>, name: &str) -> bool {
    let (rules, _) = Gitignore::new(project.dir.join(".gitignore"));
    project.has(name)
        && !rules.matched(name, false).is_ignore()
        && !find_env_files(project.dir).contains(&name.into())
}

fn find_server(project: &Project<'_>, package: &Package) -> Option<Process> {
    if package.script("start").is_some() {
        return Some(Process::new("web", "npm start"));
    }
    let mut files = ["server.js"]
        .into_iter()
        .chain(package.0["main"].as_str())
        .chain(["index.js", "app.js"]);
    let file = files.find(|file| project.has(file))?;
    Some(Process::guessed_web(&format!(
        "node {}",
        shlex::try_quote(file).ok()?
    )))
}

/// Replaces a call of a script with the script itself, because a package manager costs memory and may not forward SIGTERM.
fn adapt(process: &mut Process, package: &Package) {
    for _ in 0..SCRIPT_DEPTH_MAX {
        let words: Vec<_> = process.line.split_whitespace().collect();
        let (["npm" | "pnpm" | "yarn", name] | ["npm" | "pnpm" | "yarn", "run", name]) = words[..]
        else {
            break;
        };
        let Some(script) = package.script(name) else {
            break;
        };
        process.comments = vec![format!(
            "# The {name} script of package.json. Without npm in between, it receives SIGTERM."
        )];
        let before = package.script(&format!("pre{name}"));
        process.line = before.map_or_else(
            || script.to_owned(),
            |before| format!("{before} && {script}"),
        );
    }
    let is_node_only = process.line.starts_with("node ") && !process.line.contains(['&', ';', '|']);
    process.can_sleep = is_node_only && package.depends_on("express");
    if !is_node_only {
        process
            .line
            .insert_str(0, "PATH=$PWD/node_modules/.bin:$PATH; ");
    }
    // Next.js takes its address only from this option.
    process.local_line = Some(
        process
            .line
            .replace("next start", "next start --hostname 127.0.0.1"),
    );
}

impl Package {
    fn script(&self, name: &str) -> Option<&str> {
        self.0["scripts"][name]
            .as_str()
            .filter(|script| !script.is_empty())
    }

    fn dependencies(&self) -> impl Iterator<Item = (&String, &Value)> {
        let tables = ["dependencies", "devDependencies", "optionalDependencies"];
        tables
            .into_iter()
            .filter_map(|table| self.0[table].as_object())
            .flatten()
    }

    fn depends_on(&self, name: &str) -> bool {
        self.dependencies()
            .any(|(dependency, _)| dependency == name)
    }

    /// Whether the installation reads more than the lists of packages. Husky only installs git hooks, if there is a repository.
    fn install_needs_sources(&self) -> bool {
        let scripts =
            ["preinstall", "install", "postinstall", "prepare"].map(|name| self.script(name));
        let is_local = |version: &str| {
            ["file:", "link:", "."]
                .iter()
                .any(|start| version.starts_with(*start))
        };
        scripts
            .iter()
            .flatten()
            .any(|script| !["husky", "husky install"].contains(script))
            || self
                .dependencies()
                .any(|(_, version)| version.as_str().is_some_and(is_local))
            || self.depends_on("prisma")
            || !self.0["workspaces"].is_null()
    }
}

impl PackageManager {
    /// Chooses by the `packageManager` field, or else by the lock file.
    fn of(project: &Project<'_>, package: &Package) -> Self {
        let stated = package.0["packageManager"]
            .as_str()
            .and_then(|stated| stated.split('+').next());
        let stated = stated.filter(|stated| {
            stated
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "@.-".contains(c))
        });
        let locks = [
            ("npm", "npm-shrinkwrap.json"),
            ("npm", "package-lock.json"),
            ("pnpm", "pnpm-lock.yaml"),
            ("yarn", "yarn.lock"),
        ];
        let found = locks.into_iter().find(|&(program, file)| {
            project.has(file) && stated.is_none_or(|stated| stated.starts_with(program))
        });
        let (program, install, package) = match (found, stated) {
            (None, _) => ("npm", "install --no-audit --no-fund", None),
            (Some(("npm", _)), _) => ("npm", "ci --no-audit --no-fund", None),
            // Since version 2, Yarn is another package, and by default creates no node_modules.
            (Some(("yarn", _)), Some(stated)) if !stated.starts_with("yarn@1.") => (
                "YARN_NODE_LINKER=node-modules yarn",
                "install --immutable",
                Some(stated.replacen("yarn", "@yarnpkg/cli-dist", 1)),
            ),
            (Some((program, _)), _) => (
                program,
                "install --frozen-lockfile",
                Some(stated.unwrap_or(program).to_owned()),
            ),
        };
        Self {
            program,
            install,
            lock_file: found.map(|(_, file)| file),
            package,
        }
    }
}
