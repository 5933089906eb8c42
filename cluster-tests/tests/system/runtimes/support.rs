//! A node with one runtime, and an image with a shell.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::Command;
use std::time::Duration;

use cluster_tests::api::Answer;
use cluster_tests::{Builder, Node, NodeOptions, Sandbox, eventually};
use reqwest::Method;
use serde_json::{Value, json};

pub(crate) const WAIT_MAX: Duration = Duration::from_mins(1);

pub(crate) struct Host {
    pub(crate) sandbox: Sandbox,
    pub(crate) node: Node,
}

pub(crate) fn builder(runtime: &str) -> Builder {
    builder_with_etcd(runtime)
        .embedded()
        .env("HEARTH_EXECUTOR__SWEEP_INTERVAL", "50ms")
}

/// Keeps the default sweep interval. Several unoptimised nodes that sweep every 50 ms leave little CPU time for containers.
pub(crate) fn builder_with_etcd(runtime: &str) -> Builder {
    Sandbox::builder()
        .containers()
        .env("HEARTH_CONTAINERS__RUNTIME", runtime)
        .env("HEARTH_CONTAINERS__SPARE_SANDBOXES", "1")
        .env("HEARTH_DOCKER__PIDS_MAX", "40")
        .env("HEARTH_EXECUTOR__FREEZE_AFTER", "50ms")
}

impl Host {
    pub(crate) async fn start(runtime: &str) -> Self {
        let options = NodeOptions {
            // The umask of hearth.service, which must change nothing in a container.
            wrapper: ["sh", "-c", r#"umask 077; exec "$0" "$@""#]
                .map(String::from)
                .into(),
            ..NodeOptions::default()
        };
        Self::start_with(builder(runtime).node(options)).await
    }

    pub(crate) async fn start_with(builder: Builder) -> Self {
        let sandbox = builder.start().await;
        Self {
            node: sandbox.node(0),
            sandbox,
        }
    }

    /// Builds an image with busybox and the user `app`, changed by these instructions of a Dockerfile.
    pub(crate) async fn image(&self, instructions: &[&str]) -> String {
        self.image_with(instructions, |_| {}).await
    }

    /// The same; `change` gets the path of the archive of its files.
    pub(crate) async fn image_with(&self, instructions: &[&str], change: fn(&str)) -> String {
        let root = tempfile::tempdir_in(self.sandbox.dir()).expect("make a directory");
        fill_root(root.path()).expect("write the files of the image");
        let archive = format!("{}.tar", root.path().display());
        command(
            "tar",
            &["-cf", &archive, "-C", &root.path().to_string_lossy(), "."],
        );
        change(&archive);
        let tag = root.path().file_name().expect("it has a name").display();
        let engine = self.sandbox.engine();
        let name = format!("conformance:t{tag}");
        engine.docker(&["import", &archive, &name]).await;
        if !instructions.is_empty() {
            let dockerfile = format!("FROM {name}\n{}", instructions.join("\n"));
            let context = root.path().join("tmp");
            fs::write(context.join("Dockerfile"), dockerfile).expect("write a file");
            engine
                .docker(&["build", "--tag", &name, &context.to_string_lossy()])
                .await;
        }
        name
    }

    /// Registers a container function with these fields.
    pub(crate) async fn register(&self, id: &str, mut record: Value) {
        record["functionId"] = id.into();
        record["type"] = "container".into();
        let path = "/v1/spaces/default/functions";
        let answer = self.node.config(Method::POST, path, Some(&record)).await;
        assert_eq!(answer.status, 201, "{answer:?}");
        self.sandbox.wait_known(id).await;
    }

    pub(crate) async fn call(&self, id: &str, record: Value) -> Answer {
        self.register(id, record).await;
        self.node.invoke(id, json!({})).await
    }

    /// Runs shell commands in one container, and compares the output of each. `...` stands for any beginning.
    pub(crate) async fn check(&self, id: &str, mut record: Value, cases: &[(&str, &str)]) {
        let script = cases
            .iter()
            .map(|(command, _)| format!("( {command} ) 2>&1; echo ---\n"));
        record["provider"]["contract"] = "stdio".into();
        record["provider"]["command"] = json!(["sh", "-c", script.collect::<String>()]);
        let answer = self.call(id, record).await;
        assert!(answer.is_ok(), "{answer:?}");
        let result = answer.result();
        let outputs: Vec<_> = result
            .as_str()
            .expect("it is text")
            .split_terminator("---\n")
            .map(str::trim)
            .collect();
        assert_eq!(outputs.len(), cases.len(), "{outputs:#?}");
        let is_expected = |expected: &str, output: &str| match expected.strip_prefix("...") {
            Some(end) => output.ends_with(end),
            None => output == expected,
        };
        let wrong = cases
            .iter()
            .zip(outputs)
            .filter(|((_, expected), output)| !is_expected(expected, output));
        let wrong: Vec<_> = wrong.collect();
        assert!(wrong.is_empty(), "command, expected, found: {wrong:#?}");
    }

    /// Waits until a page about a function, such as `logs`, contains a text, and returns the page.
    pub(crate) async fn wait_for(&self, id: &str, page: &str, text: &str) -> String {
        let path = format!("/v1/spaces/default/functions/{id}/{page}");
        eventually(&format!("{path} has {text}"), WAIT_MAX, || async {
            let body = self.node.config(Method::GET, &path, None).await.body;
            if body.contains(text) {
                Ok(body)
            } else {
                Err(body)
            }
        })
        .await
    }
}

pub(crate) fn assert_fails_with(answer: &Answer, text: &str) {
    assert!(
        !answer.is_ok() && answer.body.contains(text),
        "{text}: {answer:?}"
    );
}

pub(crate) fn command(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program)
        .args(arguments)
        .output()
        .expect("make deps installs it");
    assert!(
        output.status.success(),
        "{program} {arguments:?}: {output:?}"
    );
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn fill_root(root: &std::path::Path) -> std::io::Result<()> {
    for (dir, mode) in [("", 0o755), ("bin", 0o755), ("etc", 0o755), ("tmp", 0o1777)] {
        fs::create_dir_all(root.join(dir))?;
        fs::set_permissions(root.join(dir), Permissions::from_mode(mode))?;
    }
    fs::copy(command("which", &["busybox"]).trim(), root.join("busybox"))?;
    for applet in command("busybox", &["--list"]).lines() {
        symlink("/busybox", root.join("bin").join(applet))?;
    }
    // As in images that were made on a machine with systemd.
    symlink("/run/missing/resolv.conf", root.join("etc/resolv.conf"))?;
    for (path, text) in [
        (
            "etc/passwd",
            "root:x:0:0::/root:/bin/sh\napp:x:1000:100::/home/app:/bin/sh\n",
        ),
        ("etc/group", "root:x:0:\nusers:x:100:\naudio:x:29:app\n"),
        ("bin/no-shebang", "echo script $@\n"),
    ] {
        fs::write(root.join(path), text)?;
        fs::set_permissions(root.join(path), Permissions::from_mode(0o755))?;
    }
    Ok(())
}
