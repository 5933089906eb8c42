//! The reference for native starts: `crun run` of the same program, with its seccomp profile compiled and its network and overlay
//! ready.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cluster_tests::record::example;
use container::seccomp::Profile;
use nix::sched::{CloneFlags, unshare};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::cold::QUIET_TIME;

/// An OCI bundle of the example function `hello`.
#[derive(Debug, Clone)]
pub(super) struct Bundle {
    dir: PathBuf,
    name: String,
}

/// Prepares the namespaces of one run. crun refuses a machine that mounts cgroup v2 beside v1.
const PREPARE: &str = "
    mount --make-rprivate /
    if mountpoint -q /sys/fs/cgroup/unified; then
        umount /sys/fs/cgroup/unified
        mount -t tmpfs tmpfs /sys/fs/cgroup/unified
    fi
    rm -rf upper work
    mkdir -p upper work rootfs state
    mount -t tmpfs tmpfs state
    mount -t overlay overlay -o lowerdir=lower,upperdir=upper,workdir=work rootfs
    ip link set lo up";

const ANSWERS_WITHIN: Duration = Duration::from_secs(10);
const TRY_EVERY: Duration = Duration::from_micros(200);

impl Bundle {
    pub(super) fn create(parent: &Path) -> anyhow::Result<Self> {
        let dir = parent.join("crun");
        let name = format!("bench-{}", std::process::id());
        fs::create_dir_all(dir.join("lower"))?;
        fs::copy(example("hello"), dir.join("lower/hello"))?;
        fs::write(dir.join("config.json"), config(&name)?.to_string())?;
        Ok(Self { dir, name })
    }

    /// Runs and removes a container. Returns the milliseconds from the start of crun to the first byte of the answer.
    pub(super) async fn measure(&self) -> anyhow::Result<f64> {
        let (sender, outcome) = tokio::sync::oneshot::channel();
        let bundle = self.clone();
        // A new thread, whose namespaces and mounts end with it.
        std::thread::spawn(move || sender.send(bundle.measure_in_new_namespaces()));
        outcome.await?
    }

    fn measure_in_new_namespaces(&self) -> anyhow::Result<f64> {
        unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWNET)
            .context("creating namespaces needs root")?;
        let prepared = Command::new("sh")
            .args(["-ec", PREPARE])
            .current_dir(&self.dir)
            .status()?;
        ensure!(prepared.success(), "preparing for crun: {prepared}");
        std::thread::sleep(QUIET_TIME);
        let begun = Instant::now();
        let mut child = self
            .crun(&["run"])
            .spawn()
            .context("no crun: scripts/deps.sh bench installs it")?;
        let answered = read_first_bytes(&mut child);
        let took = begun.elapsed();
        // `crun run` removes its container when the program has ended.
        if !self.crun(&["kill"]).arg("KILL").status()?.success() {
            child.kill()?;
        }
        child.wait()?;
        answered.map(|()| took.as_secs_f64() * 1e3)
    }

    fn crun(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new("crun");
        command
            .arg("--root")
            .arg(self.dir.join("state"))
            .args(arguments)
            .arg(&self.name)
            .current_dir(&self.dir)
            .stdin(Stdio::null());
        command
    }
}

fn read_first_bytes(crun: &mut Child) -> anyhow::Result<()> {
    let give_up = Instant::now() + ANSWERS_WITHIN;
    let mut stream = loop {
        if let Ok(stream) = TcpStream::connect("127.0.0.1:8080") {
            break stream;
        }
        ensure!(crun.try_wait()?.is_none(), "crun failed");
        ensure!(Instant::now() < give_up, "the container does not listen");
        std::thread::sleep(TRY_EVERY);
    };
    stream.set_read_timeout(Some(ANSWERS_WITHIN))?;
    stream.write_all(b"POST / HTTP/1.1\r\nhost: bench\r\ncontent-length: 2\r\n\r\n{}")?;
    let mut status = [0; 12];
    stream.read_exact(&mut status)?;
    ensure!(&status == b"HTTP/1.1 200", "the container's call failed");
    Ok(())
}

/// The mounts and masks of Docker's defaults, and limits like those of a function. It inherits the network namespace.
fn config(name: &str) -> anyhow::Result<Value> {
    let filter = STANDARD.encode(Profile::compile()?.allowed_bytes());
    let mounts = [
        ("/proc", "proc", "nosuid,noexec,nodev"),
        ("/dev", "tmpfs", "nosuid,mode=755,size=64m"),
        ("/dev/pts", "devpts", "nosuid,newinstance,ptmxmode=0666"),
        ("/dev/shm", "tmpfs", "nosuid,noexec,nodev,size=64m"),
        ("/dev/mqueue", "mqueue", "nosuid,noexec,nodev"),
        ("/sys", "sysfs", "nosuid,noexec,nodev,ro"),
    ]
    .map(|(path, kind, options)| {
        let options: Vec<_> = options.split(',').collect();
        json!({"destination": path, "type": kind, "source": kind, "options": options})
    });
    Ok(json!({
        "ociVersion": "1.0.2",
        "root": {"path": "rootfs"},
        "hostname": "bench",
        "process": {"args": ["/hello"], "cwd": "/", "user": {"uid": 0, "gid": 0}, "capabilities": {}, "noNewPrivileges": true},
        "mounts": mounts,
        "annotations": {"run.oci.seccomp_bpf_data": filter},
        "linux": {
            "namespaces": [{"type": "pid"}, {"type": "ipc"}, {"type": "uts"}, {"type": "mount"}],
            "cgroupsPath": format!("/{name}"),
            "resources": {"memory": {"limit": 128 << 20}, "cpu": {"quota": 100_000, "period": 100_000}, "pids": {"limit": 256}},
            // The annotation replaces these rules.
            "seccomp": {"defaultAction": "SCMP_ACT_KILL"},
            "maskedPaths": ["/proc/acpi", "/proc/kcore", "/proc/keys", "/proc/timer_list", "/proc/scsi", "/sys/firmware"],
            "readonlyPaths": ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"],
        },
    }))
}
