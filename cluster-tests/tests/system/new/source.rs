//! `hearth init` for a project without a Dockerfile: the manifest works without an edit.

use super::single;
use super::user::User;

const PACKAGE: &str =
    r#"{"scripts": {"build": "cp server.js built.js", "start": "GREETING=hello node built.js"}}"#;

const SERVER: &str = r#"require("node:http")
  .createServer((request, response) => response.end(`${process.env.GREETING} from ${process.env.HOST}`))
  .listen(process.env.PORT, process.env.HOST);
"#;

#[tokio::test(flavor = "multi_thread")]
async fn node_project_is_built_and_served_as_a_process() {
    let sandbox = single().await;
    let node = sandbox.node(0);
    let user = User::new(&sandbox, &node).with("npm_config_offline", "true");
    user.create("site/package.json", PACKAGE);
    user.create("site/server.js", SERVER);
    user.stdout("site", "init").await;
    user.stdout("site", "up --process").await;

    let request = sandbox.client().get(node.events_url("/"));
    let response = request.header("host", "site.localhost").send().await;
    let text = response.expect("the node responds").text().await;
    assert_eq!(text.expect("it has a body"), "hello from 127.0.0.1");
}
