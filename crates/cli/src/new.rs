//! `hearth new`: creates a directory with a working function or application, and its tests.

use std::fs;
use std::io;
use std::path::Path;

use clap::Args;
use protocol::{ApplicationName, FunctionId};

use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::options::Options;
use crate::template::{File, Language};

const EXAMPLES: &str = "\
Examples:
  hearth new --lang python hello
  cd hello
  # As a container, or as a process on a local node.
  hearth up
  hearth up --process
  # A workflow, which `hearth dev` runs.
  hearth new --lang node --workflow order
  # An application with a site, a job, a schedule and a workflow.
  hearth new --lang typescript --app expenses

Exit codes:
  0 created, 1 cannot write the files, 64 invalid usage, or the directory exists";

#[derive(Debug, Clone, Args)]
#[command(after_help = EXAMPLES)]
pub struct NewArgs {
    /// Programming language of the function
    #[arg(long, value_name = "LANGUAGE", value_enum)]
    lang: Language,

    /// Create a workflow that uses the AWS durable execution SDK (python and node only)
    #[arg(long)]
    workflow: bool,

    /// Create an application with a site, a job, a schedule and a workflow (python and typescript only)
    #[arg(long, conflicts_with = "workflow")]
    app: bool,

    /// ID of the function or application, and name of the new directory: letters, digits, `.`, `-` and `_`
    #[arg(value_name = "NAME", value_parser = crate::function::function_id)]
    name: FunctionId,
}

impl NewArgs {
    fn files(&self) -> Result<&'static [File], Failure> {
        if self.app {
            self.name
                .as_str()
                .parse::<ApplicationName>()
                .map_err(|error| {
                    Failure::usage(format!("NAME is not valid for an application: {error}"))
                })?;
            return self.lang.application_files().ok_or_else(|| {
                Failure::usage("--app has no template for this language, expected --lang python or --lang typescript")
            });
        }
        if !self.workflow {
            return Ok(self.lang.files());
        }
        self.lang.workflow_files().ok_or_else(|| {
            Failure::usage("--workflow has no template for this language, expected --lang python or --lang node")
        })
    }
}

/// Creates the directory and prints the next steps.
///
/// # Errors
/// When the name exists already, or a file cannot be written. No files remain after a failure.
pub(crate) fn run(
    options: &Options,
    args: &NewArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    make(Path::new(""), args)?;
    if options.json {
        let field = if args.app { "app" } else { "functionId" };
        let made = serde_json::json!({ field: args.name, "directory": args.name });
        return Ok(console.json(&made.to_string())?);
    }
    let files: Vec<_> = args.files()?.iter().map(|file| file.path).collect();
    if args.app {
        let name = &args.name;
        let files = files.join(", ");
        return Ok(console.text(&format!(
            "created {name}/ with {files}\n\
             next steps:\n  \
             cd {name}\n  \
             hearth dev  # run the application; README.md shows how to try it and test it"
        ))?);
    }
    if args.workflow {
        let name = &args.name;
        let code = files[1];
        let files = files.join(", ");
        return Ok(console.text(&format!(
            "created {name}/ with {files}; your code goes into {code}\n\
             next steps:\n  \
             cd {name}\n  \
             hearth dev             # start a node, deploy the workflow and start an execution\n  \
             hearth execution list  # in another terminal; README.md has the next commands"
        ))?);
    }
    let name = &args.name;
    let test = args.lang.test();
    let width = test.len().max("hearth up --process".len());
    console.text(&format!(
        "created {name}/ with {files}; your code goes into {code}\n\
         next steps:\n  \
         cd {name}\n  \
         {test:width$}  # run the test\n  \
         {up:width$}  # build the image, and register and invoke the function\n  \
         {process:width$}  # the same without a container, on the node of `hearth dev`",
        files = files.join(", "),
        code = args.lang.code(),
        up = "hearth up",
        process = "hearth up --process",
    ))?;
    Ok(())
}

/// Creates the function's directory in `parent`, completely or not at all.
fn make(parent: &Path, args: &NewArgs) -> Result<(), Failure> {
    let files = args.files()?;
    let dir = parent.join(args.name.as_str());
    let shown = dir.display().to_string();
    fs::create_dir(&dir).map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => Failure::usage(format!(
            "NAME is {shown}, which exists already; expected a new name"
        )),
        _ => create_failure(&shown, &error),
    })?;
    let written = files.iter().try_for_each(|file| {
        let path = dir.join(file.path);
        let folder = path.parent().unwrap_or(&dir);
        fs::create_dir_all(folder)
            .and_then(|()| fs::write(&path, file.render(&args.name)))
            .map_err(|error| create_failure(&path.display().to_string(), &error))
    });
    if written.is_err() {
        // An incomplete directory would make the next attempt fail. It is safe to remove, because we have just created it.
        let _ = fs::remove_dir_all(&dir);
    }
    written
}

