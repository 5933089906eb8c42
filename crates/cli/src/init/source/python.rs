//! The steps and commands of a project with a `uv.lock` or a `requirements.txt`.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use super::version::Versions;
use super::{GUESS, Process, Project, Recipe, has_program, image_lines, run_step, step};
use crate::failure::Failure;
use crate::sources::source_files;

const VERSIONS: Versions = Versions {
    language: "Python",
    files: &[".python-version", "runtime.txt"],
    prefix: "3.",
    default: 14,
};

/// Packages without wheels for Linux, and `git` as in `git+https://`.
const SYSTEM_PACKAGES: [&str; 6] = [
    "git",
    "mysqlclient",
    "psycopg-c",
    "psycopg2",
    "pycairo",
    "uwsgi",
];

/// The official images have no bytecode, and instances cannot write it.
const COMPILE_LIBRARY: &str = "python -m compileall -qq /usr/local/lib/python3.* || true";
const PIP: &str = "pip install --no-cache-dir --root-user-action=ignore";
/// Installs into the image's own Python, so that commands need no virtual environment.
const UV: &str = "UV_PROJECT_ENVIRONMENT=/usr/local uv sync --inexact --no-dev --no-cache";

/// What pip or uv installs.
struct Dependencies {
    /// The files and directories that the installation reads.
    paths: Vec<String>,
    /// The words of the lists of packages, in lower case.
    words: BTreeSet<String>,
}

/// The project's modules near its root, with their text. The shallowest come first.
struct Modules(Vec<(PathBuf, String)>);

pub(super) fn recipe(
    project: &Project<'_>,
    mut processes: Vec<Process>,
) -> Result<Recipe, Failure> {
    let is_uv = project.has("uv.lock");
    let dependencies = Dependencies::read(project, is_uv)?;
    let modules = Modules::read(project);
    let mut missing_server = None;
    if !has_program(&processes)
        && let Some(server) = find_server(project, &modules, &dependencies)
    {
        missing_server = ["gunicorn", "uvicorn"]
            .into_iter()
            .find(|name| server.line.starts_with(name) && !dependencies.has(name));
        processes.insert(0, server);
    }
    processes.iter_mut().for_each(adapt);

    let pyproject = project.read("pyproject.toml")?.parse::<toml::Table>();
    let pyproject = pyproject.map_err(|error| {
        Failure::usage(format!(
            "pyproject.toml is not valid TOML: {}",
            error.message()
        ))
    })?;
    let range = pyproject
        .get("project")
        .and_then(|table| table.get("requires-python")?.as_str());
    let mut lines = Vec::new();
    let version = VERSIONS.choose(project, range, &mut lines)?;
    lines.push(image_lines(
        "python",
        &version,
        dependencies.system_package(),
    ));
    lines.push("image.user = \"app\"\nimage.steps = [".to_owned());
    lines.push(run_step("useradd --create-home app"));
    lines.push(
        "  # Bytecode makes starts faster. Files that do not compile are skipped.".to_owned(),
    );
    lines.push(run_step(COMPILE_LIBRARY));
    let mut local_build = Vec::new();
    let mut last_commands = Vec::new();
    if is_uv {
        lines.push(run_step(&format!("{PIP} uv")));
        lines.push(step(
            &dependencies.paths,
            &format!("{UV} --frozen --no-install-local --compile-bytecode"),
        ));
        last_commands.push(format!("{UV} --locked"));
        local_build.push("uv sync --inexact".to_owned());
    } else {
        if dependencies.paths == ["."] {
            lines.push(format!("  {GUESS}requirements.txt installs the project itself, so each change repeats this step"));
        }
        lines.push(step(
            &dependencies.paths,
            &format!("{PIP} -r requirements.txt"),
        ));
        let inputs = dependencies.paths.iter().map(|path| {
            if path == "." {
                "requirements.txt"
            } else {
                path.as_str()
            }
        });
        let inputs = shlex::try_join(inputs).unwrap_or_default();
        local_build.extend([
            "[ -d .venv ] || python3 -m venv .venv".to_owned(),
            format!("[ -z \"$(find {inputs} -newer .venv/.installed 2>&1)\" ] || .venv/bin/pip install -r requirements.txt"),
            "touch .venv/.installed".to_owned(),
        ]);
    }
    if let Some(server) = missing_server {
        lines.push(format!(
            "  {GUESS}the project does not depend on a web server, so this step adds {server}"
        ));
        lines.push(run_step(&format!("{PIP} {server}")));
        let pip = if is_uv { "uv pip" } else { ".venv/bin/pip" };
        local_build.push(format!(
            "[ -x .venv/bin/{server} ] || {pip} install {server}"
        ));
    }
    let mut recipe = Recipe {
        local_build,
        processes,
        output_dirs: &[".venv"],
        ..Recipe::default()
    };
    if project.has("manage.py") {
        last_commands.extend(add_django(project, &modules.settings(), &mut recipe));
    }
    last_commands.push("(python -m compileall -q . || true)".to_owned());
    if project.has("package.json") {
        lines.push(format!(
            "  {GUESS}the program does not need package.json, which no step installs"
        ));
    }
    lines.push(step(&["."], &last_commands.join(" && ")));
    lines.push("]\nenv.PYTHONUNBUFFERED = \"1\"".to_owned());
    lines.push("process.env.PATH = \".venv/bin:/usr/local/bin:/usr/bin:/bin\"".to_owned());
    recipe.defaults.splice(..0, lines);
    Ok(recipe)
}

