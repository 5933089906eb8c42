//! `hearth init`: writes the manifest of an application for a directory that has Dockerfiles.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::Args;

use crate::build::context;
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::manifest::{FILE, image_part};
use crate::options::Options;

/// Names are also used as DNS labels.
const NAME_LEN_MAX: usize = 63;

const EXAMPLES: &str = "\
Examples:
  hearth init
  hearth dev

Each Dockerfile in the directory or an immediate subdirectory becomes a function. If it has an EXPOSE instruction, the function \
uses that port and gets a .localhost domain.

Exit codes:
  0 created, 1 cannot write the file, 64 invalid usage, no Dockerfile, or hearth.toml exists";

#[derive(Debug, Clone, Args)]
#[command(after_help = EXAMPLES)]
pub struct InitArgs {
    /// Directory of the application
    #[arg(value_name = "DIR", default_value = ".")]
    dir: PathBuf,
}

/// Writes the manifest, and prints the next steps.
///
/// # Errors
/// When the directory has a manifest or no Dockerfile, or the file cannot be written.
pub(crate) fn run(
    options: &Options,
    args: &InitArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let unreadable =
        |error: io::Error| Failure::usage(format!("cannot read {}: {error}", args.dir.display()));
    let dir = args.dir.canonicalize().map_err(unreadable)?;
    let app = name_of(&dir.file_name().unwrap_or_default().to_string_lossy());
    let mut functions = BTreeMap::new();
    for subdirectory in subdirectories(&dir).map_err(unreadable)? {
        let path = dir.join(&subdirectory).join("Dockerfile");
        if !path.is_file() {
            continue;
        }
        let is_root = subdirectory.is_empty();
        let mut id = if is_root {
            app.clone()
        } else {
            name_of(&subdirectory)
        };
        let host = if is_root {
            app.clone()
        } else {
            format!("{id}.{app}")
        };
        if functions.contains_key(&id) {
            id = format!("{id}-{}", functions.len() + 1);
        }
        let dockerfile = console.read_decoded(&path, support::input::TEXT_BYTES_MAX)?;
        let dockerfile = String::from_utf8_lossy(&dockerfile);
        let table = function_table(&id, &subdirectory, &host, &dockerfile);
        functions.insert(id, table);
    }
    if functions.is_empty() {
        let dir = args.dir.display();
        let message = format!("neither {dir} nor one of its subdirectories has a Dockerfile");
        return Err(Failure::usage(message)
            .hint("start from a template with `hearth new --lang LANGUAGE NAME`"));
    }
    let tables: String = functions.values().map(String::as_str).collect();
    let text = format!(
        "# The application for `hearth dev` and `hearth up`. `hearth schema` prints all fields.\napp = \"{app}\"\n{tables}"
    );
    let path = args.dir.join(FILE);
    create(&path, &text)?;
    if dir.join("Dockerfile").is_file() {
        // This also protects a `docker build` that the user runs directly.
        context::exclude(&dir, "Dockerfile", &[".hearth".into()], console)?;
    }
    let ids: Vec<_> = functions.keys().map(String::as_str).collect();
    if options.json {
        let made = serde_json::json!({ "app": app, "functions": ids });
        return Ok(console.json(&made.to_string())?);
    }
    Ok(console.text(&format!(
        "created {} for the application {app}, with the functions {}\n\
         next steps:\n  \
         hearth dev  # run it on this machine\n  \
         hearth up   # deploy it",
        path.display(),
        ids.join(", ")
    ))?)
}

/// Returns an empty name for `dir` itself, followed by its non-hidden subdirectories.
fn subdirectories(dir: &Path) -> io::Result<Vec<String>> {
    let mut names = vec![String::new()];
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name().into_string().ok();
        names.extend(name.filter(|name| !name.starts_with('.')));
    }
    names.sort();
    Ok(names)
}

fn name_of(directory: &str) -> String {
    let mut name = image_part(directory);
    name.truncate(NAME_LEN_MAX);
    name.trim_end_matches('-').to_owned()
}

