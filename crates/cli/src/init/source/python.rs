//! The steps and commands of a project with a `uv.lock` or a `requirements.txt`.

use std::path::{Path, PathBuf};

use super::image::Image;
use super::procfile::Procfile;
use super::{GUESS, Project, Recipe, guess_if, list};
use crate::failure::Failure;
use crate::sources::source_files;

const IMAGE: Image = Image {
    name: "python",
    files: [".python-version", "runtime.txt"],
    prefix: "3.",
    default: 14,
};

/// Packages without wheels for Linux, and `git` as in `git+https://`.
const SYSTEM_PACKAGES: &str = "git mysqlclient psycopg-c psycopg2 pycairo uwsgi";

const PIP: &str = "pip install --no-cache-dir --root-user-action=ignore";
/// Installs into the image's own Python, so that commands need no virtual environment.
const UV: &str = "UV_PROJECT_ENVIRONMENT=/usr/local uv sync --inexact --no-dev --no-cache";

const GUNICORN: &str = "gunicorn --bind 0.0.0.0:$PORT --threads 8";
/// The calls that create a web application, each with the command that serves it.
const FRAMEWORKS: [(&str, &str); 3] = [
    ("get_wsgi_application(", GUNICORN),
    ("FastAPI(", "uvicorn --host 0.0.0.0 --port $PORT"),
    ("Flask(", GUNICORN),
];

/// A path within the project, and the file's text.
type Module = (String, String);

pub(super) fn recipe(project: &Project<'_>, procfile: &mut Procfile) -> Result<Recipe, Failure> {
    let is_uv = project.has("uv.lock");
    let (paths, packages) = if is_uv {
        read_lock(project)?
    } else {
        read_requirements(project)?
    };
    let packages = packages.to_lowercase().replace('_', "-");
    let has = |name: &str| {
        packages
            .split(|c: char| !c.is_alphanumeric() && c != '-')
            .any(|word| word == name)
    };
    let needs_libpq = has("psycopg") && !has("binary") && !has("psycopg-binary");
    let system_package = SYSTEM_PACKAGES.split(' ').find(|name| has(name));
    let pyproject = project.read("pyproject.toml")?;
    let range = pyproject
        .lines()
        .find_map(|line| line.strip_prefix("requires-python"));
    let image = IMAGE.choose(
        project,
        range.unwrap_or_default(),
        system_package.or_else(|| needs_libpq.then_some("psycopg")),
    )?;

    let modules = read_modules(project);
    let mut missing_server = String::new();
    if let Some(line) = find_server(&modules).filter(|_| procfile.programs.is_empty()) {
        procfile.guess_web(&line);
        let server = line.split(' ').next().filter(|server| !has(server));
        missing_server.extend(server.map(|server| format!(" {server}")));
    }
    // The packages are installed without a virtual environment, which `uv run` would try to create.
    let lines = procfile
        .programs
        .iter_mut()
        .map(|program| &mut program.line);
    for line in lines.chain(&mut procfile.release) {
        let parts = line.split("uv run ").map(|part| {
            let words = part.split_inclusive(' ');
            String::from_iter(words.skip_while(|word| word.starts_with('-')))
        });
        *line = parts.collect();
    }
    let copy = list(&paths);
    let mut steps = guess_if(
        paths == ["."],
        "requirements.txt installs the project itself, so each change repeats the installation",
    );
    steps += &guess_if(
        project.has("package.json"),
        "the program does not need package.json, which no step installs",
    );
    let (mut last_step, mut local_build) = if is_uv {
        steps += &format!("  {{ run = \"{PIP} uv{missing_server}\" }},\n");
        steps += &format!(
            "  {{ copy = {copy}, run = \"{UV} --frozen --no-install-local --compile-bytecode\" }},"
        );
        let add_server = missing_server.replace(' ', "\nuv pip install ");
        (
            format!("{UV} --locked && "),
            format!("uv sync --inexact{add_server}"),
        )
    } else {
        steps +=
            &format!("  {{ copy = {copy}, run = \"{PIP} -r requirements.txt{missing_server}\" }},");
        let inputs = paths.iter().map(|path| {
            if path == "." {
                "requirements.txt"
            } else {
                path.as_str()
            }
        });
        let inputs = shlex::try_join(inputs).unwrap_or_default();
        let script = format!(
            "[ -d .venv ] || python3 -m venv .venv\n\
             [ -z \"$(find {inputs} -newer .venv/.installed 2>&1)\" ] || .venv/bin/pip install -r requirements.txt{missing_server}\n\
             touch .venv/.installed"
        );
        (String::new(), script)
    };
    let mut secrets = String::new();
    if project.has("manage.py") {
        let django = Django::new(&modules);
        secrets = django.secrets(project);
        django.complete(procfile);
        if let Some((key, command)) = django.collect_static() {
            last_step += &format!("{key}{command} && ");
            local_build += &format!("\n{key}.venv/bin/{command}");
        }
    }
    let tables = format!(
        r#"{image}
image.user = "app"
image.steps = [
  {{ run = "useradd --create-home app" }},
  # Bytecode makes starts faster. Files that do not compile are skipped.
  {{ run = "python -m compileall -qq /usr/local/lib/python3.* || true" }},
{steps}
  {{ copy = ["."], run = "{last_step}(python -m compileall -q . || true)" }},
]
workdir = "/app"
env.PYTHONUNBUFFERED = "1"
# `hearth dev` uses the `process` fields when it runs without containers.
process.env.PATH = ".venv/bin:/usr/local/bin:/usr/bin:/bin"
{secrets}"#
    );
    let web = procfile
        .programs
        .first()
        .map_or("", |web| web.line.as_str());
    Ok(Recipe {
        tables,
        local_build,
        can_sleep: web.starts_with("uvicorn ") && !web.contains("--workers"),
    })
}

