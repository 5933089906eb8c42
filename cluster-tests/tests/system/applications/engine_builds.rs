//! Images that the user's engine builds for `hearth up`.

use cluster_tests::NodeOptions;

use crate::new::user::{User, printed};
use crate::runtimes::support::{Host, builder};

const SHOW: &str = "app = 'shop'\n[functions.show]\ncontract = 'stdio'\n";

async fn deploy(user: &User, line: &str) -> String {
    let output = user.hearth("shop", line).await;
    let text = printed(&output);
    assert!(output.status.success(), "{text}");
    text
}

#[tokio::test(flavor = "multi_thread")]
async fn engine_exports_only_the_changed_layer() {
    let without_engine = NodeOptions {
        docker_host: Some("unix:///missing".to_owned()),
        ..NodeOptions::default()
    };
    let host = Host::start_with(builder("native").node(without_engine)).await;
    let engine = host.sandbox.engine();
    let user = User::new(&host.sandbox, &host.node).with("DOCKER_HOST", engine.host());
    let base = host.image(&[]).await;
    user.create(
        "shop/hearth.toml",
        &format!("{SHOW}command = ['cat', '/code']"),
    );
    user.create("shop/Dockerfile", &format!("FROM {base}\nCOPY code /code"));
    for (code, expected) in [("one", "2 of 2 layers"), ("two", "1 of 2 layers")] {
        user.create("shop/code", code);
        let text = deploy(&user, "up").await;
        assert!(
            text.contains(expected) && !text.contains("saving"),
            "{text}"
        );
        assert!(user.stdout("", "invoke show").await.contains(code));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn engine_builds_the_steps_for_nodes_with_an_engine() {
    let host = Host::start("engine").await;
    let engine = host.sandbox.engine();
    let user = User::new(&host.sandbox, &host.node).with("DOCKER_HOST", engine.host());
    let base = host.image(&["USER app"]).await;
    let fields = format!(
        r#"image.from = "{base}"
image.steps = [{{ copy = ["deps"], run = "mkdir lib; echo $(cat deps) by $(whoami) > lib/made" }}]
workdir = "/app"
files."/app" = "."
command = ["sh", "-c", "echo $(cat code lib/made) for $(whoami)"]"#
    );
    user.create("shop/hearth.toml", &format!("{SHOW}{fields}"));
    user.create("shop/deps", "flask");
    for code in ["one", "two"] {
        user.create("shop/code", &format!("{code}\n"));
        let text = deploy(&user, "up").await;
        assert!(text.contains("this machine's engine builds them"), "{text}");
        let result = user.stdout("", "invoke show").await;
        let expected = format!("{code} flask by root for app");
        assert!(result.contains(&expected), "{result}");
    }
    assert!(deploy(&user, "up").await.contains("nothing changed"));
}
