//! `hearth up` replaces a function in service only with a version that has answered.

use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Output;
use std::time::Duration;

use cluster_tests::load::assert_all_ok;
use cluster_tests::node::hearth;
use cluster_tests::{Engine, Load, Node, Sandbox, Targets, eventually, program};
use serde_json::{Value, json};
use tokio::process::Command;

/// How long a command may take on a busy machine.
const WAIT_MAX: Duration = Duration::from_secs(100);

/// How long a number of calls may take on a busy machine.
const CALLS_MAX: Duration = Duration::from_secs(20);

/// The directory of the function `greet`, and a node to which it is deployed.
struct Project {
    dir: PathBuf,
    node: Node,
}

impl Project {
    async fn new(sandbox: &Sandbox) -> Self {
        let project = Self {
            dir: sandbox.dir().join("greet"),
            node: sandbox.node(0),
        };
        let made = project
            .hearth(sandbox, &["new", "--lang", "python", "greet"])
            .await;
        assert!(made.status.success(), "{}", printed(&made));
        project
    }

    fn command(&self, sandbox: &Sandbox, words: &[&str]) -> Command {
        let mut command = Command::from(hearth());
        command
            .args(words)
            .current_dir(sandbox.dir())
            .env("HEARTH_API", self.node.config_url(""))
            .env("HEARTH_FUNCTIONS_API", self.node.functions_url(""))
            // The developer who runs the tests may be logged in.
            .env("HEARTH_CREDENTIALS_FILE", sandbox.dir().join("no-login"));
        command
    }

    async fn hearth(&self, sandbox: &Sandbox, words: &[&str]) -> Output {
        let command = self.command(sandbox, words);
        program::output(&format!("hearth {words:?}"), command, WAIT_MAX).await
    }

    /// Runs `hearth up --process` with the payload 7.
    async fn up(&self, sandbox: &Sandbox) -> Output {
        let words = ["up", "--process", "--payload", "7", "greet"];
        self.hearth(sandbox, &words).await
    }

    fn read(&self, file: &str) -> String {
        std::fs::read_to_string(self.dir.join(file)).expect("read a file")
    }

    fn write(&self, file: &str, text: &str) {
        std::fs::write(self.dir.join(file), text).expect("write a file");
    }
}

fn printed(output: &Output) -> String {
    let both = [output.stdout.as_slice(), &output.stderr].concat();
    String::from_utf8_lossy(&both).into_owned()
}

fn result(output: &Output) -> Value {
    assert!(output.status.success(), "{}", printed(output));
    serde_json::from_slice(&output.stdout).expect("the function answers with JSON")
}

/// Replaces a text that the file must have.
fn edited(text: &str, from: &str, to: &str) -> String {
    assert!(text.contains(from), "{text}");
    text.replace(from, to)
}

#[tokio::test(flavor = "multi_thread")]
async fn broken_version_does_not_replace_running_function() {
    let sandbox = Sandbox::builder().nodes(1).embedded().start().await;
    let project = Project::new(&sandbox).await;
    assert_eq!(result(&project.up(&sandbox).await), json!({"hello": 7}));
    let code = edited(&project.read("main.py"), "hello", "welcome");
    project.write("main.py", &code);
    assert_eq!(result(&project.up(&sandbox).await), json!({"welcome": 7}));

    let in_service = sandbox.stored("greet").await;
    let manifest = project.read("hearth.toml");
    let short = edited(&manifest, "timeoutMs = 30000", "timeoutMs = 2000");
    let raises = edited(&code, "return {", "return 1 // 0 or {");
    let sleeps = "return print('asleep') or __import__('time').sleep(60) or {";
    let sleeps = edited(&code, "return {", sleeps);
    let cases = [
        (
            &manifest,
            format!("import no_such_module\n{code}"),
            "No module named 'no_such_module'",
        ),
        (&manifest, raises, "ZeroDivisionError"),
        (&short, sleeps, "asleep"),
    ];
    // One client at a time needs one instance, which was started before the files changed.
    let load = Load::start(Targets::Each(sandbox.nodes()), 1, "greet", |_| json!(1)).paced();
    load.more_successes(5, CALLS_MAX).await;
    for (manifest, code, expected) in cases {
        project.write("hearth.toml", manifest);
        project.write("main.py", &code);
        let up = project.up(&sandbox).await;
        let printed = printed(&up);
        assert_eq!(up.status.code(), Some(1), "{printed}");
        assert!(up.stdout.is_empty(), "{printed}");
        let failed = "the previous version stays in service";
        for expected in [expected, failed] {
            assert!(printed.contains(expected), "{expected}: {printed}");
        }
        assert_eq!(sandbox.stored("greet").await, in_service);
        load.more_successes(5, CALLS_MAX).await;
    }
    let calls = load.stop().await;
    assert_all_ok(&calls);
    for call in &calls {
        let answer = call.outcome.as_ref().expect("all calls succeeded");
        assert_eq!(answer.result(), json!({"welcome": 1}), "{call:?}");
    }

    project.write("hearth.toml", &manifest);
    project.write("main.py", &edited(&code, "welcome", "goodbye"));
    assert_eq!(result(&project.up(&sandbox).await), json!({"goodbye": 7}));
    let answer = project.node.invoke("greet", json!(1)).await;
    assert_eq!(answer.result(), json!({"goodbye": 1}));
}