/// The text of a Django project's settings.
struct Django(String);

impl Django {
    fn new(modules: &[Module]) -> Self {
        let settings = modules.iter().filter(|(path, _)| path.contains("settings"));
        let lines = settings.flat_map(|(_, text)| text.split_inclusive('\n'));
        Self(lines.filter(|line| !line.trim().starts_with('#')).collect())
    }

    /// The variable from which the settings read their secret key.
    fn key_variable(&self) -> Option<&str> {
        let mut strings = self.0.split(['"', '\'']);
        strings.find(|text| matches!(*text, "SECRET_KEY" | "DJANGO_SECRET_KEY"))
    }

    fn secrets(&self, project: &Project<'_>) -> String {
        let name = project.prefixed("secret-key");
        self.key_variable().map_or_default(|variable| {
            format!(
                "secrets = [{{ name = \"{name}\", env = \"{variable}\" }}]\n\n\
                 {GUESS}{variable} can be a new random key; to keep existing sessions, run `hearth secret set {name}` first\n\
                 [secrets]\n{name}.generate = true\n"
            )
        })
    }

    /// Returns the command that collects static files, after a stand-in for the key, because steps get no secrets.
    fn collect_static(&self) -> Option<(String, &'static str)> {
        let key = self
            .key_variable()
            .map_or_default(|variable| format!("{variable}=unused "));
        self.0
            .contains("STATIC_ROOT")
            .then_some((key, "python manage.py collectstatic --noinput"))
    }

    fn complete(&self, procfile: &mut Procfile) {
        let Some(web) = procfile
            .programs
            .first_mut()
            .filter(|web| web.name == "web")
        else {
            return;
        };
        // A step has collected the static files, and the program's user cannot overwrite them.
        if self.collect_static().is_some() {
            let mut commands = Vec::from_iter(web.line.split("&&").map(str::trim));
            commands.retain(|command| !is_collect_static(command));
            web.line = commands.join(" && ");
        }
        // Unlike Gunicorn, this server also serves static files while DEBUG is on.
        web.local = Some("python manage.py runserver --noreload 127.0.0.1:$PORT".to_owned());
        web.comments += &format!(
            "{GUESS}Django's ALLOWED_HOSTS includes your domain, and its database is not a local file\n"
        );
        web.comments += &guess_if(
            self.collect_static().is_none(),
            "the site has no static files, because its settings have no STATIC_ROOT",
        );
        if procfile.release.is_none() {
            web.comments += "# release = [\"python\", \"manage.py\", \"migrate\"]\n";
        }
    }
}

