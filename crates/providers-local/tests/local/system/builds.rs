//! Build steps in the native runtime: what they may do, and their limits.

mod capture;
mod fixture;

use std::assert_matches;
use std::path::Path;
use std::time::Duration;

use bytesize::ByteSize;
use container::{Limits, Program, Runtime};
use providers::{BuildLimit, Error, Launch, StepOutcome};
use providers_local::native::INIT_COMMAND;
use tokio::sync::mpsc;

use self::fixture::{Builder, INIT};
use crate::program::eventually;

#[tokio::test(flavor = "multi_thread")]
async fn step_gets_only_its_own_variables_and_confined_rights() {
    let mut builder = Builder::start().await;
    let script = "env | cut -d = -f 1 | sort | xargs; id -u; pwd
        awk '{ print $2 }' /proc/self/uid_map; ip route | grep -c default; grep -c internal /etc/hosts || true";
    let mut step = builder.step(script).await;
    step.env = vec!["OWN=1".into()];
    step.user = Some("app".into());
    step.working_dir = Some("/new/dir".into());
    assert_eq!(
        builder.add(step).await,
        "HOME HOSTNAME IMAGE OWN PATH PWD SHLVL\n1000\n/new/dir\n1900000000\n1\n0\n"
    );
    assert!(builder.names().contains(&"new/dir".to_owned()));

    let script = "awk '/CapEff/ { print $2 }' /proc/self/status; cat /proc/self/oom_score_adj
        cut -d ' ' -f 19 /proc/self/stat";
    assert_eq!(builder.read(script).await, "00000000800405fb\n1000\n19\n");
    builder.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn secrets_reach_neither_the_output_nor_the_layer() {
    let mut builder = Builder::start().await;
    let script = r#"[ "$(cat /run/secrets/npm)" = s3cret ]; cat /run/secrets/npm; cat /run/secrets/npm >&2
        mv /run /moved"#;
    let mut step = builder.step(script).await;
    step.secrets = vec![("npm".into(), b"s3cret\n".to_vec().into())];
    assert_eq!(builder.add(step).await, "***\n***\n");
    assert!(!String::from_utf8_lossy(&builder.layers[1]).contains("s3cret"));
    builder.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failures_have_an_exit_code_and_name_the_limit() {
    use BuildLimit::{Disk, Memory, Threads, Time};
    let builder = Builder::start().await;
    let many_files = "for name in $(seq 1000); do : >$name; done";
    for (script, expected_limit, text) in [
        ("exit 3", None, ""),
        ("tail /dev/zero", Some(Memory), "memory limit of 32 MiB"),
        (
            "for _ in $(seq 40); do sleep 60 & done",
            Some(Threads),
            "limit of 16 processes",
        ),
        (
            "head -c 8000000 /dev/urandom >big; sleep 60",
            Some(Disk),
            "disk limit of 2 MiB",
        ),
        (
            "truncate -s 1000G sparse",
            Some(Disk),
            "disk limit of 2 MiB",
        ),
        (many_files, Some(Disk), "disk limit of 2 MiB"),
        ("sleep 60", Some(Time), "time limit of 200ms"),
    ] {
        let mut step = builder.step(script).await;
        step.limits.memory_mb = 32;
        step.limits.threads = 16;
        step.limits.disk_mb = 2;
        if expected_limit == Some(Time) {
            step.limits.timeout = Duration::from_millis(200);
        }
        let (outcome, output) = builder.run(step).await;
        let StepOutcome::Failed {
            code,
            limit,
            reason,
        } = outcome
        else {
            panic!("{script} succeeded: {output}");
        };
        assert_eq!(limit, expected_limit, "{script}: {code} {output}");
        assert!(limit.is_some() || code == 3, "{code}");
        assert!(reason.unwrap_or_default().contains(text), "{script}");
    }

    let mut step = builder.step("").await;
    step.command = vec!["pip".into()];
    assert_matches!(
        builder.run(step).await.0,
        StepOutcome::Failed { code: 127, reason: Some(reason), .. } if reason.contains("\"pip\" was not found")
    );
    let mut step = builder.step("true").await;
    step.user = Some("ghost".into());
    assert_matches!(
        builder.run(step).await.0,
        StepOutcome::Failed { code: 126, reason: Some(reason), .. } if reason.contains("ghost")
    );
    builder.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn layer_is_not_written_into_the_disk_reserve() {
    let reserve = Some(ByteSize::pib(1));
    let builder = Builder::start_with(|setup| setup.containers.disk_reserve = reserve).await;
    let step = builder.step("echo a >a").await;
    let output = mpsc::channel(1).0;
    assert_matches!(
        builder.native.build_step(step, output).await,
        Err(Error::NodeFault { why }) if why.contains("containers.disk_reserve")
    );
    builder.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn background_processes_end_with_the_command() {
    let mut builder = Builder::start().await;
    let script = "setsid sh -c 'while :; do echo a >>log; done' & until [ -s log ]; do :; done";
    builder.add_script(script).await;
    assert_eq!(builder.read("sort -u log").await, "a\n");
    builder.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dropped_step_leaves_nothing() {
    let builder = Builder::start().await;
    let step = builder.step("echo started; sleep 600").await;
    let (sender, mut output) = mpsc::channel(1);
    tokio::select! {
        outcome = builder.native.build_step(step.clone(), sender) => panic!("{outcome:?}"),
        first = output.recv() => assert_eq!(first.unwrap(), "started\n"),
    }
    for milliseconds in [0, 5, 20, 80] {
        let running = builder.native.build_step(step.clone(), mpsc::channel(1).0);
        let limit = Duration::from_millis(milliseconds);
        assert!(tokio::time::timeout(limit, running).await.is_err());
    }
    builder.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn step_exits_with_its_node_and_the_next_run_removes_it() {
    let builder = Builder::start().await;
    let layer = tempfile::tempdir().unwrap();
    let mut base = tar::Archive::new(&builder.layers[0][..]);
    base.unpack(layer.path()).unwrap();
    let dir = builder.setup.data_dir.join("containers");
    let runtime = Runtime::open(&dir, Path::new(INIT), INIT_COMMAND).unwrap();
    let mut sandbox = runtime.prepare_build(None).unwrap();
    sandbox.mount(&[layer.path().into()], &[], false).unwrap();
    let program = Program {
        args: vec!["sleep".into(), "600".into()],
        exits_with_node: true,
        ..Program::default()
    };
    let limits = Limits {
        memory_bytes: 64 << 20,
        cpus: 1.0,
        pids_max: 16,
    };
    let started = sandbox.start(program, limits).unwrap();
    let container = started.container;
    assert!(!container.has_exited());

    // A killed node closes its descriptors, and runs no destructors.
    drop(started.stdin);
    eventually("the step has exited", || async {
        container.has_exited().then_some(())
    })
    .await;
    let cgroup_file = container.cgroup().memory_peak_file();
    let cgroup = cgroup_file.parent().unwrap();
    assert!(cgroup.parent().unwrap().ends_with("hearth-builds") && cgroup.exists());
    assert!(runtime.recover::<()>().unwrap().is_empty());
    assert!(!cgroup.exists() && !container.dir().exists());
    drop(container);
    builder.finish().await;
}
