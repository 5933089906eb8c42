//! `hearth new`, `hearth build` and `hearth up`: from an empty directory to a running function, and to its next version.

mod applications;
mod dependencies;
mod images;
mod source;
mod toolchain;
pub(crate) mod user;
mod workflows;

use std::path::Path;

use cluster_tests::{NodeOptions, Sandbox};

use self::user::{User, command, printed};

async fn single() -> Sandbox {
    Sandbox::builder().nodes(1).embedded().start().await
}

/// Creates a function in a language, tests it with that language's tool, runs it, changes it, and runs it again.
async fn create_and_change(language: &str, test: &str, code: &str) {
    let sandbox = single().await;
    let user = User::new(&sandbox, &sandbox.node(0));
    let made = user
        .stdout("", &format!("new --lang {language} greet"))
        .await;
    assert!(made.contains(test), "{made}");
    let tested = user.run("greet", command(test)).await;
    assert!(tested.status.success(), "{test}: {}", printed(&tested));

    let up = user.hearth("greet", "up --process").await;
    assert!(up.status.success(), "{}", printed(&up));
    let answer = String::from_utf8_lossy(&up.stdout).replace(": ", ":");
    assert_eq!(answer, "{\"hello\":\"Ada\"}\n");
    let log = String::from_utf8_lossy(&up.stderr).into_owned();
    assert!(log.contains("registered greet in space default"), "{log}");
    let ran = format!("ran on {} in ", sandbox.node(0).name());
    assert!(log.contains(&ran), "{log}");

    user.edit(&format!("greet/{code}"), "hello", "welcome");
    let answer = user.stdout("greet", "up --process --payload [1]").await;
    assert_eq!(answer.replace(": ", ":"), "{\"welcome\":[1]}\n");
    // All clients get the new version, not only the command that deployed it.
    let answer = user
        .stdout("", "function invoke greet --payload null")
        .await;
    assert_eq!(answer.replace(": ", ":"), "{\"welcome\":null}\n");

    let broken = "function invoke greet --payload-file /dev/null";
    assert_eq!(user.hearth("", broken).await.status.code(), Some(64));
}

#[tokio::test(flavor = "multi_thread")]
async fn new_rust_function_runs_and_updates() {
    create_and_change("rust", "cargo test", "src/main.rs").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_python_function_runs_and_updates() {
    create_and_change("python", "python3 -m unittest", "main.py").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_node_function_runs_and_updates() {
    create_and_change("node", "node --test", "server.js").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_engine_error_suggests_running_without_container() {
    let sandbox = single().await;
    let user = User::new(&sandbox, &sandbox.node(0))
        .with("DOCKER_HOST", "unix:///nonexistent/docker.sock");
    user.stdout("", "new --lang go greet").await;
    let expected = ["the container engine does not respond", "hearth dev"];
    user.refused("greet", "up", 69, &expected).await;
    user.refused("greet", "build", 69, &expected).await;
    let gone = sandbox.node(0).request(
        reqwest::Method::GET,
        &sandbox
            .node(0)
            .config_url("/v1/spaces/default/functions/greet"),
    );
    let status = gone.send().await.expect("the node answers").status();
    assert_eq!(status, 404, "nothing is registered");
}

#[tokio::test(flavor = "multi_thread")]
async fn node_without_process_support_names_required_setting() {
    let options = NodeOptions {
        is_process_denied: true,
        ..NodeOptions::default()
    };
    let sandbox = Sandbox::builder().node(options).embedded().start().await;
    let user = User::new(&sandbox, &sandbox.node(0));
    user.stdout("", "new --lang python greet").await;
    let expected = ["--allow-process", "hearth dev"];
    user.refused("greet", "up --process", 77, &expected).await;
}

/// `hearth` detects these errors before it calls a node or builds anything.
#[tokio::test(flavor = "multi_thread")]
async fn invalid_function_directory_is_reported() {
    let sandbox = single().await;
    let user = User::new(&sandbox, &sandbox.node(0));
    user.stdout("", "new --lang python greet").await;
    let again = ["NAME is greet", "already"];
    user.refused("", "new --lang rust greet", 64, &again).await;
    let names = ["letters, digits", "a/b", "NAME"];
    user.refused("", "new --lang rust a/b", 64, &names).await;
    let languages = ["cobol", "rust, python, node, go"];
    user.refused("", "new --lang cobol x", 64, &languages).await;
    assert!(!Path::new(&user.dir).join("x").exists());
    let none = ["hearth.toml", "hearth new"];
    user.refused("", "up", 64, &none).await;
    user.edit("greet/hearth.toml", "memoryMb = 128", "memoryMb = 1");
    let limit = ["hearth.toml", "limits.memoryMb is 1, expected 6 to"];
    user.refused("greet", "up --process", 64, &limit).await;
}

/// With authentication: the admin's token, and a user's login.
#[tokio::test(flavor = "multi_thread")]
async fn hearth_up_uses_stored_login() {
    let builder = Sandbox::builder().nodes(1).embedded().auth_required();
    let sandbox = builder.start().await;
    let user = User::new(&sandbox, &sandbox.node(0));
    user.stdout("", "new --lang python greet").await;
    user.refused("greet", "up --process", 77, &["hearth login EMAIL"])
        .await;
    let token = format!("--token-file {}", sandbox.dir().join("token").display());
    let up = format!("up --process {token}");
    assert_eq!(user.stdout("greet", &up).await, "{\"hello\": \"Ada\"}\n");

    std::fs::write(user.dir.join("password"), "password123\n").expect("write a file");
    let email = "ada@example.com --password-file password";
    user.stdout("", &format!("user sign-up {email}")).await;
    user.stdout("", &format!("login {email}")).await;
    let me = user.stdout("", "user me").await;
    let id = me
        .trim_end()
        .rsplit(' ')
        .next()
        .expect("it ends with the id");
    let elsewhere = [
        "in space default",
        "hearth space list",
        "--space u-ID",
        "HEARTH_SPACE",
    ];
    let in_default = "up --process --space default";
    user.refused("greet", in_default, 77, &elsewhere).await;
    let own = format!("up --process --space u-{id}");
    user.refused("greet", &own, 77, &["admin"]).await;
}