/// Whether a shell command only collects static files.
fn is_collect_static(command: &str) -> bool {
    command.contains("manage.py collectstatic") && !command.contains([';', '|'])
}

/// Reads the modules near the project's root, without tests. The shallowest come first.
fn read_modules(project: &Project<'_>) -> Vec<Module> {
    let paths = source_files(project.dir)
        .filter_map(|path| Some(path.trim_prefix(project.dir).to_str()?.to_owned()));
    let depth = |path: &str| path.matches('/').count();
    let paths = paths.filter(|path| path.ends_with(".py") && depth(path) <= 2);
    let paths = paths.filter(|path| !path.split('/').any(|name| name.starts_with("test")));
    let mut modules =
        Vec::from_iter(paths.filter_map(|path| Some((path.clone(), project.read(path).ok()?))));
    modules.sort_by_key(|(path, _)| (depth(path), path.clone()));
    modules
}

/// Finds a global variable that holds a web application, and returns the command that serves it.
fn find_server(modules: &[Module]) -> Option<String> {
    let is_name = |name: &str| {
        name.chars()
            .all(|c| c.is_alphanumeric() || "_.".contains(c))
    };
    modules.iter().find_map(|(path, text)| {
        let module = path
            .trim_suffix(".py")
            .trim_suffix("/__init__")
            .replace('/', ".");
        text.lines().find_map(|line| {
            let (left, value) = line.split_once(" = ")?;
            let variable = left.split(':').next()?;
            let (_, server) = FRAMEWORKS
                .into_iter()
                .find(|(call, _)| value.contains(*call))?;
            (is_name(&module) && is_name(variable)).then(|| format!("{server} {module}:{variable}"))
        })
    })
}

/// Returns the files that uv reads, and the lines that name the installed packages and their sources.
fn read_lock(project: &Project<'_>) -> Result<(Vec<String>, String), Failure> {
    let lock = project.read("uv.lock")?;
    let lines = lock
        .split_inclusive('\n')
        .filter(|line| line.starts_with("name = ") || line.starts_with("source = "));
    Ok((
        vec!["pyproject.toml".into(), "uv.lock".into()],
        lines.collect(),
    ))
}

/// Returns the paths of `requirements.txt` and of the lists and local packages that it names, and the text of the lists.
fn read_requirements(project: &Project<'_>) -> Result<(Vec<String>, String), Failure> {
    let mut paths = vec!["requirements.txt".to_owned()];
    let mut unread = paths.clone();
    let mut text = String::new();
    while let Some(list) = unread.pop() {
        for line in project.read(&list)?.lines() {
            let line = line.split('#').next().unwrap_or_default().trim();
            text.extend([line, "\n"]);
            let Some((named, is_list)) = local_path(&list, line) else {
                continue;
            };
            let path = project.dir.join(&named).canonicalize().unwrap_or_default();
            let Some(path) = path.strip_prefix(project.dir).ok().and_then(Path::to_str) else {
                let message = format!(
                    "{list} names {}, expected a file or directory within the project",
                    named.display()
                );
                return Err(Failure::usage(message));
            };
            if !paths.iter().any(|known| known == path) {
                unread.extend(is_list.then(|| path.to_owned()));
                paths.push(path.to_owned());
            }
        }
    }
    // The project's own directory contains all the others.
    if paths.iter().any(String::is_empty) {
        paths = vec![".".to_owned()];
    }
    Ok((paths, text))
}

/// Returns the local path that a line of a list names, and whether it is another list.
fn local_path(list: &str, line: &str) -> Option<(PathBuf, bool)> {
    if line.contains("://") || line.contains("git+") || line.contains("${") {
        return None;
    }
    // pip finds lists relative to the including list, and packages relative to its working directory.
    let mut options = ["--requirement", "--constraint", "-r", "-c"].into_iter();
    if let Some(name) = options.find_map(|option| line.strip_prefix(option)) {
        let name = name.trim_start_matches([' ', '=']);
        return Some((Path::new(list).with_file_name(name), true));
    }
    let mut words = line.split([' ', '=', '[', ';', ':']);
    let package = words.find(|word| word.starts_with('.') || word.contains('/'))?;
    Some((package.into(), false))
}
