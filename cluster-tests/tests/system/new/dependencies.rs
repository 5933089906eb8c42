//! Functions with a local dependency, `greeting`, and a second source file, `text/ending`: together they return "Dear Ada!".

use cluster_tests::program::library;

use super::single;
use super::user::{User, command, printed};

/// Creates `greet` from a template, with the dependency and the file.
pub(crate) async fn create(user: &User, language: &str) {
    user.stdout("", &format!("new --lang {language} greet"))
        .await;
    match language {
        "python" => add_to_python(user).await,
        "node" => add_to_node(user),
        "go" => add_to_go(user),
        _ => add_to_rust(user),
    }
}

/// The dependency is a wheel, because pip can install one without further packages.
async fn add_to_python(user: &User) {
    user.create(
        "wheel/greeting.py",
        "def greet(name):\n    return \"Dear \" + name\n",
    );
    let info = "wheel/greeting-1.0.dist-info";
    user.create(
        &format!("{info}/METADATA"),
        "Metadata-Version: 2.1\nName: greeting\nVersion: 1.0\n",
    );
    user.create(
        &format!("{info}/WHEEL"),
        "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
    );
    user.create(&format!("{info}/RECORD"), "");
    let wheel = "greeting-1.0-py3-none-any.whl";
    let zip = format!("python3 -m zipfile -c ../greet/{wheel} greeting.py greeting-1.0.dist-info");
    let packed = user.run("wheel", command(&zip)).await;
    assert!(packed.status.success(), "{}", printed(&packed));
    user.create("greet/requirements.txt", &format!("./{wheel}\n"));

    user.create("greet/text/ending.py", "ENDING = \"!\"\n");
    user.edit(
        "greet/main.py",
        "import json\n",
        "import json\nfrom greeting import greet\nfrom text.ending import ENDING\n",
    );
    user.edit(
        "greet/main.py",
        "{\"hello\": payload}",
        "{\"hello\": greet(payload) + ENDING}",
    );
}

fn add_to_node(user: &User) {
    user.create(
        "greet/greeting/package.json",
        "{\"name\": \"greeting\", \"version\": \"1.0.0\"}\n",
    );
    user.create(
        "greet/greeting/index.js",
        "module.exports = (name) => `Dear ${name}`;\n",
    );
    user.edit(
        "greet/package.json",
        "\"private\": true,",
        "\"private\": true, \"dependencies\": {\"greeting\": \"file:./greeting\"},",
    );
    user.create("greet/text/ending.js", "export const ending = \"!\";\n");
    let import = "import { createServer } from \"node:http\";\n";
    let more = "import greet from \"greeting\";\nimport { ending } from \"./text/ending.js\";\n";
    user.edit("greet/server.js", import, &format!("{import}{more}"));
    user.edit(
        "greet/server.js",
        "hello: payload",
        "hello: greet(payload) + ending",
    );
}

fn add_to_go(user: &User) {
    user.create(
        "greet/greeting/go.mod",
        "module example.com/greeting\n\ngo 1.22\n",
    );
    user.create(
        "greet/greeting/greeting.go",
        "package greeting\n\nfunc Greet(name any) string { return \"Dear \" + name.(string) }\n",
    );
    let module =
        "require example.com/greeting v0.0.0\n\nreplace example.com/greeting => ./greeting\n";
    user.edit("greet/go.mod", "go 1.22\n", &format!("go 1.22\n\n{module}"));
    user.create(
        "greet/text/ending.go",
        "package text\n\nconst Ending = \"!\"\n",
    );
    let imports =
        "import (\n\t\"log\"\n\n\t\"example.com/greet/text\"\n\t\"example.com/greeting\"\n)";
    user.edit("greet/main.go", "import \"log\"", imports);
    user.edit(
        "greet/main.go",
        "\"hello\": payload",
        "\"hello\": greeting.Greet(payload) + text.Ending",
    );
}

