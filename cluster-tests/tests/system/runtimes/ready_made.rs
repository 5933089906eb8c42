//! A converted Compose project on two nodes, deployed by a client that has no container engine.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use cluster_tests::node::hearth;
use cluster_tests::ports::Ports;
use cluster_tests::until;

use super::support::{Host, WAIT_MAX, builder_with_etcd};

/// `lib` is a link, and `/srv` belongs to the user `app`. A layer of files must change neither.
const IMAGE: [&str; 3] = [
    "RUN mkdir -p /usr/lib /srv && ln -s usr/lib /lib && echo kept >/lib/old && chown app /srv",
    "EXPOSE 8000",
    r#"ENTRYPOINT ["env", "ENTERED=yes"]"#,
];

const COMPOSE: &str = r#"
name: shop
services:
  web:
    image: IMAGE
    init: true
    user: app
    command: httpd -f -p 8000 -h /www
    labels:
      traefik.http.routers.web.rule: Host(`shop.example.com`)
    volumes: ["./notes:/www", "./page.txt:/lib/page.txt", "./page.txt:/srv/page.txt"]
    secrets: [{source: key, target: /etc/keys/web.key}]
    configs: [{source: settings, target: /etc/web.conf}]
    depends_on:
      migrate: {condition: service_completed_successfully}
  migrate:
    image: IMAGE
    command: ["sh", "-c", "test $$ENTERED$$0 = yes$$WANTED && echo ran | nc store 7001", "${PASSWORD}"]
    environment: {WANTED: "${PASSWORD}"}
    depends_on: [db]
  db:
    image: IMAGE
    init: true
    container_name: store
    command: ["sh", "-c", "nc -ll -p 7001 -e tee -a /data/log & exec nc -ll -p 7000 -e cat"]
    volumes: ["data:/data"]
volumes: {data: {}}
secrets: {key: {file: web.key}}
configs: {settings: {content: "password=${PASSWORD}"}}
"#;

struct Project {
    host: Host,
    dir: PathBuf,
    registry: String,
    image: String,
    _ports: Ports,
}

