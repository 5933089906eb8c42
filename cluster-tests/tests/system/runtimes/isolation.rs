//! What a container cannot do.

use std::process::Command;

use cluster_tests::namespace::Network;
use cluster_tests::ports::Ports;
use cluster_tests::process::Process;
use cluster_tests::{Record, until};
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};

use super::support::{Host, WAIT_MAX, assert_fails_with, command};

/// Prints the capabilities without `NET_BIND_SERVICE`, and the bounding set also without `NET_RAW`: files may have those.
const CAPABILITIES: &str = r"grep -E '^Cap(Prm|Eff|Bnd)' /proc/self/status | while read SET BITS; do
    MASK=0x400; [ $SET = CapBnd: ] && MASK=0x2400; printf '%016x\n' $((0x$BITS & ~MASK)); done | uniq";

pub(crate) async fn kernel_and_devices_are_out_of_reach(host: &Host) {
    let provider = json!({"image": host.image(&[]).await});
    let own = ["ipc", "mnt", "net", "pid", "uts"]
        .map(|kind| command("readlink", &[&format!("/proc/self/ns/{kind}")]));
    let shared_namespaces = format!("ls -l /proc/self/ns | grep -cF '{}'", own.concat().trim());
    let cases = [
        (CAPABILITIES, "0000000000000000"),
        (
            "grep -E '^(NoNewPrivs|Seccomp):' /proc/self/status | xargs",
            "NoNewPrivs: 1 Seccomp: 2",
        ),
        (&shared_namespaces, "0"),
        ("unshare -U true", "...Operation not permitted"),
        (
            "echo a >/proc/sys/kernel/hostname",
            "...Read-only file system",
        ),
        (
            "grep ' /sys' /proc/mounts | grep -v ^tmpfs | grep -c ' rw,'",
            "0",
        ),
        (
            "cat /proc/keys /proc/timer_list 2>/dev/null; ls /sys/firmware",
            "",
        ),
        (
            "find /dev -type b -o -type c | sort | xargs",
            "/dev/full /dev/null /dev/pts/ptmx /dev/random /dev/tty /dev/urandom /dev/zero",
        ),
    ];
    host.check("plain", json!({"provider": provider}), &cases)
        .await;
    let cases = [
        (CAPABILITIES, "0000000008040000"),
        ("chroot / echo allowed", "allowed"),
        // The control device of loop devices, which does nothing when it is opened.
        (
            "for D in /a /dev/a /dev/shm/a; do mknod $D c 10 237; (: <$D) 2>/dev/null || echo refused; done | uniq -c",
            "3 refused",
        ),
    ];
    let sandbox = json!({"capabilities": ["MKNOD", "CAP_SYS_CHROOT"], "userNamespace": false});
    host.check(
        "capable",
        json!({"provider": provider, "sandbox": sandbox}),
        &cases,
    )
    .await;
}

/// Adds copies of busybox to an archive: with `NET_BIND_SERVICE` in `/bind`, and with `NET_ADMIN` in `/admin`.
fn add_capable_files(archive: &str) {
    let script = r#"
import io, shutil, struct, sys, tarfile
program = open(shutil.which("busybox"), "rb").read()
with tarfile.open(sys.argv[1], "a", format=tarfile.PAX_FORMAT) as archive:
    for name, bit in (("bind/echo", 10), ("bind/grep", 10), ("admin/echo", 12)):
        entry = tarfile.TarInfo(name)
        entry.size, entry.mode = len(program), 0o755
        entry.pax_headers = {"SCHILY.xattr.security.capability": struct.pack("<5I", 0x02000001, 1 << bit, 0, 0, 0).decode()}
        archive.addfile(entry, io.BytesIO(program))
"#;
    command("python3", &["-c", script, archive]);
}