fn add_to_rust(user: &User) {
    user.create(
        "greet/greeting/Cargo.toml",
        "[package]\nname = \"greeting\"\nversion = \"1.0.0\"\nedition = \"2024\"\n",
    );
    user.create(
        "greet/greeting/src/lib.rs",
        "pub fn greet(name: &str) -> String {\n    format!(\"Dear {name}\")\n}\n",
    );
    user.edit(
        "greet/Cargo.toml",
        "[workspace]",
        "[dependencies]\ngreeting = { path = \"greeting\" }\n\n[workspace]",
    );
    user.create("greet/src/text.rs", "pub mod ending;\n");
    user.create(
        "greet/src/text/ending.rs",
        "pub const ENDING: char = '!';\n",
    );
    user.edit("greet/src/main.rs", "mod http;", "mod http;\nmod text;");
    user.edit(
        "greet/src/main.rs",
        "format!(r#\"{{\"hello\":{payload}}}\"#)",
        "format!(r#\"{{\"hello\":\"{}{}\"}}\"#, greeting::greet(payload.trim_matches('\"')), text::ending::ENDING)",
    );
}

/// Runs the function without a container, and then breaks its dependencies: the error is shown, and the running version stays.
async fn run_and_break(user: &User, file: &str, (from, to): (&str, &str), expected: &[&str]) {
    let answer = "{\"hello\":\"Dear Ada!\"}\n";
    let up = user.stdout("greet", "up --process").await;
    assert_eq!(up.replace(": ", ":"), answer);

    user.edit(file, from, to);
    user.refused("greet", "up --process", 1, expected).await;
    let invoke = "function invoke greet --payload \"Ada\"";
    assert_eq!(user.stdout("", invoke).await.replace(": ", ":"), answer);
}

/// Package managers run only if there is something new to install.
async fn check_nothing_is_installed(user: &User) {
    let again = user.hearth("greet", "up --process").await;
    let printed = printed(&again);
    assert!(again.status.success(), "{printed}");
    for word in ["Successfully installed", "added", "up to date"] {
        assert!(!printed.contains(word), "{printed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn python_function_uses_dependency_and_second_file() {
    let sandbox = single().await;
    let user = User::new(&sandbox, &sandbox.node(0));
    // Debian's Python has pip only in virtual environments.
    let made = user.run("", command("python3 -m venv venv")).await;
    assert!(made.status.success(), "{}", printed(&made));
    let path = std::env::var("PATH").expect("PATH is set");
    let path = format!("{}:{path}", user.dir.join("venv/bin").display());
    let user = user
        .with("PATH", &path)
        .with("PIP_NO_INDEX", "1")
        .with("PIP_DISABLE_PIP_VERSION_CHECK", "1");
    create(&user, "python").await;
    user.stdout("greet", "up --process").await;
    check_nothing_is_installed(&user).await;
    let expected = [
        "No matching distribution",
        "`sh install.sh` failed: exit status: 1",
    ];
    let missing = ("./greeting", "no-such-package==1\n./greeting");
    run_and_break(&user, "greet/requirements.txt", missing, &expected).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeat_node_function_uses_dependency_and_second_file() {
    let sandbox = single().await;
    let user = User::new(&sandbox, &sandbox.node(0)).with("npm_config_offline", "true");
    create(&user, "node").await;
    user.stdout("greet", "up --process").await;
    check_nothing_is_installed(&user).await;
    let expected = ["no-such-package", "`sh install.sh` failed: exit status: 1"];
    let missing = ("{\"greeting\"", "{\"no-such-package\": \"1\", \"greeting\"");
    run_and_break(&user, "greet/package.json", missing, &expected).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeat_rust_function_uses_dependency_and_second_file() {
    let sandbox = single().await;
    let user = User::new(&sandbox, &sandbox.node(0));
    create(&user, "rust").await;
    let missing = ("path = \"greeting\"", "path = \"no-such-crate\"");
    let expected = ["no-such-crate", "failed: exit status: 101"];
    run_and_break(&user, "greet/Cargo.toml", missing, &expected).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeat_go_function_uses_dependency_and_second_file() {
    let sandbox = single().await;
    let path = std::env::var("PATH").expect("PATH is set");
    let path = format!("{}:{path}", library("venv/bin").display());
    let user = User::new(&sandbox, &sandbox.node(0))
        .with("PATH", &path)
        .with("GOCACHE", &library("go-cache").display().to_string())
        .with("CGO_ENABLED", "0")
        .with("GOPROXY", "off");
    create(&user, "go").await;
    let missing = ("=> ./greeting", "=> ./no-such-module");
    let expected = ["no-such-module", "failed: exit status: 1"];
    run_and_break(&user, "greet/go.mod", missing, &expected).await;
}
