//! The tutorial, with `hearth dev` on the suite's engine and one machine as production. Its public images are replaced by those of
//! `scripts/database-images.sh`. `scripts/test-tutorial.sh` follows the first steps without containers.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use cluster_tests::images::Image;
use cluster_tests::machines::{Machine, Site, WAIT_MAX};
use cluster_tests::node::hearth;
use cluster_tests::ports::Ports;
use cluster_tests::process::Process;
use cluster_tests::{Engine, eventually, program};
use nix::sys::signal::Signal;
use tokio::process::Command;

use super::{blocks, has_text};

const PAGE: &str = include_str!("../../../../docs/get-started/tutorial.md");

/// The page's base image. The stand-in for Python lacks the package `whitenoise`, so this adds a middleware that does nothing.
/// It also removes Django's links to Debian's JavaScript packages, on which `collectstatic` would fail.
const BASE_IMAGE: &str = r"FROM hearth-test-python:latest
WORKDIR /usr/lib/python3/dist-packages/whitenoise
RUN echo 'def WhiteNoiseMiddleware(get_response): return get_response' > middleware.py && find ../django -type l | xargs rm -f
";

/// Stands in for the reader, who types passwords and uses the real address and hash of the server. The test has already run
/// `cluster init`. `curl` stands in for the DNS record and the certificate of the domain.
const BEGIN: &str = r#"set -euo pipefail
exec 2>&1
# The suite's own virtual environment has Django.
python3() { :; }
source() { :; }
pip() { :; }
django-admin() { "$python" -m django "$@"; }
hearth() {
  case $1 in
    login) "$program" "$@" --password-file - <<< correct-horse; return ;;
    context) set -- "${@/sha256:*/sha256:$(openssl x509 -in "$authority" -outform der | sha256sum | cut -c -64)}" ;;
  esac
  "$program" "${@/203.0.113.10/$server}"
}
sudo() {
  [ "$2" = cluster ] || HEARTH_SETTINGS_FILE=$settings nsenter --net="$namespace" "$program" "${@:2}" --password-file - <<< correct-horse
}
curl() {
  set -- "${@/localhost:4000/localhost:$dev_port}"
  if [[ $* == *https://* ]]; then set -- "${@/mysite.example.com/$server:4000}" --header 'host: mysite.example.com'; fi
  command curl --silent --show-error --fail-with-body --cacert "$authority" "$@"
}
"#;

/// The reader's machine.
struct Reader {
    home: PathBuf,
    /// The port on which `hearth dev` serves the domains, instead of 4000.
    dev_port: u16,
    server: Machine,
    /// The path of the server's network namespace.
    namespace: String,
}

impl Reader {
    /// The current directory, which is the project once it exists.
    fn dir(&self) -> PathBuf {
        let project = self.home.join("mysite");
        if project.exists() {
            project
        } else {
            self.home.clone()
        }
    }

    /// Adds a code block to the file that its first line names.
    fn append(&self, text: &str) {
        let name = text.lines().next().and_then(|line| line.strip_prefix("# "));
        let path = self.dir().join(name.expect("the block names its file"));
        let file = File::options().create(true).append(true).open(path);
        let mut file = file.expect("open a file");
        file.write_all(text.as_bytes()).expect("write a file");
    }

    fn start_dev(&self, ports: &Ports, cluster: &str) -> Process {
        let mut command = hearth();
        command
            .current_dir(self.dir())
            .env("HOME", &self.home)
            .env_remove("XDG_CONFIG_HOME")
            .args(["dev", "--docker-host", Engine::suite().host()])
            .args(["--set", &format!("cluster.id={cluster}")])
            .args(["--set", "node.processors=64"])
            .args(["--events-listen", &format!("127.0.0.1:{}", self.dev_port)]);
        for flag in ["--functions-listen", "--config-listen", "--peer-listen"] {
            command.args([flag, &format!("127.0.0.1:{}", ports.take())]);
        }
        Process::spawn("hearth dev", command, &self.home.join("dev.log"))
    }

    /// Runs commands. Returns their output as an error if they fail or do not print the expected text.
    async fn run(&self, script: &str, expected: &str) -> Result<(), String> {
        let mut command = Command::new("bash");
        command
            .args(["-c", &format!("{BEGIN}{script}")])
            .current_dir(self.dir())
            .env_clear()
            .env("PATH", std::env::var_os("PATH").expect("there is a PATH"))
            .env("HOME", &self.home)
            .env("DOCKER_HOST", Engine::suite().host())
            .env("program", hearth().get_program())
            .env("python", program::library("venv/bin/python"))
            .env("dev_port", self.dev_port.to_string())
            .env("server", self.server.address().ip().to_string())
            .env("namespace", &self.namespace)
            .env("settings", self.server.file("node.toml"))
            .env("authority", self.server.file("ca.pem"));
        let output = program::output(script, command, WAIT_MAX).await;
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        let is_expected = output.status.success() && has_text(&printed, expected);
        is_expected.ok_or(printed)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn long_commands_take_django_from_development_to_a_rollback() {
    let site = Site::namespaces(1);
    let [server] = site.machines();
    Box::pin(server.init(&[])).await;
    server.start().await;
    Box::pin(prepare_images(site.dir())).await;
    let ports = Ports::reserve();
    let cluster = format!("t{}-{}", std::process::id(), ports.number());
    let reader = Reader {
        home: site.dir().to_owned(),
        dev_port: ports.take(),
        server,
        namespace: format!("/run/netns/{}", site.network().place(0).namespace),
    };

    let blocks = blocks(PAGE);
    let mut dev: Option<Process> = None;
    for (index, block) in blocks.iter().enumerate() {
        let next = blocks.get(index + 1).filter(|next| next.language == "text");
        let expected = next.map_or("", |next| next.text.as_str());
        let script = block.text.as_str();
        match block.language.as_str() {
            "text" => {}
            "sh" if script == "hearth dev\n" => {
                let process = dev.insert(reader.start_dev(&ports, &cluster));
                let expected = expected.replace("4000", &reader.dev_port.to_string());
                wait_for_log(process, &expected).await;
            }
            // These wait for a deploy of `hearth dev`, or for a job.
            "sh" if !expected.is_empty() && !expected.starts_with("release") => {
                eventually(script, WAIT_MAX, || reader.run(script, expected)).await;
            }
            "sh" => {
                // From here on, `hearth dev` would only repeat the builds for production.
                if script.starts_with("sudo") {
                    let process = dev.as_ref().expect("the page starts hearth dev");
                    process.signal(Signal::SIGTERM);
                }
                if let Err(printed) = reader.run(script, expected).await {
                    panic!("{script}expected {expected}\nin {printed}");
                }
                // The server runs the steps, and would otherwise ask Docker Hub for their base image.
                if script.contains("hearth login") {
                    let import = "docker save python:3.14-slim | hearth image import -";
                    reader.run(import, "").await.expect("import the base image");
                }
            }
            _ => reader.append(script),
        }
    }
    let process = dev.expect("the page starts hearth dev");
    let status = process.exited(WAIT_MAX).await;
    Engine::suite().remove_all(&cluster);
    assert!(status.success(), "{}", process.log());
}

async fn wait_for_log(process: &Process, expected: &str) {
    eventually(expected, WAIT_MAX, || async {
        let log = process.log();
        let is_logged = expected.lines().all(|line| log.contains(line));
        is_logged.ok_or(log)
    })
    .await;
}

/// Gives the engine the two public images that the page names.
async fn prepare_images(dir: &Path) {
    let engine = Engine::suite();
    Image::Python.load(&engine).await;
    Image::Postgres.load(&engine).await;
    let postgres = Image::Postgres.name();
    engine.docker(&["tag", &postgres, "postgres:17"]).await;
    let context = dir.join("base");
    fs::create_dir(&context).expect("make a directory");
    fs::write(context.join("Dockerfile"), BASE_IMAGE).expect("write a file");
    let context = context.to_str().expect("temporary directories are UTF-8");
    engine
        .docker(&["build", "--tag", "python:3.14-slim", context])
        .await;
}