pub(crate) async fn program_with_file_capability_starts(host: &Host) {
    let provider = json!({"image": host.image_with(&["USER app"], add_capable_files).await});
    let cases = [
        ("/bind/echo started", "started"),
        ("/admin/echo started", "...Operation not permitted"),
    ];
    host.check("files", json!({"provider": provider}), &cases)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn native_runtime_grants_no_file_capability_and_names_missing_ones() {
    let host = Host::start("native").await;
    let image = host.image_with(&[], add_capable_files).await;
    let cases = [(
        "(grep -E '^Cap(Prm|Eff)' /proc/self/status; /bind/grep -E '^Cap(Prm|Eff)' /proc/self/status) | cut -f 2 | uniq",
        "0000000000000000",
    )];
    host.check("root", json!({"provider": {"image": image}}), &cases)
        .await;
    let provider = json!({"image": image, "contract": "stdio", "command": ["/admin/echo"]});
    let refused = host.call("admin", json!({"provider": provider})).await;
    assert_fails_with(&refused, "add NET_ADMIN to sandbox.capabilities");
}

pub(crate) async fn limits_hold(host: &Host) {
    let image = host.image(&["USER app"]).await;
    let record = json!({"provider": {"image": image}, "limits": {"memoryMb": 64, "cpus": 0.5}});
    let cases = [
        (
            "cd /sys/fs/cgroup; cat memory.max memory/memory.limit_in_bytes 2>/dev/null",
            "67108864",
        ),
        (
            "cd /sys/fs/cgroup; cut -d ' ' -f 1 cpu.max cpu/cpu.cfs_quota_us 2>/dev/null",
            "50000",
        ),
        (
            "for N in $(seq 50); do sleep 60 & done",
            "...Resource temporarily unavailable",
        ),
    ];
    host.check("limited", record, &cases).await;
    host.sandbox
        .register(&Record::container("crash", "crash").memory_mb(64))
        .await;
    let cause = "out of memory: over limits.memoryMb of 64 MiB";
    assert_fails_with(
        &host.node.invoke("crash", json!({"how": "oom"})).await,
        cause,
    );
    host.wait_for("crash", "logs", cause).await;
}

pub(crate) async fn network_reaches_only_node_and_other_machines(host: &Host) {
    // The other machine has no route to containers, so it answers only if their address is translated.
    let ports = Ports::reserve();
    let network = Network::create(ports.number(), 1);
    let place = network.place(0);
    let mut httpd = Command::new("ip");
    httpd
        .args([
            "netns",
            "exec",
            &place.namespace,
            "busybox",
            "httpd",
            "-f",
            "-p",
            "80",
            "-h",
        ])
        .arg(host.sandbox.dir());
    let _httpd = Process::spawn("httpd", httpd, &host.sandbox.dir().join("httpd.log"));
    until("the other machine listens", WAIT_MAX, || async {
        TcpStream::connect((place.peer_address, 80)).await.is_ok()
    })
    .await;
    let service = TcpListener::bind("0.0.0.0:0").await.expect("a port");
    let service_port = service.local_addr().expect("it is bound").port();

    let connect = |target: &str| {
        format!(
            "A=${{HEARTH_URL#http://}}; nc -w 1 {target} -e echo 2>/dev/null && echo open || echo closed"
        )
    };
    let outside = connect(&format!("{} 80", place.peer_address));
    let image = host.image(&[]).await;
    for (id, has_network, expected) in [("neighbor", true, "open"), ("internal", false, "closed")] {
        let script =
            format!("echo outside $({outside}) at $(hostname -i) end; exec httpd -f -p 8080");
        let provider = json!({"image": image, "command": ["sh", "-c", script]});
        host.call(
            id,
            json!({"provider": provider, "sandbox": {"network": has_network}}),
        )
        .await;
        host.wait_for(id, "logs", &format!("outside {expected}"))
            .await;
    }
    let mut neighbors = Vec::new();
    for id in ["neighbor", "internal"] {
        let logs = host.wait_for(id, "logs", " end").await;
        let address = logs
            .split(' ')
            .skip_while(|word| *word != "at")
            .nth(1)
            .expect("it printed its address");
        TcpStream::connect((address, 8080))
            .await
            .expect("its own machine reaches it");
        neighbors.push(connect(&format!("{address} 8080")));
    }
    let cases = [
        (&*connect("${A%:*} ${A#*:}"), "open"),
        (&connect(&format!("${{A%:*}} {service_port}")), "closed"),
        (&neighbors[0], "closed"),
        (&neighbors[1], "closed"),
        ("ip -6 address show dev eth0", ""),
    ];
    host.check("open", json!({"provider": {"image": image}}), &cases)
        .await;
    let record = json!({"provider": {"image": image}, "sandbox": {"network": false}});
    host.check("none", record, &[("ip route; echo $HEARTH_URL", "")])
        .await;
}