/// Adds what Django's settings ask for. Returns the command that collects the static files, if they have a directory.
fn add_django(project: &Project<'_>, settings: &str, recipe: &mut Recipe) -> Option<String> {
    let reads = |variable: &str| settings.split(['"', '\'']).any(|text| text == variable);
    let mut key_assignment = String::new();
    if let Some(variable) = ["DJANGO_SECRET_KEY", "SECRET_KEY"]
        .into_iter()
        .find(|variable| reads(variable))
    {
        let name = project.prefixed("secret-key");
        recipe.top.push(format!("{GUESS}{variable} can be a new random key; to keep existing sessions, run `hearth secret set {name}` first"));
        recipe.top.push(format!("secrets.{name}.generate = true"));
        recipe.defaults.push(format!(
            "secrets = [{{ name = \"{name}\", env = \"{variable}\" }}]"
        ));
        // Steps get no secrets, and static files do not depend on the key.
        key_assignment = format!("{variable}=unused ");
    }
    let has_release = recipe
        .processes
        .iter()
        .any(|process| process.kind == "release");
    let comments = &mut recipe.processes.first_mut()?.comments;
    comments.push(format!("{GUESS}Django's ALLOWED_HOSTS includes your domain, and its database is not a file in the image"));
    if !has_release {
        comments.push("# release = [\"python\", \"manage.py\", \"migrate\"]".to_owned());
    }
    if !settings.contains("STATIC_ROOT") {
        comments.push(format!(
            "{GUESS}the site has no static files, because its settings have no STATIC_ROOT"
        ));
        return None;
    }
    let collect = "python manage.py collectstatic --noinput";
    recipe
        .local_build
        .push(format!("{key_assignment}.venv/bin/{collect}"));
    Some(format!("{key_assignment}{collect}"))
}

fn find_server(
    project: &Project<'_>,
    modules: &Modules,
    dependencies: &Dependencies,
) -> Option<Process> {
    let gunicorn = |target: &str| {
        Process::guessed_web(&format!(
            "gunicorn --bind 0.0.0.0:$PORT --threads 8 {target}"
        ))
    };
    let uvicorn = |target: &str| {
        Process::guessed_web(&format!("uvicorn --host 0.0.0.0 --port $PORT {target}"))
    };
    if project.has("manage.py") {
        let is_async = dependencies.has("uvicorn") && !dependencies.has("gunicorn");
        let server = match modules
            .target_of("get_asgi_application(", "--app-dir")
            .filter(|_| is_async)
        {
            Some(target) => uvicorn(&target),
            None => gunicorn(&modules.target_of("get_wsgi_application(", "--pythonpath")?),
        };
        // Unlike the others, this server also serves static files while DEBUG is on.
        let local_line = Some("python manage.py runserver --noreload 127.0.0.1:$PORT".to_owned());
        return Some(Process {
            local_line,
            ..server
        });
    }
    let asgi = ["FastAPI(", "Starlette("]
        .into_iter()
        .find_map(|call| modules.target_of(call, "--app-dir"));
    asgi.map(|target| uvicorn(&target))
        .or_else(|| {
            modules
                .target_of("Flask(", "--pythonpath")
                .map(|target| gunicorn(&target))
        })
        .or_else(|| {
            let file = ["main.py", "app.py", "server.py"]
                .into_iter()
                .find(|file| project.has(file))?;
            Some(Process::guessed_web(&format!("python {file}")))
        })
}

fn adapt(process: &mut Process) {
    // The packages are installed without a virtual environment, which `uv run` would try to create.
    process.line = process.line.replace("uv run ", "");
    let line = &process.line;
    process.can_sleep = line.trim_prefix("python -m ").starts_with("uvicorn ")
        && !line.contains("--workers")
        && !line.contains("--reload");
    // Gunicorn listens on all addresses if it finds $PORT.
    if line.starts_with("gunicorn ") && !line.contains("--bind") && !line.contains(" -b") {
        process.local_line = Some(line.replacen("gunicorn", "gunicorn --bind 127.0.0.1:$PORT", 1));
    }
}

