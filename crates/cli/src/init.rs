//! `hearth init`: writes the manifest of an application from Dockerfiles, a Compose file or source code.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use manifest::{FILE, build_context, compose, name_of};

use crate::build::context;
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::options::Options;

#[cfg(test)]
mod compose_tests;
mod source;

const KEEP_RUNNING: &str =
    "scaling.min = 1  # 0 stops the server, and its timers, while it has no requests";

const EXAMPLES: &str = "\
Examples:
  hearth init
  hearth init --source
  hearth init --compose compose.yaml --compose compose.prod.yaml

A Compose file is converted service by service, unless the directory also has a Dockerfile and --compose is absent. The command \
prints how the result differs, and how to set its secrets.

Otherwise, each Dockerfile in the directory or an immediate subdirectory becomes a function. If it has an EXPOSE instruction, the function \
uses that port and gets a .localhost domain.

Without either, or with --source, a project with a requirements.txt, uv.lock or package.json gets build steps, which need no Docker. \
Its commands come from the Procfile or the start script, and guesses are marked with GUESS. The command also creates a .dockerignore \
from .gitignore, unless there is one.

In all cases, the command adds .env files to .dockerignore, to keep passwords and keys out of images.

Exit codes:
  0 created, 1 cannot write the file or convert everything, 64 invalid usage or file, nothing to convert, or hearth.toml exists";

#[derive(Debug, Clone, Args)]
#[command(after_help = EXAMPLES)]
pub struct InitArgs {
    /// Directory of the application
    #[arg(value_name = "DIR", default_value = ".")]
    dir: PathBuf,

    /// Write build steps for the source code, even if there is a Dockerfile or a Compose file
    #[arg(long, conflicts_with_all = ["compose", "env_file", "profile", "print"])]
    source: bool,

    /// Convert the directory's Compose file, or this one; repeat to merge files
    #[arg(long, value_name = "FILE", num_args = 0..=1)]
    compose: Option<Vec<PathBuf>>,

    /// Read the Compose file's variables from this file instead of .env; repeatable
    #[arg(long, value_name = "FILE")]
    env_file: Vec<PathBuf>,

    /// Include the Compose services that have this profile; repeatable
    #[arg(long, value_name = "NAME")]
    profile: Vec<String>,

    /// Print the manifest for the Compose file instead of writing it, for example to compare it with yours
    #[arg(long)]
    print: bool,
}

/// Writes the manifest, and prints the next steps.
///
/// # Errors
/// When the directory has a manifest or nothing to convert, the file cannot be written, or a Compose file needs
/// something that Hearth lacks.
pub(crate) fn run(
    options: &Options,
    args: &InitArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let mut args = args.clone();
    // In `hearth init --compose DIR`, clap takes the directory for the option's value.
    if let Some(dir) = args
        .compose
        .as_mut()
        .and_then(|files| files.pop_if(|file| file.is_dir()))
    {
        args.dir = dir;
    }
    let dir = args
        .dir
        .canonicalize()
        .map_err(|error| unreadable(&args.dir, &error))?;
    let app = name_of(&dir.file_name().unwrap_or_default().to_string_lossy());
    let project = source::Project {
        dir: &dir,
        app: &app,
    };
    let compose_file = compose::find(&dir);
    let is_requested = args.compose.is_some()
        || args.print
        || !args.env_file.is_empty()
        || !args.profile.is_empty();
    let subdirectories =
        dirs_with_dockerfile(&dir).map_err(|error| unreadable(&args.dir, &error))?;
    if args.source || (!is_requested && compose_file.is_none() && subdirectories.is_empty()) {
        return from_source(options, &args, &project, console);
    }
    if project.is_supported() && !is_requested {
        writeln!(
            console.err,
            "hint: to build the source code without Docker, use `hearth init --source` instead"
        )?;
    }
    if is_requested || (compose_file.is_some() && !dir.join("Dockerfile").is_file()) {
        return from_compose(options, &args, &dir, console);
    }
    from_dockerfiles(options, &args, &dir, &app, subdirectories, console)?;
    if let Some(name) = compose_file.as_deref().and_then(Path::file_name) {
        writeln!(
            console.err,
            "hint: {} is not used; to convert it instead, delete {FILE} and run `hearth init --compose`",
            name.display()
        )?;
    }
    Ok(())
}