fn create_failure(path: &str, error: &io::Error) -> Failure {
    Failure::new(Exit::Failed, format!("cannot create {path}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(lang: Language, name: &str) -> NewArgs {
        let name = name.parse().unwrap();
        NewArgs {
            lang,
            workflow: false,
            app: false,
            name,
        }
    }

    #[test]
    fn every_file_is_made() {
        let parent = tempfile::tempdir().unwrap();
        for (lang, name) in [
            (Language::Rust, "in.rust"),
            (Language::Python, "python"),
            (Language::Node, "Node"),
            (Language::Go, "go_1"),
            (Language::Typescript, "typed"),
        ] {
            make(parent.path(), &args(lang, name)).unwrap();
            let dir = parent.path().join(name);
            for file in lang.files() {
                let text = fs::read_to_string(dir.join(file.path)).unwrap();
                assert!(!text.is_empty(), "{lang:?} {}", file.path);
            }
            let manifest = fs::read_to_string(dir.join("hearth.toml")).unwrap();
            assert!(manifest.contains(&format!("functionId = \"{name}\"")));
        }
    }

    #[test]
    fn workflow_is_made_in_python_and_node_only() {
        let parent = tempfile::tempdir().unwrap();
        let workflow = |lang: Language, name: &str| {
            let args = NewArgs {
                workflow: true,
                ..args(lang, name)
            };
            make(parent.path(), &args)
        };
        workflow(Language::Python, "a").unwrap();
        workflow(Language::Node, "b").unwrap();
        let failure = workflow(Language::Go, "c").unwrap_err();
        assert_eq!(failure.exit, Exit::Usage);
        assert!(failure.message.contains("--lang python"), "{failure}");
        let made = ["a/main.py", "b/main.mjs", "c"].map(|file| parent.path().join(file).exists());
        assert_eq!(made, [true, true, false]);
    }

    #[test]
    fn application_needs_a_template_and_a_valid_name() {
        let parent = tempfile::tempdir().unwrap();
        let application = |lang: Language, name: &str| {
            let args = NewArgs {
                app: true,
                ..args(lang, name)
            };
            make(parent.path(), &args)
        };
        for (lang, name, library, host) in [
            (
                Language::Python,
                "My_app_",
                "hearth.py",
                "\"my-app.example.com",
            ),
            (
                Language::Typescript,
                "2b",
                "hearth.ts",
                "\"fn-2b.example.com",
            ),
        ] {
            application(lang, name).unwrap();
            let dir = parent.path().join(name);
            assert!(dir.join(library).exists());
            let manifest = fs::read_to_string(dir.join("hearth.toml")).unwrap();
            assert!(manifest.contains(host), "{manifest}");
        }
        for (lang, name, expected) in [
            (Language::Node, "c", "--lang typescript"),
            (Language::Python, "a.b", "not valid for an application"),
        ] {
            let failure = application(lang, name).unwrap_err();
            assert!(failure.message.contains(expected), "{failure}");
            assert!(!parent.path().join(name).exists());
        }
    }

    #[test]
    fn existing_directory_is_left_untouched() {
        let parent = tempfile::tempdir().unwrap();
        fs::write(parent.path().join("hello"), "mine").unwrap();
        let failure = make(parent.path(), &args(Language::Go, "hello")).unwrap_err();
        assert_eq!(failure.exit, Exit::Usage);
        let message = &failure.message;
        assert!(message.starts_with("NAME is "), "{message}");
        assert!(message.contains("expected a new name"), "{message}");
        let kept = fs::read_to_string(parent.path().join("hello")).unwrap();
        assert_eq!(kept, "mine");
    }

    #[test]
    fn a_directory_that_can_not_be_made_is_named() {
        let parent = tempfile::tempdir().unwrap();
        let nowhere = parent.path().join("nowhere");
        let failure = make(&nowhere, &args(Language::Node, "hello")).unwrap_err();
        assert_eq!(failure.exit, Exit::Failed);
        assert!(failure.message.contains("nowhere/hello"), "{failure}");
    }
}
