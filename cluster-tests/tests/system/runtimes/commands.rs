//! Commands that enter a running instance, and programs that are PID 1.

use std::process::Stdio;

use cluster_tests::commands::run_with_input;
use cluster_tests::node::hearth;
use cluster_tests::process::with_environment;
use cluster_tests::until;
use serde_json::json;

use super::support::{Host, WAIT_MAX, assert_fails_with};

/// Prints the namespaces, cgroup, restrictions, open files and variables of a child of the shell.
const DESCRIBE: &str = "for name in cgroup ipc mnt net pid user uts; do readlink /proc/self/ns/$name; done; \
    cat /proc/self/cgroup; grep -E '^(Uid|Gid|Groups|Cap|NoNewPrivs|Seccomp)' /proc/self/status; ls /proc/self/fd; pwd; \
    echo $HOME $HOSTNAME $PORT $MARK $HEARTH_URL ${#HEARTH_TOKEN}";

/// Runs a script in the instance of `db`, and returns its output.
fn exec(host: &Host, script: &str) -> String {
    let output = run_with_input(&host.node, &["exec", "db", "--", "sh", "-c", script], b"");
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

pub(crate) async fn program_as_pid_1_is_checked_entered_and_adopted(host: &Host) {
    let image = host.image(&["USER app", "WORKDIR /tmp"]).await;
    let script = format!(
        "trap 'echo stopping; exit 7' TERM; ({DESCRIBE}) >own; echo $$ >pid; httpd -f -p 8080 & while :; do wait; done"
    );
    let mut record = json!({
        "provider": {"image": image, "command": ["sh", "-c", script], "env": {"MARK": host.sandbox.id()}},
        "healthCommand": ["no-such-check"],
        "limits": {"shmMb": 100},
        "sandbox": {"init": false, "capabilities": ["CHOWN"]},
    });
    assert_fails_with(&host.call("typo", record.clone()).await, "code 127");
    host.node.delete("typo").await;
    record["healthCommand"] = json!(["test", "-s", "pid"]);
    record["scaling"] = json!({"min": 1});
    host.register("db", record).await;
    host.wait_for("db", "scaling", r#""state":"idle""#).await;
    let shm_kib = "df -k /dev/shm | awk 'NR == 2 { print $2 }'";
    assert_eq!(exec(host, &format!("cat pid; {shm_kib}")), "1\n102400\n");
    let own = exec(host, "cat own");
    assert_eq!(exec(host, DESCRIBE), own);
    // A background process that keeps the output open does not keep the command from ending.
    assert_eq!(exec(host, "sleep 500 & echo done"), "done\n");
    check_command_ends_with_its_client(host).await;

    host.node.kill9();
    host.node.restart();
    host.node.wait_ready(WAIT_MAX).await;
    host.wait_for("db", "scaling", r#""state":"idle""#).await;
    assert_eq!(exec(host, DESCRIBE), own);
    run_with_input(&host.node, &["exec", "db", "--", "kill", "1"], b"");
    let logs = host.wait_for("db", "logs", "exit code 7").await;
    assert!(logs.contains("stopping"), "{logs}");
}

async fn check_command_ends_with_its_client(host: &Host) {
    let mark = format!("CHILD={}", host.sandbox.id());
    let script = format!("{mark} sleep 600; true");
    let mut client = hearth();
    client.args(["--api", &host.node.config_url("")]);
    client.args(["exec", "db", "--", "sh", "-c", &script]);
    let mut client = client.stdin(Stdio::piped()).spawn().expect("run hearth");
    let sleeps = || !with_environment(&mark).is_empty();
    until("the command runs", WAIT_MAX, || async { sleeps() }).await;
    client.kill().expect("it runs");
    client.wait().expect("it exits");
    until("its child is killed", WAIT_MAX, || async { !sleeps() }).await;
}