fn from_compose(
    options: &Options,
    args: &InitArgs,
    dir: &Path,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let absolute = |files: &[PathBuf]| -> Result<Vec<_>, Failure> {
        let found = files.iter().map(|file| {
            let found = dir
                .join(file)
                .canonicalize()
                .or_else(|_| file.canonicalize());
            found.map_err(|error| unreadable(file, &error))
        });
        found.collect()
    };
    let shell = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let conversion = compose::convert(&compose::Input {
        dir: dir.to_owned(),
        files: absolute(args.compose.as_deref().unwrap_or_default())?,
        env_files: absolute(&args.env_file)?,
        profiles: args.profile.clone(),
        shell: shell.collect(),
    })?;
    let compose::Conversion {
        app,
        functions,
        secret_commands,
        notes,
        problems,
        ..
    } = &conversion;
    if args.print {
        for note in notes {
            writeln!(console.err, "note: {note}")?;
        }
        return Ok(console.text(conversion.manifest.trim_end())?);
    }
    let path = args.dir.join(FILE);
    if let Some(existing) = [&path]
        .into_iter()
        .chain(conversion.new_files.keys())
        .find(|file| file.exists())
    {
        return Err(already_exists(existing)
            .hint("to convert the Compose file again, delete or rename it first; `hearth init --print` only prints the result"));
    }
    // The manifest comes last, so that no image can be built before its secrets are excluded.
    for (context, dockerfile, paths) in &conversion.builds {
        context::exclude(
            context,
            dockerfile,
            paths,
            "secrets and local data",
            console,
        )?;
        if context == dir {
            context::exclude(
                dir,
                dockerfile,
                &[".hearth".into()],
                context::NODE_DATA,
                console,
            )?;
            // Otherwise each edit of the manifest would change the image, and rerun release commands.
            context::exclude(dir, dockerfile, &[FILE.into()], "the manifest", console)?;
        }
    }
    for (file, content) in &conversion.new_files {
        create(file, content)?;
    }
    create(&path, &conversion.manifest)?;
    if options.json {
        let made = serde_json::json!({
            "app": app, "functions": functions, "secretCommands": secret_commands, "notes": notes, "problems": problems,
        });
        console.json(&made.to_string())?;
    } else {
        for note in notes {
            writeln!(console.err, "note: {note}")?;
        }
        console.text(&summary(&path, app, functions, secret_commands))?;
    }
    if problems.is_empty() {
        return Ok(());
    }
    let message = format!(
        "{} lacks these parts of the Compose file:\n  {}",
        path.display(),
        problems.join("\n  ")
    );
    Err(Failure::new(Exit::Failed, message)
        .hint("each is a NOT CONVERTED comment in the manifest; to deploy, fix or accept the difference, and delete the comment"))
}

fn from_source(
    options: &Options,
    args: &InitArgs,
    project: &source::Project<'_>,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    if !project.is_supported() {
        let expected = if args.source {
            ""
        } else {
            ", a Dockerfile or a Compose file"
        };
        let message = format!(
            "{} has nothing to build, expected a requirements.txt, a uv.lock, a package.json{expected}",
            args.dir.display()
        );
        return Err(Failure::usage(message)
            .hint("start from a template with `hearth new --lang LANGUAGE NAME`"));
    }
    let path = args.dir.join(FILE);
    if path.exists() {
        return Err(already_exists(&path));
    }
    let (text, ids) = project.manifest()?;
    // The manifest comes last, so that no image can be built before its secrets are excluded.
    let ignore_file = args.dir.join(".dockerignore");
    if !ignore_file.exists() {
        create(&ignore_file, &source::ignore_file::generate(project)?)?;
        writeln!(console.err, "created {}", ignore_file.display())?;
    }
    let local = project.output_dirs().iter().chain(&[".hearth", FILE]);
    let local: Vec<_> = local.map(PathBuf::from).collect();
    context::exclude(project.dir, "Dockerfile", &local, "local files", console)?;
    exclude_env_files(&[project.dir.to_owned()], console)?;
    create(&path, &text)?;
    let guesses = text
        .lines()
        .filter_map(|line| line.strip_prefix(source::GUESS));
    let guesses: Vec<_> = guesses.collect();
    if options.json {
        let made = serde_json::json!({ "app": project.app, "functions": ids, "guesses": guesses });
        return Ok(console.json(&made.to_string())?);
    }
    for guess in guesses {
        writeln!(console.err, "guess: {guess}")?;
    }
    Ok(console.text(&summary(&path, project.app, &ids, &[]))?)
}

