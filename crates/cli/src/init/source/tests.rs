use std::fs;
use std::path::PathBuf;

use manifest::FILE;
use manifest::build_context::is_ignored;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::*;
use crate::testing::run_line;

type Files<'a> = &'a [(&'a str, &'a str)];

const EXPRESS: (&str, &str) = (
    "package.json",
    r#"{"scripts": {"start": "node app.js"}, "dependencies": {"express": "5"}}"#,
);
const FASTAPI: (&str, &str) = ("main.py", "from fastapi import FastAPI\napp = FastAPI()\n");
const REQUIREMENTS: (&str, &str) = ("requirements.txt", "fastapi\nuvicorn[standard]\n");

/// A project named `shop`.
struct Shop {
    _parent: TempDir,
    dir: PathBuf,
}

impl Shop {
    fn new(files: Files<'_>) -> Self {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("shop");
        for (name, text) in files {
            let path = dir.join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        Self {
            _parent: parent,
            dir,
        }
    }

    /// Runs `hearth init`, checks that `hearth up` accepts the result with and without containers, and returns it.
    #[track_caller]
    fn init(&self, flags: &str) -> Value {
        let outcome = run_line(&format!("init {}{flags}", self.dir.display()), "", false);
        assert_eq!(outcome.code, 0, "{outcome:?}");
        let manifest::Project::Application(application) =
            manifest::Project::read(&self.dir, None).unwrap()
        else {
            panic!("the manifest is not an application");
        };
        application.check_buildable(true).unwrap();
        application.check_buildable(false).unwrap();
        toml::from_str(&self.read(FILE)).unwrap()
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.dir.join(name)).unwrap()
    }

    fn is_ignored(&self, name: &str) -> bool {
        is_ignored(&self.dir, "Dockerfile", Path::new(name))
    }
}

#[track_caller]
fn init(files: Files<'_>) -> Value {
    Shop::new(files).init("")
}

/// The first step whose command contains a text.
#[track_caller]
fn find_step<'a>(manifest: &'a Value, text: &str) -> &'a Value {
    let mut steps = manifest["defaults"]["image"]["steps"]
        .as_array()
        .unwrap()
        .iter();
    let step = steps.find(|step| step["run"].as_str().unwrap().contains(text));
    step.unwrap_or_else(|| panic!("no step runs {text}: {manifest}"))
}

#[test]
fn django_project_gets_its_processes_static_files_and_key() {
    let shop = Shop::new(&[
        ("requirements.txt", "Django\ngunicorn\npsycopg2==2.9\n"),
        (".python-version", "# comment\n3.13\n"),
        ("manage.py", ""),
        (
            "shop/settings.py",
            "SECRET_KEY = os.environ['SECRET_KEY']\nSTATIC_ROOT = 'static'\n",
        ),
        (
            "Procfile",
            "release: python manage.py migrate\r\nworker: celery -A shop worker\r\n\r\n# comment\r\nweb: gunicorn shop.wsgi\r\n",
        ),
    ]);
    let manifest = shop.init("");
    assert_eq!(manifest["defaults"]["image"]["from"], "python:3.13");
    assert_eq!(
        find_step(
            &manifest,
            "SECRET_KEY=unused python manage.py collectstatic"
        )["copy"],
        json!(["."])
    );
    let functions = &manifest["functions"];
    assert_eq!(
        functions["shop"]["release"],
        json!(["python", "manage.py", "migrate"])
    );
    assert_eq!(functions["shop"]["scaling"], json!({"min": 1}));
    assert_eq!(functions["shop-worker"]["worker"], true);
    insta::assert_snapshot!(shop.read(FILE));
}

#[test]
fn static_files_are_collected_by_a_step_and_not_at_each_start() {
    let procfile = "web: python manage.py migrate && python manage.py collectstatic --no-input && gunicorn shop.wsgi";
    let manifest = init(&[
        ("requirements.txt", "Django\ngunicorn\n"),
        ("manage.py", ""),
        ("shop/settings.py", "STATIC_ROOT = 'static'\n"),
        ("Procfile", procfile),
    ]);
    assert_eq!(find_step(&manifest, "collectstatic")["copy"], json!(["."]));
    assert_eq!(
        manifest["functions"]["shop"]["command"][2],
        "python manage.py migrate && exec gunicorn shop.wsgi"
    );
}

#[test]
fn next_project_is_built_and_can_write_its_cache() {
    let package = r#"{"scripts": {"build": "next build", "start": "next start", "prepare": "husky"}, "dependencies": {"next": "16"}}"#;
    let shop = Shop::new(&[
        ("package.json", package),
        ("package-lock.json", "{}"),
        (".npmrc", "legacy-peer-deps=true"),
        (".env.production", "NEXT_PUBLIC_URL=https://shop.example"),
    ]);
    let manifest = shop.init("");
    assert_eq!(
        find_step(&manifest, "npm ci")["copy"],
        json!(["package.json", "package-lock.json", ".npmrc"])
    );
    assert_eq!(
        find_step(&manifest, "chown -R node .next")["copy"],
        json!([".", ".env.production"])
    );
    assert!(manifest["defaults"]["files"].is_null());
    insta::assert_snapshot!(shop.read(FILE));
}

