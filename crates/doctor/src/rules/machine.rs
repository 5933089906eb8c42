//! The rules about a node's own machine and settings.

use bytesize::ByteSize;
use config::settings::AuthMode;
use protocol::api::Severity::{Error, Warning};
use protocol::time::duration_ms;

use super::{Outcome, Problem, format_time};
use crate::facts::{Certificate, Facts};

const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// A disk with less free space is considered full, regardless of the reserve.
const FREE_BYTES_MIN: u64 = 64 << 20;
const FREE_INODES_MIN: u64 = 1_000;
/// Below this share of available memory, a burst of calls can make the kernel kill a process.
const AVAILABLE_MEMORY_PERCENT_MIN: u64 = 5;
/// Above this share of the memory for instances, a release has little space to start new instances beside the old ones.
const PERMANENT_MEMORY_PERCENT_MAX: u64 = 90;

pub(super) fn disk(facts: &Facts<'_>) -> Outcome {
    let dir = facts.settings.node.data_dir.display();
    let found = |severity, state: String, remedy: &str| {
        let text = format!("the disk that holds {dir} {state}");
        Some(vec![Problem::new(severity, text, remedy).here(facts)])
    };
    let disk = match &facts.disk {
        Ok(disk) => disk,
        Err(error) => {
            let remedy = "check that node.data_dir exists, and look for disk errors in `dmesg`";
            return found(Error, format!("cannot be measured: {error}"), remedy);
        }
    };
    let remedy = "enlarge the disk, or delete files; `hearth image list` and `hearth dead-letter list` show what may be unused";
    if disk.free_inodes.is_some_and(|free| free < FREE_INODES_MIN) {
        let state = format!("has fewer than {FREE_INODES_MIN} free inodes");
        return found(Error, state, remedy);
    }
    let setting = facts.settings.containers.disk_reserve;
    let reserve = disk.reserve_bytes(setting.map(|size| size.as_u64()));
    let needed = reserve.max(FREE_BYTES_MIN);
    if disk.free_bytes >= needed.saturating_mul(2) {
        return Some(Vec::new());
    }
    let severity = if disk.free_bytes < needed {
        Error
    } else {
        Warning
    };
    let free = ByteSize::b(disk.free_bytes);
    let needed = ByteSize::b(needed);
    let state = format!("has {free} free, and the node needs {needed} (containers.disk_reserve)");
    found(severity, state, remedy)
}

pub(super) fn cpu(facts: &Facts<'_>) -> Outcome {
    let problem = facts.cpu_pressure.map(|share| {
        let text = format!(
            "the machine's CPUs have been busy for minutes ({:.0}% in use), which slows down every function on it",
            share * 100.0
        );
        let remedy = "find the functions that use the CPUs with `hearth top`, and other programs with `top` on the machine; \
                      lower their load or limits.cpus, or add a node";
        Problem::new(Warning, text, remedy).here(facts)
    });
    Some(Vec::from_iter(problem))
}

pub(super) fn memory(facts: &Facts<'_>) -> Outcome {
    let mut problems = Vec::new();
    if let Some(memory) = facts.machine_memory
        && memory.available_bytes < memory.total_bytes / 100 * AVAILABLE_MEMORY_PERCENT_MIN
    {
        let available = ByteSize::b(memory.available_bytes);
        let total = ByteSize::b(memory.total_bytes);
        let text = format!(
            "the machine has only {available} of {total} memory available, so the kernel may soon kill processes"
        );
        let remedy = "stop other programs on the machine, lower executor.memory_max, or add memory";
        problems.push(
            Problem::new(Warning, text, remedy)
                .here(facts)
                .about("machine"),
        );
    }
    let (permanent_mb, max_mb) = facts.permanent_memory_mb;
    if permanent_mb.saturating_mul(100) > max_mb.saturating_mul(PERMANENT_MEMORY_PERCENT_MAX) {
        let text = format!(
            "instances that always run reserve {permanent_mb} of {max_mb} MiB, so deploys and other functions may not fit"
        );
        let remedy = "lower limits.memoryMb or scaling.min of some functions, add a node, or raise executor.memory_max";
        problems.push(
            Problem::new(Warning, text, remedy)
                .here(facts)
                .about("instances"),
        );
    }
    Some(problems)
}

pub(super) fn certificates(facts: &Facts<'_>) -> Outcome {
    if facts.certificates.is_empty() {
        return None;
    }
    let problems = facts.certificates.iter();
    let problems = problems.filter_map(|file| certificate(facts, file));
    Some(problems.collect())
}