/// A process that is killed when the test ends.
struct Background(Child);

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn repeat_heavy_native_runs_a_compose_project_without_a_client_engine() {
    Box::pin(check("native")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn heavy_engine_runs_a_compose_project_without_a_client_engine() {
    Box::pin(check("engine")).await;
}

async fn check(runtime: &str) {
    let project = Project::new(runtime).await;
    let registry = project.start_registry().await;
    project.push("one").await;
    project.run(&["init"]);
    project.run(&["secret", "import", ".env"]);
    project.run(&["secret", "set", "key", "--file", "web.key"]);
    let plan = project.run(&["up", "--dry-run"]);
    assert!(
        plan.contains(&format!(
            "would pull {} for db from {}",
            project.image, project.registry
        )),
        "{plan}"
    );
    project.run(&["up"]);

    let script = "echo new >/www/new; cat /version /www/monday /lib/page.txt /lib/old /etc/keys/web.key /etc/web.conf; \
              echo; stat -c %U /srv /www/monday; echo ${PORT:-no port}; wget -qO- web:8000/new; echo alias | nc store 7000";
    assert_eq!(
        project.exec("web", script),
        "one\nseeded\nfirst\nkept\nprivate\npassword=Horse-Battery\napp\napp\nno port\nnew\nalias\n"
    );
    assert_eq!(project.exec("db", "cat /data/log"), "ran\n");
    project.check_proxy();

    // Neither a new image under the same tag nor a new seed reaches the application, even if its files change.
    project.push("two").await;
    project.write("notes/monday", "edited\n");
    let unchanged = project.run(&["up"]);
    assert!(unchanged.contains("nothing changed"), "{unchanged}");
    fs::remove_dir_all(project.dir.join("notes")).expect("remove the seed");
    project.write("page.txt", "second\n");
    project.run(&["up"]);
    let state = "cat /version /www/monday /www/new /srv/page.txt";
    assert_eq!(project.exec("web", state), "one\nseeded\nnew\nsecond\n");
    project.run(&["up", "--pull"]);
    assert_eq!(project.exec("web", state), "two\nseeded\nnew\nsecond\n");

    drop(registry);
    project.run(&["rollback"]);
    assert_eq!(project.exec("web", state), "one\nseeded\nnew\nsecond\n");
    assert_eq!(
        project.exec("db", "cat /data/log"),
        "ran\nran\n",
        "a rollback runs no migration"
    );
    project.check_guards();
}

impl Project {
    async fn new(runtime: &str) -> Self {
        let host = Host::start_with(builder_with_etcd(runtime).nodes(2)).await;
        let ports = Ports::reserve();
        let registry = format!("127.0.0.1:{}", ports.take());
        let project = Self {
            dir: host.sandbox.dir().join("shop"),
            image: format!("{registry}/app:latest"),
            registry,
            host,
            _ports: ports,
        };
        project.write("compose.yaml", &COMPOSE.replace("IMAGE", &project.image));
        for (name, text) in [
            (".env", "PASSWORD=Horse-Battery\n"),
            ("notes/monday", "seeded\n"),
            ("page.txt", "first\n"),
            ("web.key", "private\n"),
        ] {
            project.write(name, text);
        }
        project
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.dir.join(name);
        fs::create_dir_all(path.parent().expect("it is in the project")).expect("make a directory");
        fs::write(path, text).expect("write a file");
    }

    async fn start_registry(&self) -> Background {
        let dir = self.host.sandbox.dir();
        let settings = serde_json::json!({"version": "0.1", "http": {"addr": self.registry}, "storage": {"filesystem": {"rootdirectory": dir.join("registry")}}});
        let file = dir.join("registry.yml");
        fs::write(&file, settings.to_string()).expect("write a file");
        let mut command = Command::new("docker-registry");
        command
            .arg("serve")
            .arg(file)
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let registry = Background(command.spawn().expect("make deps installs it"));
        until("the registry listens", WAIT_MAX, || async {
            TcpStream::connect(&self.registry).is_ok()
        })
        .await;
        registry
    }

    /// Puts an image with this `/version` into the registry, and leaves no copy in the engine.
    async fn push(&self, version: &str) {
        let last = format!("RUN echo {version} >/version");
        let built = self.host.image(&[&IMAGE[..], &[&last]].concat()).await;
        let engine = self.host.sandbox.engine();
        engine.docker(&["tag", &built, &self.image]).await;
        engine.docker(&["push", &self.image]).await;
        engine.docker(&["rmi", &self.image, &built]).await;
    }

    fn command(&self, node: usize, words: &[&str]) -> Command {
        let mut command = hearth();
        command
            .env("HEARTH_API", self.host.sandbox.node(node).config_url(""))
            .env("PATH", "")
            .args(words)
            .current_dir(&self.dir)
            .stdin(Stdio::null());
        command
    }

    /// Returns whether the command succeeded, and all that it printed.
    fn try_run(&self, words: &[&str]) -> (bool, String) {
        let output = self.command(0, words).output().expect("run hearth");
        (
            output.status.success(),
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
        )
    }

    fn run(&self, words: &[&str]) -> String {
        let (is_ok, printed) = self.try_run(words);
        assert!(is_ok, "{words:?}: {printed}");
        printed
    }

    fn assert_fails(&self, words: &[&str], expected: &str) {
        let (is_ok, printed) = self.try_run(words);
        assert!(!is_ok && printed.contains(expected), "{words:?}: {printed}");
    }

    fn exec(&self, function: &str, script: &str) -> String {
        self.run(&["exec", function, "--", "sh", "-c", script])
    }

    /// Through the node of the database and through the other one, data flows both ways at once, and after a half-close.
    fn check_proxy(&self) {
        let sent: Vec<u8> = (0..=250).cycle().take(3 << 20).collect();
        for node in 0..2 {
            let mut command = self.command(node, &["proxy", "db", "7000", "--local-port", "0"]);
            let mut proxy = Background(command.stdout(Stdio::piped()).spawn().expect("run hearth"));
            let mut line = String::new();
            BufReader::new(proxy.0.stdout.as_mut().expect("it is piped"))
                .read_line(&mut line)
                .expect("read its output");
            let address = line.split(' ').nth(1).expect("it prints its address");
            for _ in 0..2 {
                let stream = TcpStream::connect(address).expect("the proxy listens");
                stream
                    .set_read_timeout(Some(WAIT_MAX))
                    .expect("set a timeout");
                let mut received = Vec::new();
                std::thread::scope(|scope| {
                    scope.spawn(|| {
                        (&stream)
                            .write_all(&sent)
                            .and_then(|()| stream.shutdown(Shutdown::Write))
                    });
                    (&stream)
                        .read_to_end(&mut received)
                        .expect("the connection ends cleanly");
                });
                assert!(received == sent, "{} bytes came back", received.len());
            }
        }
        self.assert_fails(
            &["proxy", "migrate", "7000", "--local-port", "0"],
            "function migrate has none",
        );
    }

    /// Another application in the same space takes neither a secret, nor a name, nor data unnoticed.
    fn check_guards(&self) {
        let other = |table: &str| {
            let root = "app = \"blog\"\nspace = \"shop\"\n[functions.blog]\nimage.from = \"blog\"\nworker = true";
            self.write("hearth.toml", &format!("{root}\n{table}"));
        };
        other("");
        self.assert_fails(
            &["secret", "import", ".env"],
            "is used by shop, and not by this directory's application",
        );
        other("ports = \"all\"\naliases = [\"Store\"]");
        self.assert_fails(&["up", "--dry-run"], "which is a name of function db");
        self.run(&["app", "delete", "shop"]);
        other("volumes.data = { path = \"/data\", sizeMb = 2048 }");
        let plan = self.run(&["up", "--dry-run"]);
        assert!(plan.contains("volume data already exists"), "{plan}");
    }
}