fn from_dockerfiles(
    options: &Options,
    args: &InitArgs,
    dir: &Path,
    app: &str,
    subdirectories: Vec<String>,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let mut functions = BTreeMap::new();
    let mut contexts = Vec::new();
    for subdirectory in subdirectories {
        let path = dir.join(&subdirectory).join("Dockerfile");
        let is_root = subdirectory.is_empty();
        let mut id = if is_root {
            app.to_owned()
        } else {
            name_of(&subdirectory)
        };
        let host = if is_root {
            app.to_owned()
        } else {
            format!("{id}.{app}")
        };
        if functions.contains_key(&id) {
            id = format!("{id}-{}", functions.len() + 1);
        }
        let dockerfile = console.read_text(&path)?;
        let table = function_table(&id, &subdirectory, &host, &dockerfile);
        functions.insert(id, table);
        contexts.push(dir.join(&subdirectory));
    }
    let tables: String = functions.values().map(String::as_str).collect();
    let text = format!("{}\n{tables}", header(app));
    let path = args.dir.join(FILE);
    if path.exists() {
        return Err(already_exists(&path));
    }
    // The manifest comes last, so that no image can be built before its secrets are excluded.
    exclude_env_files(&contexts, console)?;
    if dir.join("Dockerfile").is_file() {
        // This also protects a `docker build` that the user runs directly.
        context::exclude(
            dir,
            "Dockerfile",
            &[".hearth".into()],
            context::NODE_DATA,
            console,
        )?;
    }
    create(&path, &text)?;
    let ids: Vec<_> = functions.into_keys().collect();
    if options.json {
        let made = serde_json::json!({ "app": app, "functions": ids });
        return Ok(console.json(&made.to_string())?);
    }
    Ok(console.text(&summary(&path, app, &ids, &[]))?)
}

/// Keeps the `.env` files of each build context out of its image, and says how functions get their values instead.
fn exclude_env_files(contexts: &[PathBuf], console: &mut Console<'_>) -> Result<(), Failure> {
    let mut has_env_file = false;
    for dir in contexts {
        let files = build_context::find_env_files(dir);
        context::exclude(dir, "Dockerfile", &files, "passwords and keys", console)?;
        has_env_file |= !files.is_empty();
    }
    if has_env_file {
        writeln!(
            console.err,
            "note: functions cannot read excluded .env files; list their values under `env` and `secrets` in {FILE}, \
             and set the secrets with `hearth secret import FILE`"
        )?;
    }
    Ok(())
}

fn header(app: &str) -> String {
    format!(
        "# The application for `hearth dev` and `hearth up`. `hearth schema` prints all fields.\napp = \"{app}\""
    )
}

fn already_exists(path: &Path) -> Failure {
    Failure::usage(format!("{} already exists", path.display()))
}

fn summary(path: &Path, app: &str, functions: &[String], first_steps: &[String]) -> String {
    let first_steps: String = first_steps
        .iter()
        .flat_map(|step| [step.as_str(), "\n  "])
        .collect();
    format!(
        "created {} for the application {app}, with the functions {}\n\
         next steps:\n  {first_steps}\
         hearth dev  # run it on this machine\n  \
         hearth up   # deploy it",
        path.display(),
        functions.join(", ")
    )
}

