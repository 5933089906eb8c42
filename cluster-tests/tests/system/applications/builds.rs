//! Build steps from `hearth up` to the native runtime, with no engine on the user's machine.

use std::time::Duration;

use cluster_tests::load::{assert_all_ok, failures};
use cluster_tests::node::hearth;
use cluster_tests::{Call, Load, Node, NodeOptions, Record, Sandbox, Targets, native, until};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use reqwest::Method;
use serde_json::json;
use tokio::process::Command;

use super::{WAIT_MAX, log_in, operator};
use crate::new::user::{User, printed};
use crate::runtimes::support::{Host, builder_with_etcd};

/// Writes a new value each time that it runs.
const INSTALL: &str = "cat /proc/sys/kernel/random/uuid > run; echo installed $(cat deps.txt)";

/// Writes a project whose function prints its code and the value that [`INSTALL`] wrote.
fn write_project(user: &User, base: &str, step: &str) {
    let manifest = format!(
        r#"app = "shop"

[functions.show]
image.from = "{base}"
image.steps = [{{ copy = ["deps.txt"], run = "{step}" }}]
workdir = "/app"
files."/app/src" = "src"
contract = "stdio"
command = ["sh", "-c", "cat src/code.txt run"]
"#
    );
    user.create("shop/hearth.toml", &manifest);
    user.create("shop/deps.txt", "flask");
    user.create("shop/src/code.txt", "one ");
}

async fn show(user: &User) -> String {
    user.stdout("", "invoke show").await
}

fn is_building(node: &Node) -> bool {
    let containers = native::containers(&node.data_dir());
    containers.iter().any(|id| id.starts_with("build-"))
}

/// Runs `hearth up`, and presses Ctrl-C once its step runs on `builder`.
async fn interrupt_deploy(user: &User, builder: &Node) {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", r#"echo $$ > ../pid; exec "$0" up"#]);
    command.arg(hearth().get_program());
    let interrupt = async {
        until("the step runs", WAIT_MAX, || async { is_building(builder) }).await;
        let pid = std::fs::read_to_string(user.dir.join("pid")).expect("the shell wrote it");
        let pid = Pid::from_raw(pid.trim().parse().expect("it is a number"));
        kill(pid, Signal::SIGINT).expect("hearth is running");
    };
    let (output, ()) = tokio::join!(user.run("shop", command), interrupt);
    assert!(!output.status.success(), "{}", printed(&output));
    until("the step is removed", WAIT_MAX, || async {
        !is_building(builder)
    })
    .await;
}

/// Logs Ada in again, because a login is valid only for its node's addresses.
async fn switch_node(ada: User, node: &Node) -> User {
    let ada = ada
        .with("HEARTH_API", &node.config_url(""))
        .with("HEARTH_FUNCTIONS_API", &node.functions_url(""));
    ada.stdout("", "login ada@example.com --password-file password")
        .await;
    ada
}

async fn log_in_members(sandbox: &Sandbox) -> [User; 2] {
    let ada = log_in(sandbox, &sandbox.node(0), "ada", "member").await;
    let bob = log_in(sandbox, &sandbox.node(1), "bob", "member").await;
    let admin = operator(sandbox, &sandbox.node(0));
    for line in [
        "admin join ada@example.com --space team",
        "admin join bob@example.com --space team --viewer",
        "admin join bob@example.com --space other",
    ] {
        admin.stdout("", line).await;
    }
    [(ada, "team"), (bob, "other")]
        .map(|(user, space)| user.with("HEARTH_SPACE", space).with("PATH", "/missing"))
}