fn function_table(id: &str, dir: &str, host: &str, dockerfile: &str) -> String {
    let mut lines = vec![format!("\n[functions.{id}]")];
    if !dir.is_empty() {
        lines.push(format!("dir = {}", toml::Value::String(dir.to_owned())));
    }
    if let Some(exposed) = exposed(dockerfile) {
        // A non-numeric port is a variable. The program then receives the default port in `$PORT`.
        if let Ok(port @ 1..) = exposed.parse::<u16>() {
            lines.push(format!("port = {port}"));
        }
        lines.push(format!("domains = [\"{host}.localhost\"]"));
        lines.push("# health = \"/healthz\"".to_owned());
    } else {
        lines.push("# The Dockerfile exposes no port. The program must listen on $PORT, or have contract = \"stdio\".".to_owned());
        lines.push(format!("# domains = [\"{host}.localhost\"]"));
        lines.push("# events = [\"user.created\"]".to_owned());
    }
    lines.join("\n") + "\n"
}

/// The first TCP port of the last stage that exposes one.
fn exposed(dockerfile: &str) -> Option<&str> {
    let mut port = None;
    let mut is_new_stage = true;
    for line in dockerfile.lines() {
        let mut words = line.split_whitespace();
        let instruction = words.next().unwrap_or_default();
        if instruction.eq_ignore_ascii_case("FROM") {
            is_new_stage = true;
        } else if instruction.eq_ignore_ascii_case("EXPOSE")
            && is_new_stage
            && let Some(word) = words.find(|word| !word.ends_with("/udp"))
        {
            port = Some(word.trim_end_matches("/tcp"));
            is_new_stage = false;
        }
    }
    port
}

fn create(path: &Path, text: &str) -> Result<(), Failure> {
    let shown = path.display();
    let failed = |error: io::Error| match error.kind() {
        io::ErrorKind::AlreadyExists => Failure::usage(format!("{shown} already exists")),
        _ => Failure::new(Exit::Failed, format!("cannot create {shown}: {error}")),
    };
    let mut file = File::create_new(path).map_err(failed)?;
    file.write_all(text.as_bytes()).map_err(|error| {
        // An incomplete file would make the next attempt fail.
        let _ = fs::remove_file(path);
        failed(error)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::Project;
    use crate::testing::run_line;

    #[test]
    fn port_is_the_first_of_the_last_stage() {
        for (dockerfile, expected) in [
            ("FROM a\r\nexpose 53/udp 8000/tcp 9000\r\n", Some("8000")),
            ("FROM a\nEXPOSE 1\nFROM b\nEXPOSE 2\nEXPOSE 3", Some("2")),
            ("FROM a AS base\nEXPOSE 1\nFROM base", Some("1")),
            ("FROM a\n# EXPOSE 1", None),
        ] {
            assert_eq!(exposed(dockerfile), expected, "{dockerfile}");
        }
    }

    #[test]
    fn manifest_is_valid_and_never_overwritten() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("My.Shop");
        fs::create_dir_all(dir.join("Mail worker")).unwrap();
        let init = || run_line(&format!("init {}", dir.display()), "", false);
        assert!(init().err.contains("has a Dockerfile"));
        fs::write(dir.join("Dockerfile"), "FROM a\nEXPOSE 8000").unwrap();
        fs::write(dir.join("Mail worker/Dockerfile"), "FROM a").unwrap();
        assert_eq!(init().code, 0);
        assert!(context::is_ignored(
            &dir,
            "Dockerfile",
            Path::new(".hearth/secret")
        ));
        let text = fs::read_to_string(dir.join(FILE)).unwrap();
        for expected in [
            "app = \"my-shop\"\n",
            "[functions.my-shop]\nport = 8000\ndomains = [\"my-shop.localhost\"]\n",
            "[functions.mail-worker]\ndir = \"Mail worker\"\n#",
        ] {
            assert!(text.contains(expected), "{text}");
        }
        Project::parse(&dir, FILE.to_owned(), &text, None).unwrap();
        fs::write(dir.join(FILE), "mine").unwrap();
        assert_eq!(init().code, 64);
        assert_eq!(fs::read_to_string(dir.join(FILE)).unwrap(), "mine");
    }
}
