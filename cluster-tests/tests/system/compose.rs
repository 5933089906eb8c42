//! `docker-compose.cluster.yml`, started by `scripts/compose-up.sh` on the suite's engine, with images made on this machine.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use cluster_tests::api::send;
use cluster_tests::engine::libraries;
use cluster_tests::node::hearth;
use cluster_tests::{Answer, Engine, Record, client, eventually, until};
use reqwest::{Client, Method, RequestBuilder};
use serde_json::json;
use tempfile::TempDir;

/// How long a step may take on a busy machine.
const WAIT_MAX: Duration = Duration::from_mins(1);

/// The name of the compose project.
const PROJECT: &str = "hearth-compose-test";

/// The default id of a cluster, which the file keeps.
const CLUSTER: &str = "hearth";

const FILE: &str = "docker-compose.cluster.yml";

/// The nodes of the file, with the ports of their functions API and their config API.
const NODES: [(&str, u16, u16); 3] = [("n1", 3000, 4001), ("n2", 3010, 4011), ("n3", 3020, 4021)];

#[tokio::test(flavor = "multi_thread")]
async fn long_compose_cluster_serves_while_a_node_is_killed() {
    let project = Project::new();
    project.make_images().await;
    project.up();

    let record = Record::container("hello", "hello");
    let register = project.request(Method::POST, NODES[0].2, "/v1/spaces/default/functions");
    let registered = send(register.json(record.json())).await.unwrap();
    assert_eq!(registered.status, 201, "{registered:?}");
    project.wait_settled().await;
    let mut killed = String::new();
    for (name, port, _) in NODES {
        let answer = project.invoke(port).await;
        assert_eq!(answer.result()["hello"], "Ada");
        killed = answer.node.unwrap();
        println!("through {name}: ran on {killed}");
    }

    println!("killing {killed}");
    project.compose(&["kill", &killed]);
    for (name, port, config) in NODES.into_iter().filter(|node| node.0 != killed) {
        until(&format!("{name} misses {killed}"), WAIT_MAX, || async {
            !project.alive(config).await.contains(&killed)
        })
        .await;
        let answer = project.invoke(port).await;
        assert_eq!(answer.result()["hello"], "Ada");
        let ran_on = answer.node.unwrap();
        assert_ne!(ran_on, killed);
        println!("through {name}: ran on {ran_on}");
    }

    // Only the killed node stops the container that it left.
    project.up();
    project.wait_settled().await;
    project.compose(&["down", "--volumes"]);
    let label = format!("label=com.docker.compose.project={PROJECT}");
    for list in [&["ps", "--all"][..], &["volume", "ls"], &["network", "ls"]] {
        let arguments = [list, &["--quiet", "--filter", &label]].concat();
        assert_eq!(project.engine.docker(&arguments).await, "", "{list:?}");
    }
    // The nodes stop their instances and spares. They keep the network of functions, for their next start.
    assert_eq!(project.engine.containers(CLUSTER).await, []);
    let spares = format!("label=hearth.sandbox.cluster={CLUSTER}");
    let list = ["ps", "--all", "--quiet", "--filter", &spares];
    assert_eq!(project.engine.docker(&list).await, "");
}

/// A copy of the file and its script, so that the secrets and the data in the checkout's `.dev/` stay as they are.
struct Project {
    dir: TempDir,
    engine: Engine,
    client: Client,
}