#[tokio::test(flavor = "multi_thread")]
async fn member_builds_through_a_node_that_uses_an_engine() {
    let engine = NodeOptions {
        env: vec![("HEARTH_CONTAINERS__RUNTIME".into(), "engine".into())],
        ..NodeOptions::default()
    };
    let builder = builder_with_etcd("native").node(engine).nodes(1);
    let host = Host::start_with(builder.auth_required()).await;
    let sandbox = &host.sandbox;
    let builder = sandbox.node(1);
    let base = host.image(&[]).await;
    let [ada, bob] = Box::pin(log_in_members(sandbox)).await;

    write_project(&ada, &base, INSTALL);
    let output = ada.hearth("shop", "up").await;
    let text = printed(&output);
    assert!(
        output.status.success() && text.contains("installed flask"),
        "{text}"
    );
    let first = show(&ada).await;
    assert!(first.contains("one "), "{first}");

    // A change of code runs no step.
    let ada = switch_node(ada, &builder).await;
    ada.edit("shop/src/code.txt", "one", "two");
    ada.stdout("shop", "up").await;
    let second = show(&ada).await;
    assert_eq!(second, first.replace("one ", "two "));

    // The live image cannot provide an earlier result, so that comes from the cache.
    ada.edit("shop/deps.txt", "flask", "django");
    ada.stdout("shop", "up").await;
    let third = show(&ada).await;
    assert_ne!(third, second);
    ada.edit("shop/deps.txt", "django", "flask");
    ada.stdout("shop", "up").await;
    assert_eq!(show(&ada).await, second);

    bob.stdout("shop", "up").await;
    assert_ne!(show(&bob).await, second, "another space has its own cache");
    let viewer = bob.hearth("shop", "up --space team --no-cache").await;
    assert_eq!(viewer.status.code(), Some(77), "{}", printed(&viewer));
    let url = builder.config_url("/v1/spaces/team/images/build");
    let anonymous = builder.client().request(Method::POST, url).send().await;
    assert_eq!(anonymous.expect("the node responds").status(), 401);

    let ada = switch_node(ada, &host.node).await;
    ada.edit("shop/hearth.toml", "cat /proc", "sleep 600; cat /proc");
    Box::pin(interrupt_deploy(&ada, &builder)).await;
    assert_eq!(show(&ada).await, second);

    ada.stdout("shop", "rollback").await;
    assert_eq!(show(&ada).await, third);
    for (node, expected) in sandbox.nodes().iter().zip([1.0, 2.0]) {
        let built = node.metric("hearth_build_steps_total", "built").await;
        assert_eq!(built, expected, "{}", node.name());
    }
}

fn describe_latency(calls: &[Call]) -> String {
    let mut times: Vec<Duration> = calls.iter().map(|call| call.ended - call.begun).collect();
    times.sort();
    let at = |percent: usize| times[(times.len() - 1) * percent / 100];
    let began = calls
        .iter()
        .map(|call| call.begun)
        .min()
        .expect("there are calls");
    format!(
        "{} calls in {:.1?}, {} failed; p50 {:.1?}, p99 {:.1?}, max {:.1?}",
        calls.len(),
        began.elapsed(),
        failures(calls).len(),
        at(50),
        at(99),
        at(100),
    )
}

/// Prints the latency of the calls in each phase.
#[tokio::test(flavor = "multi_thread")]
async fn long_build_that_exhausts_its_resources_fails_no_call() {
    let builder = Sandbox::builder()
        .containers()
        .embedded()
        .nodes(1)
        .detect_processors()
        .env("HEARTH_CONTAINERS__RUNTIME", "native")
        // The default on a machine with 4 GiB.
        .env("HEARTH_EXECUTOR__MEMORY_MAX", "3GiB")
        .env("HEARTH_BUILDS__DISK", "2GiB");
    let host = Host::start_with(builder).await;
    let base = host.image(&[]).await;
    let user = User::new(&host.sandbox, &host.node).with("PATH", "/missing");
    let site = Record::container("site", "hello").concurrency(16);
    host.sandbox.register_warm(&site, json!({})).await;
    let load = Load::start(Targets::Each(vec![host.node.clone()]), 4, "site", |_| {
        json!({})
    });
    let check = |phase: &str| {
        let calls = load.take();
        assert_all_ok(&calls);
        println!("{phase}: {}", describe_latency(&calls));
    };
    load.more(2_000, WAIT_MAX).await;
    check("without a build");

    let spin = "for i in $(seq 16); do while :; do :; done & done; sleep 10; exit 9";
    for (phase, step, expected) in [
        ("CPUs", spin, "code 9"),
        ("memory", "tail /dev/zero", "memory limit of 2048 MiB"),
        (
            "disk",
            "dd if=/dev/zero of=big bs=1M",
            "disk limit of 2048 MiB",
        ),
    ] {
        write_project(&user, &base, step);
        let text = printed(&user.hearth("shop", "up").await);
        assert!(text.contains(expected), "{phase}: {text}");
        check(phase);
    }
    until("the steps are removed", WAIT_MAX, || async {
        !is_building(&host.node)
    })
    .await;
    load.more(2_000, WAIT_MAX).await;
    check("afterwards");
    load.stop().await;
}