#[tokio::test(flavor = "multi_thread")]
async fn functions_share_a_built_image_beside_a_ready_one() {
    let engine = Engine::suite();
    let builder = Sandbox::builder().nodes(1).embedded();
    let sandbox = builder.engine(engine.clone()).start().await;
    // Other tests import the image again, which gives it a new ID.
    let shell = "hearth-test-inputs:base";
    let imported = engine.shell_image(sandbox.dir()).await;
    engine.docker(&["tag", imported, shell]).await;
    let project = Project {
        dir: sandbox.dir().join("inputs"),
        node: sandbox.node(0),
    };
    std::fs::create_dir(&project.dir).expect("make a directory");
    let dockerfile = format!(
        "FROM {shell} AS wanted\nARG COLOUR\nENV COLOUR=$COLOUR\nFROM wanted\nENV COLOUR=last\n"
    );
    project.write("Dockerfile", &dockerfile);
    let inputs = "image = { target = 'wanted', args = { COLOUR = 'green' } }";
    let manifest = format!(
        "app = 'inputs'\n\
         [functions.first]\ntrial = false\ncommand = ['/busybox', 'false']\n{inputs}\n\
         [functions.second]\ntrial = false\ncommand = ['/busybox', 'true']\n{inputs}\n\
         [functions.ready]\ntrial = false\ncommand = ['/busybox', 'true']\nimage.from = '{shell}'\n"
    );
    project.write("hearth.toml", &manifest);
    let up = async || {
        let mut command = project.command(&sandbox, &["up", "inputs"]);
        command.env("DOCKER_HOST", engine.host());
        let output = program::output("hearth up", command, WAIT_MAX).await;
        assert!(output.status.success(), "{}", printed(&output));
        printed(&output)
    };

    let said = up().await;
    assert_eq!(said.matches("built hearth/inputs-").count(), 2, "{said}");
    let first = sandbox.stored("first").await;
    let second = sandbox.stored("second").await;
    assert_eq!(first["provider"]["image"], second["provider"]["image"]);
    let image = first["provider"]["image"]
        .as_str()
        .expect("it has an image");
    let inspect = ["image", "inspect", "--format", "{{.Config.Env}}", image];
    let variables = engine.docker(&inspect).await;
    assert!(variables.contains("COLOUR=green"), "{variables}");
    let said = up().await;
    assert!(said.contains("nothing changed for inputs"), "{said}");
}

const SCHEDULED_COMMAND: &str = r#"app = "APP"
secrets.pw.generate = true

[functions.job]
contract = "stdio"
image.from = "IMAGE"
files."/opt/job" = "job"
files."/etc/job.conf" = "job.conf"
entrypoint = ["/busybox", "sh"]
command = ["run.sh", { template = "--password=${pw}" }]
workdir = "/opt/job"
sandbox.user = "1000"
env.URL = { template = "db://$$:${pw|url}@db" }
secrets = [{ name = "pw", env = "PW" }]
schedules = [{ every = "1s" }]
"#;

const SCHEDULED_SCRIPT: &str = r#"[ "$1 $URL" = "--password=$PW db://\$:$PW@db" ] &&
    echo "$(/busybox cat /etc/job.conf) ${#PW} $(/busybox id -u)"
exit 3
"#;

#[tokio::test(flavor = "multi_thread")]
async fn repeat_scheduled_command_gets_files_and_secrets_in_the_engine() {
    Box::pin(check_scheduled_command("engine")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn scheduled_command_gets_files_and_secrets_in_the_native_runtime() {
    Box::pin(check_scheduled_command("native")).await;
}

async fn check_scheduled_command(runtime: &str) {
    let builder = Sandbox::builder().nodes(1).embedded().containers();
    let builder = builder.env("HEARTH_CONTAINERS__RUNTIME", runtime);
    let sandbox = builder.start().await;
    let engine = sandbox.engine();
    let shell = format!("hearth-test-files:{runtime}");
    let imported = engine.shell_image(sandbox.dir()).await;
    engine.docker(&["tag", imported, &shell]).await;
    let project = Project {
        dir: sandbox.dir().join("cron"),
        node: sandbox.node(0),
    };
    std::fs::create_dir_all(project.dir.join("job")).expect("make a directory");
    let manifest = SCHEDULED_COMMAND.replace("APP", runtime);
    project.write("hearth.toml", &manifest.replace("IMAGE", &shell));
    project.write("job/run.sh", SCHEDULED_SCRIPT);
    project.write("job.conf", "first");
    let private = std::fs::Permissions::from_mode(0o600);
    std::fs::set_permissions(project.dir.join("job.conf"), private).expect("change a mode");
    let up = async || {
        let mut command = project.command(&sandbox, &["up", "cron"]);
        command.env("DOCKER_HOST", engine.host());
        let output = program::output("hearth up", command, WAIT_MAX).await;
        assert!(output.status.success(), "{}", printed(&output));
        printed(&output)
    };
    let wait_for = async |words: &[&str], text: &str| {
        eventually(text, WAIT_MAX, async || {
            let said = printed(&project.hearth(&sandbox, words).await);
            if said.contains(text) {
                Ok(())
            } else {
                Err(said)
            }
        })
        .await;
    };

    let said = up().await;
    assert!(said.contains("create secret pw"), "{said}");
    assert!(said.contains("the defaults of cron"), "{said}");
    wait_for(&["logs", "job"], "first 32 1000").await;
    wait_for(&["doctor"], "the last run of schedule job-").await;
    let said = up().await;
    assert!(said.contains("nothing changed"), "{said}");
    project.write("job.conf", "second");
    up().await;
    wait_for(&["logs", "job"], "second 32 1000").await;
}