impl Dependencies {
    fn read(project: &Project<'_>, is_uv: bool) -> Result<Self, Failure> {
        let (paths, text) = if is_uv {
            (
                vec!["pyproject.toml".to_owned(), "uv.lock".to_owned()],
                project.read("uv.lock")?,
            )
        } else {
            read_requirements(project)?
        };
        // A lock file also names optional packages that are not installed, but only installed ones start a line.
        let lines = text
            .lines()
            .filter(|line| !is_uv || line.starts_with("name = ") || line.starts_with("source = "));
        let words =
            lines.flat_map(|line| line.split(|c: char| !c.is_alphanumeric() && !"-_".contains(c)));
        let words = words
            .map(|word| word.to_lowercase().replace('_', "-"))
            .collect();
        Ok(Self { paths, words })
    }

    fn has(&self, name: &str) -> bool {
        self.words.contains(name)
    }

    fn system_package(&self) -> Option<&'static str> {
        let needs_libpq = self.has("psycopg") && !self.has("binary") && !self.has("psycopg-binary");
        SYSTEM_PACKAGES
            .into_iter()
            .find(|name| self.has(name))
            .or_else(|| needs_libpq.then_some("psycopg"))
    }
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
            let included = ["--requirement", "--constraint", "-r", "-c"]
                .into_iter()
                .find_map(|option| line.strip_prefix(option));
            // pip finds lists relative to the including list, and packages relative to its working directory.
            let path = match included {
                Some(name) => {
                    Some(Path::new(&list).with_file_name(name.trim_start_matches([' ', '='])))
                }
                None => {
                    let mut words = line
                        .split([' ', '=', '[', ';'])
                        .map(|word| word.trim_prefix("file:"));
                    words
                        .find(|word| word.starts_with('.') || word.contains('/'))
                        .map(PathBuf::from)
                }
            };
            let Some(path) = path.filter(|_| {
                !["://", "git+", "${"]
                    .iter()
                    .any(|remote| line.contains(remote))
            }) else {
                continue;
            };
            let path = normalize(&path)
                .filter(|path| project.has(path))
                .ok_or_else(|| {
                    Failure::usage(format!(
                        "{list} names {}, expected a file or directory within the project",
                        path.display()
                    ))
                })?;
            if !paths.contains(&path) {
                unread.extend(included.map(|_| path.clone()));
                paths.push(path);
            }
        }
    }
    if paths.iter().any(|path| path == ".") {
        paths = vec![".".to_owned()];
    }
    Ok((paths, text))
}

/// Resolves `.` and `..`. Returns `None` for a path that leaves the project.
fn normalize(path: &Path) -> Option<String> {
    let mut names = Vec::new();
    for component in path.components() {
        match component {
            Component::Normal(name) => names.push(name.to_str()?),
            Component::CurDir => {}
            Component::ParentDir if names.pop().is_some() => {}
            _ => return None,
        }
    }
    Some(if names.is_empty() {
        ".".to_owned()
    } else {
        names.join("/")
    })
}

impl Modules {
    fn read(project: &Project<'_>) -> Self {
        let paths = source_files(project.dir).map(|path| path.trim_prefix(project.dir).to_owned());
        let mut paths: Vec<_> = paths
            .filter(|path| {
                path.iter().count() <= 3 && path.extension().is_some_and(|ending| ending == "py")
            })
            .collect();
        paths.retain(|path| {
            !path
                .iter()
                .any(|name| name.to_string_lossy().starts_with("test"))
        });
        paths.sort_by_key(|path| (path.iter().count(), path.clone()));
        let modules = paths.into_iter().filter_map(|path| {
            let text = project.read(path.to_str()?).ok()?;
            Some((path, text))
        });
        Self(modules.collect())
    }

    /// The text of Django's settings, which may be a package.
    fn settings(&self) -> String {
        let modules = self
            .0
            .iter()
            .filter(|(path, _)| path.to_string_lossy().contains("settings"));
        let lines = modules.flat_map(|(_, text)| text.split_inclusive('\n'));
        lines
            .filter(|line| !line.trim_start().starts_with('#'))
            .collect()
    }

    /// Finds a global variable that is assigned the result of a call, and returns it as `module:variable`. For a module
    /// in `src`, the result starts with the server's option that adds this directory to Python's path.
    fn target_of(&self, call: &str, path_option: &str) -> Option<String> {
        let is_name = |name: &str| {
            !name.is_empty()
                && name
                    .chars()
                    .all(|c| c.is_alphanumeric() || "_.".contains(c))
        };
        self.0.iter().find_map(|(path, text)| {
            let assignments = text.lines().filter_map(|line| line.split_once('='));
            let variable = assignments
                .filter(|(_, value)| value.contains(call))
                .filter_map(|(left, _)| Some(left.split(':').next()?.trim_end()))
                .find(|variable| is_name(variable))?;
            let module = path.with_extension("").to_str()?.replace('/', ".");
            let module = Some(module.trim_suffix(".__init__")).filter(|module| is_name(module))?;
            Some(
                match module
                    .strip_prefix("src.")
                    .filter(|_| !text.contains("from src"))
                {
                    Some(module) => format!("{path_option} src {module}:{variable}"),
                    None => format!("{module}:{variable}"),
                },
            )
        })
    }
}