#[test]
fn stated_versions_are_respected() {
    let image = |files: Files<'_>| init(files)["defaults"]["image"]["from"].clone();
    for (range, expected) in [
        ("*", 26),
        (">=18", 26),
        (">= 28", 28),
        ("^22.1.0", 22),
        ("20.x || 24.x", 24),
        (">=18 <23", 22),
        ("<=24", 24),
        ("20 - 22", 22),
    ] {
        let package = json!({"engines": {"node": range}, "scripts": {"start": "a"}}).to_string();
        assert_eq!(
            image(&[("package.json", &package)]),
            format!("node:{expected}-slim"),
            "{range}"
        );
    }
    for (range, expected) in [
        (">=3.9", 14),
        (">=3.9,<4", 14),
        ("<3.13,>=3.11", 12),
        ("==3.11.*", 11),
        (">=3.12.1,<3.12.9", 12),
    ] {
        let text = format!("[project]\nrequires-python = '{range}'");
        assert_eq!(
            image(&[FASTAPI, REQUIREMENTS, ("pyproject.toml", &text)]),
            format!("python:3.{expected}-slim"),
            "{range}"
        );
    }
    assert_eq!(
        image(&[EXPRESS, (".nvmrc", "v22.1.0\n")]),
        "node:22.1.0-slim"
    );
    assert_eq!(image(&[EXPRESS, (".nvmrc", "lts/*")]), "node:26-slim");
    assert_eq!(
        image(&[FASTAPI, REQUIREMENTS, ("runtime.txt", "python-3.12.4")]),
        "python:3.12.4-slim"
    );
}

#[test]
fn full_image_is_chosen_only_for_packages_that_need_it() {
    for (requirements, is_slim) in [
        ("psycopg2-binary  # not psycopg2", true),
        ("psycopg[binary,pool]", true),
        ("psycopg", false),
        ("uWSGI>=2", false),
        ("a @ git+https://example.com/a", false),
    ] {
        let manifest = init(&[FASTAPI, ("requirements.txt", requirements)]);
        let image = manifest["defaults"]["image"]["from"].as_str().unwrap();
        assert_eq!(image.ends_with("-slim"), is_slim, "{requirements}");
    }
}

// cloudfoundry/python-buildpack#110: included lists were missing during the installation.
#[test]
fn pip_gets_included_lists_and_local_packages() {
    for (requirements, expected) in [
        (
            "-r lists/prod.txt",
            json!([
                "requirements.txt",
                "lists/prod.txt",
                "lists/base.txt",
                "pins.txt"
            ]),
        ),
        (
            "--constraint=pins.txt\n-e ./lib[all]",
            json!(["requirements.txt", "pins.txt", "lib"]),
        ),
        (
            "a==1 --hash=sha256:00\n--index-url https://example.com/simple",
            json!(["requirements.txt"]),
        ),
        ("a\n-e .", json!(["."])),
    ] {
        let manifest = init(&[
            FASTAPI,
            ("requirements.txt", requirements),
            ("lists/prod.txt", "-r base.txt\n-c ../pins.txt"),
            ("lists/base.txt", "-rprod.txt"),
            ("pins.txt", ""),
            ("lib/setup.py", ""),
        ]);
        assert_eq!(
            find_step(&manifest, "-r requirements.txt")["copy"],
            expected,
            "{requirements}"
        );
    }
}

// astral-sh/uv#2276: PowerShell writes `pip freeze > requirements.txt` as UTF-16.
#[test]
fn requirements_may_be_utf_16() {
    let shop = Shop::new(&[FASTAPI]);
    let bytes: Vec<_> = "\u{feff}psycopg2\r\n"
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();
    fs::write(shop.dir.join("requirements.txt"), bytes).unwrap();
    assert_eq!(shop.init("")["defaults"]["image"]["from"], "python:3.14");
}

#[test]
fn uv_installs_the_lock_file_before_the_sources() {
    let lock = "[[package]]\nname = \"a\"\nrequires-dist = [{ name = \"uvicorn\" }]\n";
    let manifest = init(&[
        FASTAPI,
        REQUIREMENTS,
        ("uv.lock", lock),
        ("pyproject.toml", ""),
    ]);
    assert_eq!(
        find_step(&manifest, "--frozen")["copy"],
        json!(["pyproject.toml", "uv.lock"])
    );
    assert_eq!(find_step(&manifest, "--locked")["copy"], json!(["."]));
    assert!(find_step(&manifest, "ignore uv uvicorn")["copy"].is_null());
    let local_build = &manifest["functions"]["shop"]["process"]["build"][2];
    assert_eq!(local_build, "uv sync --inexact\nuv pip install uvicorn");
}