impl Project {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("make a directory");
        std::fs::create_dir(dir.path().join("scripts")).expect("make a directory");
        for file in [FILE, "scripts/compose-up.sh", "scripts/deps.sh"] {
            std::fs::copy(project_file(file), dir.path().join(file)).expect("copy a file");
        }
        Self {
            dir,
            engine: Engine::suite(),
            client: client(),
        }
    }

    /// Makes the image of etcd, and that of the Dockerfile's last stage with the program under test and the libraries it links.
    async fn make_images(&self) {
        let host = ["--docker-host", self.engine.host()];
        run(Command::new(project_file("scripts/etcd-image.sh")).args(host));
        let program = self.dir.path().join("hearth");
        let built = hearth().get_program().to_owned();
        run(Command::new("strip").arg("-o").arg(&program).arg(built));
        let mut image = Command::new(project_file("scripts/hearth-image.sh"));
        run(image.args(host).arg("--program").arg(&program));

        let context = self.dir.path().join("libraries");
        std::fs::create_dir(&context).expect("make a directory");
        let mut tar = Command::new("tar");
        tar.args(["--create", "--dereference", "--file"]);
        run(tar.arg(context.join("all.tar")).args(libraries(&program)));
        let dockerfile = "FROM hearth:latest\nADD all.tar /\n";
        std::fs::write(context.join("Dockerfile"), dockerfile).expect("write a file");
        let context = context.to_str().expect("temporary directories are UTF-8");
        let build = ["build", "--quiet", "--tag", "hearth:latest", context];
        self.engine.docker(&build).await;
    }

    /// Starts what does not run, and waits until the nodes are ready.
    fn up(&self) {
        run(&mut self.command(self.dir.path().join("scripts/compose-up.sh")));
    }

    fn compose(&self, arguments: &[&str]) {
        run(self.compose_command().args(arguments));
    }

    fn compose_command(&self) -> Command {
        let is_standalone = Command::new("docker-compose").arg("version").output();
        let words = if is_standalone.is_ok() {
            &["docker-compose"][..]
        } else {
            &["docker", "compose"]
        };
        let mut command = self.command(words[0].into());
        command.args(&words[1..]).args(["-f", FILE]);
        command
    }

    fn command(&self, program: PathBuf) -> Command {
        let mut command = Command::new(program);
        command
            .current_dir(&self.dir)
            .env("PWD", self.dir.path())
            .env("COMPOSE_PROJECT_NAME", PROJECT)
            .env("DOCKER_HOST", self.engine.host())
            .env("HEARTH_ETCD_IMAGE", "hearth-etcd:latest")
            .env_remove("COMPOSE_PROFILES")
            .env_remove("HEARTH_BIND");
        command
    }

    fn request(&self, method: Method, port: u16, path: &str) -> RequestBuilder {
        let token = std::fs::read_to_string(self.dir.path().join(".dev/admin-token"));
        let url = format!("http://127.0.0.1:{port}{path}");
        let request = self.client.request(method, url);
        request.bearer_auth(token.expect("the script made a token").trim())
    }

    /// Waits until each node knows the function, and considers all three alive.
    async fn wait_settled(&self) {
        for (name, _, config) in NODES {
            until(&format!("{name} sees all nodes"), WAIT_MAX, || async {
                self.alive(config).await.len() == NODES.len()
            })
            .await;
            eventually(&format!("{name} knows hello"), WAIT_MAX, || async {
                let route = "/debug/route?space=default&function=hello";
                match send(self.request(Method::GET, config, route)).await {
                    Ok(answer) if answer.is_ok() => Ok(()),
                    other => Err(format!("{other:?}")),
                }
            })
            .await;
        }
    }

    /// The nodes that the one with this config API considers alive.
    async fn alive(&self, port: u16) -> BTreeSet<String> {
        let answer = send(self.request(Method::GET, port, "/v1/cluster")).await;
        let cluster = answer.expect("the node answers").json();
        let nodes = cluster["nodes"].as_array().expect("a cluster has nodes");
        let alive = nodes.iter().filter(|node| node["state"] == "alive");
        let names = alive.filter_map(|node| node["name"].as_str());
        names.map(str::to_owned).collect()
    }

    async fn invoke(&self, port: u16) -> Answer {
        let body = json!({ "function_name": "hello", "payload": { "name": "Ada" } });
        let request = self.request(Method::POST, port, "/invoke").json(&body);
        send(request).await.expect("the node answers")
    }
}

impl Drop for Project {
    fn drop(&mut self) {
        // Errors are ignored, as a panic while a failed test unwinds would abort.
        if std::thread::panicking() {
            let _ = self.compose_command().args(["logs", "--tail=40"]).status();
            let _ = self.compose_command().args(["down", "--volumes"]).status();
        }
        self.engine.remove_all(CLUSTER);
    }
}

fn project_file(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

/// Runs a command that must succeed, and lets it print to the output of the test.
#[track_caller]
fn run(command: &mut Command) {
    let status = command.status();
    let status = status.unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(status.success(), "{command:?}: {status}");
}