fn unreadable(path: &Path, error: &io::Error) -> Failure {
    Failure::usage(format!("cannot read {}: {error}", path.display()))
}

/// Returns the non-hidden subdirectories that have a Dockerfile, after an empty name if `dir` itself has one.
fn dirs_with_dockerfile(dir: &Path) -> io::Result<Vec<String>> {
    let mut names = vec![String::new()];
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name().into_string().ok();
        names.extend(name.filter(|name| !name.starts_with('.')));
    }
    names.retain(|name| dir.join(name).join("Dockerfile").is_file());
    names.sort();
    Ok(names)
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
        lines.push("compress = true".to_owned());
        lines.push(KEEP_RUNNING.to_owned());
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
        io::ErrorKind::AlreadyExists => already_exists(path),
        _ => Failure::new(Exit::Failed, format!("cannot create {shown}: {error}")),
    };
    fs::create_dir_all(path.parent().unwrap_or(path)).map_err(failed)?;
    let mut file = File::create_new(path).map_err(failed)?;
    file.write_all(text.as_bytes()).map_err(|error| {
        // An incomplete file would make the next attempt fail.
        let _ = fs::remove_file(path);
        failed(error)
    })
}

#[cfg(test)]
mod tests {
    use manifest::Project;

    use super::*;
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
    fn env_files_with_secrets_stay_out_of_each_image() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("shop");
        fs::create_dir_all(dir.join("api")).unwrap();
        let files = [
            (".env", "MODE=fast", true),
            (".env.local", "export API_TOKEN='hunter22'", true),
            ("prod.env", "URL=postgres://shop:hunter22@db/shop", true),
            ("api/.env", "DB_PASSWORD=hunter22", true),
            (".env.production", "VITE_URL=https://shop.example", false),
            (".env.example", "DB_PASSWORD=changeme", false),
            ("Dockerfile", "FROM a\nCOPY . .", false),
            ("api/Dockerfile", "FROM a\nCOPY . .", false),
            (".dockerignore", "mine", false),
            (FILE, "mine", false),
        ];
        for (name, content, _) in files {
            fs::write(dir.join(name), content).unwrap();
        }
        let init = || run_line(&format!("init {}", dir.display()), "", false);
        let rules = || fs::read_to_string(dir.join(".dockerignore")).unwrap();
        assert_eq!((init().code, rules().as_str()), (64, "mine"));

        fs::remove_file(dir.join(FILE)).unwrap();
        let outcome = init();
        assert!(outcome.err.contains("hearth secret import"), "{outcome:?}");
        assert!(rules().starts_with("mine\n"));
        let is_ignored =
            |dir: &Path, name| build_context::is_ignored(dir, "Dockerfile", Path::new(name));
        for (name, _, expected) in files {
            assert_eq!(is_ignored(&dir, name), expected, "{name}");
        }
        assert!(is_ignored(&dir.join("api"), ".env"));
    }

    #[test]
    fn manifest_is_valid_and_never_overwritten() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("My.Shop");
        fs::create_dir_all(dir.join("Mail worker")).unwrap();
        let init = || run_line(&format!("init {}", dir.display()), "", false);
        assert!(init().err.contains("a Dockerfile or a Compose file"));
        fs::write(dir.join("Dockerfile"), "FROM a\nEXPOSE 8000").unwrap();
        fs::write(dir.join("Mail worker/Dockerfile"), "FROM a").unwrap();
        assert_eq!(init().code, 0);
        assert!(build_context::is_ignored(
            &dir,
            "Dockerfile",
            Path::new(".hearth/secret")
        ));
        let text = fs::read_to_string(dir.join(FILE)).unwrap();
        for expected in [
            "app = \"my-shop\"\n",
            "[functions.my-shop]\nport = 8000\ndomains = [\"my-shop.localhost\"]\ncompress = true\nscaling.min = 1 ",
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