#[test]
fn lock_file_chooses_the_package_manager() {
    for (lock, stated, install, tool) in [
        ("other.lock", None, "npm install --no-audit", "npm"),
        (
            "pnpm-lock.yaml",
            None,
            "pnpm install --frozen-lockfile",
            "--force pnpm",
        ),
        (
            "pnpm-lock.yaml",
            Some("pnpm@9.1.0+sha512.00"),
            "pnpm install",
            "--force pnpm@9.1.0",
        ),
        (
            "yarn.lock",
            None,
            "yarn install --frozen-lockfile",
            "--force yarn",
        ),
        (
            "yarn.lock",
            Some("yarn@4.1.0"),
            "yarn install",
            "@yarnpkg/cli-dist@4.1.0",
        ),
    ] {
        let package = json!({"packageManager": stated, "scripts": {"start": "a"}}).to_string();
        let manifest = init(&[("package.json", &package), (lock, "")]);
        let copy = find_step(&manifest, install)["copy"].as_array().unwrap();
        assert_eq!(copy.contains(&json!(lock)), lock != "other.lock", "{lock}");
        assert_eq!(
            find_step(&manifest, tool),
            &manifest["defaults"]["image"]["steps"][0]
        );
    }
}

// coollabsio/coolify#222 and railwayapp/nixpacks#64: postinstall scripts ran before the sources were copied.
#[test]
fn installation_gets_the_sources_if_it_needs_them() {
    for package in [
        json!({"scripts": {"postinstall": "node scripts/generate.js"}}),
        json!({"devDependencies": {"prisma": "6"}}),
        json!({"dependencies": {"a": "file:a"}}),
        json!({"workspaces": ["packages/*"]}),
    ] {
        let manifest = init(&[("package.json", &package.to_string()), ("server.js", "")]);
        assert_eq!(
            find_step(&manifest, "npm install")["copy"],
            json!(["."]),
            "{package}"
        );
    }
}

#[test]
fn pnpm_gets_the_sources_only_for_a_workspace_with_members() {
    let lists = json!(["package.json", "pnpm-lock.yaml", "pnpm-workspace.yaml"]);
    for (workspace, expected) in [
        ("onlyBuiltDependencies:\n  - sharp", &lists),
        (
            "packages:\n  - .\nonlyBuiltDependencies:\n  - sharp",
            &lists,
        ),
        ("packages:\n  - .\n  - docs", &json!(["."])),
        ("packages: ['*']", &json!(["."])),
    ] {
        let manifest = init(&[
            EXPRESS,
            ("pnpm-lock.yaml", ""),
            ("pnpm-workspace.yaml", workspace),
        ]);
        assert_eq!(
            &find_step(&manifest, "pnpm install")["copy"],
            expected,
            "{workspace}"
        );
    }
}

#[test]
fn private_files_are_not_named_in_steps() {
    let shop = Shop::new(&[
        (
            "package.json",
            r#"{"scripts": {"build": "a", "start": "b"}}"#,
        ),
        (".npmrc", "//example.com/:_authToken=hunter22"),
        (".env.production", "UNRECOGNISED=hunter22"),
        (".gitignore", ".env*"),
    ]);
    let manifest = shop.init("");
    assert_eq!(
        find_step(&manifest, "npm install")["copy"],
        json!(["package.json"])
    );
    assert_eq!(find_step(&manifest, "run build")["copy"], json!(["."]));
    assert!(shop.read(FILE).contains("without your private .npmrc"));
}