fn certificate(facts: &Facts<'_>, certificate: &Certificate) -> Option<Problem> {
    let machine = &facts.settings.machine;
    let path = &certificate.path;
    let renews_itself = machine.managed && path.ends_with("cluster/node.pem");
    let remedy = if renews_itself {
        "the node normally renews it halfway through its lifetime; check `journalctl -u hearth` to see why renewal failed"
    } else if machine.ca_file.as_ref() == Some(path) {
        "this file (machine.ca_file) is the cluster's CA certificate, which the node writes itself; `hearth \
         cluster remove` generates a new CA"
    } else {
        "replace the file and its key; the node reloads them without a restart"
    };
    let found = |severity, state: String, remedy: &str| {
        let text = format!("the certificate {} {state}", path.display());
        let problem = Problem::new(severity, text, remedy).here(facts);
        Some(problem.about(format!("file/{}", path.display())))
    };
    let (start_ms, end_ms) = match &certificate.validity {
        Ok(validity) => *validity,
        Err(error) => return found(Error, format!("cannot be read: {error}"), remedy),
    };
    if facts.now_ms < start_ms {
        let state = format!("is not valid before {}", format_time(start_ms));
        return found(
            Error,
            state,
            "synchronize the clock with `timedatectl set-ntp true`",
        );
    }
    let life_ms = end_ms.saturating_sub(start_ms);
    let (warning_ms, error_ms) = if renews_itself {
        // The start of the validity period may be backdated.
        let life_ms = life_ms.min(duration_ms(machine.certificate_lifetime));
        (life_ms / 3, life_ms / 10)
    } else {
        (
            (life_ms / 4).min(14 * DAY_MS),
            (life_ms / 10).min(3 * DAY_MS),
        )
    };
    let (severity, verb) = match end_ms.saturating_sub(facts.now_ms) {
        0 => (Error, "expired"),
        left_ms if left_ms < error_ms => (Error, "expires"),
        left_ms if left_ms < warning_ms => (Warning, "expires"),
        _ => return None,
    };
    let state = format!("{verb} at {}", format_time(end_ms));
    found(severity, state, remedy)
}

pub(super) fn firewall(facts: &Facts<'_>) -> Outcome {
    let settings = facts.settings;
    let (cause, remedy) = match &facts.firewall_failure {
        Some(error) => (
            format!("their firewall rules could not be set ({error})"),
            "install iptables, and give the node CAP_NET_ADMIN: `install -D -m 644 /usr/share/hearth/firewall.conf \
             /etc/systemd/system/hearth.service.d/firewall.conf && systemctl daemon-reload && systemctl restart hearth`",
        ),
        // Without auth, whoever deploys a function is an admin anyway.
        None if !settings.docker.firewall && settings.auth.mode != AuthMode::Off => (
            "their firewall is off".to_owned(),
            "set docker.firewall = true, and restart the node",
        ),
        None => return settings.docker.firewall.then(Vec::new),
    };
    let text =
        format!("containers can reach the config store and every service on the machine: {cause}");
    let is_required = settings.docker.firewall && settings.containers.require_firewall;
    let setting = is_required.then_some("containers.require_firewall");
    Some(vec![missing_isolation(facts, &text, remedy, setting)])
}

/// Reports that containers lack isolation. That is an error if members cannot deploy because `required_by` is true.
pub(super) fn missing_isolation(
    facts: &Facts<'_>,
    text: &str,
    remedy: &str,
    required_by: Option<&str>,
) -> Problem {
    let problem = match required_by.filter(|_| facts.settings.auth.mode != AuthMode::Off) {
        Some(setting) => Problem::new(
            Error,
            format!("{text}; members' new containers are rejected"),
            format!("{remedy}. If you trust all members, set {setting} = false instead"),
        ),
        None => Problem::new(Warning, text, remedy),
    };
    problem.here(facts)
}

pub(super) fn sign_up(facts: &Facts<'_>) -> Outcome {
    if !facts.settings.exposes_sign_up() {
        return Some(Vec::new());
    }
    let text = "anyone who can reach the functions API can create an account and run containers";
    let remedy = "set auth.sign_up = \"admin\", and restart the node";
    Some(vec![Problem::new(Warning, text, remedy).here(facts)])
}

pub(super) fn client_tls(facts: &Facts<'_>) -> Outcome {
    let listeners = facts.settings.unencrypted_listeners();
    // A trusted proxy is assumed to terminate TLS.
    if listeners.is_empty() || !facts.settings.listen.trusted_proxies.is_empty() {
        return Some(Vec::new());
    }
    let text = format!(
        "other machines can reach {} without TLS, so tokens can be read in transit",
        listeners.join(", ")
    );
    let remedy = "set tls.cert_file and tls.key_file; if a proxy terminates TLS for the node, add it to listen.trusted_proxies";
    Some(vec![Problem::new(Warning, text, remedy).here(facts)])
}
