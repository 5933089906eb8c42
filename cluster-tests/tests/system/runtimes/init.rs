//! The init process of a native container, once its program runs.

use serde_json::json;

use super::support::Host;

/// Waits up to 10 s for the small program, which replaces the init process only after the container's program has started.
/// Both have the same name, so only the two numbers at the end of its arguments show that the small one runs.
const HAS_STARTED: &str = r"for _ in $(seq 100); do
    tr '\0' ' ' </proc/1/cmdline | grep -qE ' [0-9]+ [0-9]+ $' && grep -x hearth-init /proc/1/comm && break; sleep 0.1; done";
const IS_SMALL: &str = "[ $(awk '/^RssAnon/ {print $2}' /proc/1/status) -lt 1024 ] && echo small";
const OPEN_FILES: &str = "cat /proc/1/environ /proc/1/exe 2>&1 | grep -c 'Permission denied'";
const KILL_CAPABILITY: &str = "echo $((0x$(awk '/^CapEff/ {print $2}' /proc/1/status) >> 5 & 1))";
const PASSED_CAPABILITIES: &str = "awk '/^Cap(Inh|Amb)/ {print $2}' /proc/self/status | uniq";
const REAPS_ORPHANS: &str = "orphan=$(sh -c 'sleep 0.1 & echo $!'); for _ in $(seq 100); do
    [ ! -d /proc/$orphan ] && echo reaped && break; sleep 0.1; done";

#[tokio::test(flavor = "multi_thread")]
async fn init_process_is_small_and_hidden_from_its_container() {
    let host = Host::start("native").await;
    let provider = json!({"image": host.image(&[]).await});
    let of_server = ["DAC_OVERRIDE", "KILL", "SETUID"];
    for (id, user, capabilities, has_user_namespace) in [
        ("plain", "0", &[][..], true),
        ("user", "app", &[], false),
        ("server", "0", &of_server, true),
        ("server-user", "app", &of_server, true),
        ("server-root", "0", &of_server, false),
    ] {
        let sandbox = json!({"user": user, "capabilities": capabilities, "userNamespace": has_user_namespace});
        let cases = [
            (HAS_STARTED, "hearth-init"),
            (IS_SMALL, "small"),
            (OPEN_FILES, "2"),
            (
                KILL_CAPABILITY,
                if capabilities.is_empty() { "0" } else { "1" },
            ),
            (PASSED_CAPABILITIES, "0000000000000000"),
            (REAPS_ORPHANS, "reaped"),
        ];
        let record = json!({"provider": provider, "sandbox": sandbox});
        host.check(id, record, &cases).await;
    }
    // Signals must still reach a program that changes its user, although it has no right to send them itself.
    let record = json!({"provider": provider, "sandbox": {"capabilities": ["SETUID"]}});
    host.check("setuid", record, &[(KILL_CAPABILITY, "1")])
        .await;
}