// paketo-buildpacks/nodejs#37: with `npm start`, the server did not receive SIGTERM.
#[test]
fn server_runs_without_npm_and_sleeps_only_if_that_is_tested() {
    let scripts = r#"{"scripts": {"prestart": "migrate", "start": "A=1 tsx a.ts"}}"#;
    let shell = |line: &str| json!(["sh", "-c", line]);
    let uvicorn = "exec uvicorn --host 0.0.0.0 --port $PORT";
    let cases: [(Files<'_>, Value, bool); 8] = [
        (&[EXPRESS], json!(["node", "app.js"]), true),
        (
            &[EXPRESS, ("Procfile", "web: npm start")],
            json!(["node", "app.js"]),
            true,
        ),
        (
            &[("package.json", scripts)],
            shell("PATH=$PWD/node_modules/.bin:$PATH; migrate && exec env A=1 tsx a.ts"),
            false,
        ),
        (
            &[REQUIREMENTS, FASTAPI],
            shell(&format!("{uvicorn} main:app")),
            true,
        ),
        (
            &[
                REQUIREMENTS,
                ("shop/__init__.py", "api: FastAPI = FastAPI("),
            ],
            shell(&format!("{uvicorn} shop:api")),
            true,
        ),
        (
            &[
                REQUIREMENTS,
                (
                    "Procfile",
                    "web: uv run --frozen -- uvicorn a:b --workers 2",
                ),
            ],
            json!(["uvicorn", "a:b", "--workers", "2"]),
            false,
        ),
        (
            &[REQUIREMENTS, ("app.py", "app = Flask(__name__)")],
            shell("exec gunicorn --bind 0.0.0.0:$PORT --threads 8 app:app"),
            false,
        ),
        (
            &[
                ("requirements.txt", "django"),
                ("manage.py", ""),
                ("site/wsgi.py", "application = get_wsgi_application()"),
            ],
            shell("exec gunicorn --bind 0.0.0.0:$PORT --threads 8 site.wsgi:application"),
            false,
        ),
    ];
    for (files, command, sleeps) in cases {
        let manifest = init(files);
        let web = &manifest["functions"]["shop"];
        assert_eq!(web["command"], command);
        assert_eq!(web["scaling"]["sleep"] == true, sleeps, "{command}");
        assert!(!web["process"]["command"].to_string().contains("0.0.0.0"));
    }
}

// superfly/flyctl#456: `node_modules` in a .dockerignore matches only at the root.
#[test]
fn dockerignore_excludes_what_git_ignores() {
    let files = [
        ("src/debug.log", true),
        ("src/keep.log", false),
        ("out/a", true),
        ("src/out/a", false),
        ("src/build/a", true),
        ("bin/build", false),
        ("keys/a.json", true),
        ("config/a.pem", true),
        ("src/local.js", true),
        ("local.js", false),
        ("#notes", true),
        ("env/pyvenv.cfg", true),
        ("src/node_modules/a.js", true),
        ("data/shop.sqlite3-wal", true),
        (".env.local", true),
        ("app.js", false),
    ];
    let mut all = vec![
        EXPRESS,
        (
            ".gitignore",
            "*.log \r\n!keep.log\n/out\nbuild/\nkeys/\n!*.json\n*.pem\n!config/\n\\#notes\n[invalid\n",
        ),
        ("src/.gitignore", "local.js"),
    ];
    all.extend(files.map(|(name, _)| (name, "")));
    let shop = Shop::new(&all);
    shop.init("");
    for (name, expected) in files {
        assert_eq!(
            shop.is_ignored(name),
            expected,
            "{name}: {}",
            shop.read(".dockerignore")
        );
    }
}

#[test]
fn existing_dockerignore_is_only_extended() {
    let shop = Shop::new(&[
        EXPRESS,
        (".dockerignore", "mine"),
        (".gitignore", "dist"),
        (".env", "A=1"),
    ]);
    shop.init("");
    assert!(shop.read(".dockerignore").starts_with("mine\n"));
    assert_eq!(
        ["node_modules", ".env", "dist"].map(|name| shop.is_ignored(name)),
        [true, true, false]
    );
}

#[test]
fn dockerfile_wins_unless_source_is_requested() {
    let files = [EXPRESS, ("Dockerfile", "FROM a")];
    let shop = Shop::new(&files);
    let outcome = run_line(&format!("init {}", shop.dir.display()), "", false);
    assert!(outcome.err.contains("hearth init --source"), "{outcome:?}");
    assert!(!shop.read(FILE).contains("image.steps"));
    assert_eq!(
        Shop::new(&files).init(" --source")["defaults"]["image"]["user"],
        "node"
    );
}

#[test]
fn unusable_project_is_explained_and_left_unchanged() {
    let cases: [(Files<'_>, &str); 6] = [
        (&[("package.json", "{")], "package.json is not valid JSON"),
        (&[("package.json", "[]")], "web: COMMAND"),
        (&[REQUIREMENTS, ("Procfile", "release: a")], "web: COMMAND"),
        (
            &[REQUIREMENTS, ("Procfile", "\ngunicorn a:b")],
            "line 2 of Procfile",
        ),
        (
            &[("requirements.txt", "-r ../base.txt")],
            "requirements.txt names ../base.txt",
        ),
        (
            &[("requirements.txt", "-r missing.txt")],
            "requirements.txt names missing.txt",
        ),
    ];
    for (files, expected) in cases {
        let shop = Shop::new(files);
        let outcome = run_line(&format!("init {}", shop.dir.display()), "", false);
        assert!(
            outcome.code == 64 && outcome.err.contains(expected),
            "{outcome:?}"
        );
        assert_eq!(fs::read_dir(&shop.dir).unwrap().count(), files.len());
    }
}
