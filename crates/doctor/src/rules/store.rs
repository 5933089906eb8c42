//! The rules about the store and its backups.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use bytesize::ByteSize;
use protocol::api::Severity::{Error, Warning};
use store::etcd::{MemberHealth, MemberStatus};

use super::{Outcome, Problem, format_time, replace_machine};
use crate::facts::{Backup, BackupStatus, Etcd, Facts, manages_etcd};

/// The quota of an etcd that the nodes run.
const MANAGED_QUOTA: ByteSize = ByteSize::gib(8);
/// A healthy learner catches up well within this time.
const LEARNER_TIME_MAX: Duration = Duration::from_mins(5);
const NO_SPACE_ALARM: &str = "NOSPACE";
const SCHEDULE_BACKUP: &str = "run `hearth cluster backup schedule DESTINATION`";

pub(super) fn etcd_members(facts: &Facts<'_>) -> Outcome {
    let members = match &facts.etcd {
        Etcd::Unused | Etcd::Reachable => return None,
        Etcd::Unreachable => return Some(vec![no_quorum(facts)]),
        Etcd::Members(members) => members,
    };
    let voters = members.iter().map(|(member, _)| member);
    let voters: Vec<_> = voters.filter(|member| !member.is_learner).collect();
    let up = voters.iter().filter(|member| !is_down(member)).count();
    let mut problems: Vec<Problem> = Vec::new();
    if up <= voters.len() / 2 {
        problems.push(no_quorum(facts));
    }
    for (member, learner_for) in members {
        problems.extend(member_problem(facts, member, *learner_for));
    }
    if voters.len() < 3 && facts.machines > 1 {
        problems.push(few_voters(facts, voters.len()));
    }
    Some(problems)
}

/// A member that has never started has no name, and no URL at which it could be asked.
fn is_down(member: &MemberHealth) -> bool {
    member.status.is_none() && (!member.is_unasked || member.name.is_empty())
}

fn no_quorum(facts: &Facts<'_>) -> Problem {
    let recover = if manages_etcd(facts.settings) {
        "run `hearth cluster recover` on a surviving machine"
    } else {
        "restore etcd with `etcdctl snapshot restore`"
    };
    let text =
        "etcd has no quorum or cannot be reached, so deploys and other configuration changes fail";
    let remedy = format!(
        "start the etcd members, and make sure that the nodes can reach their ports. Only if a majority of \
         members is permanently lost, {recover}"
    );
    Problem::new(Error, text, remedy)
        .here(facts)
        .about("quorum")
}

fn member_problem(
    facts: &Facts<'_>,
    member: &MemberHealth,
    learner_for: Duration,
) -> Option<Problem> {
    let id = format!("{:x}", member.id);
    let name = if member.name.is_empty() {
        &id
    } else {
        &member.name
    };
    let is_managed = manages_etcd(facts.settings);
    let (log, replace) = if is_managed {
        let node = if member.name.is_empty() {
            "NODE"
        } else {
            name.as_str()
        };
        ("`journalctl -u hearth`", replace_machine(node))
    } else {
        let replace = format!(
            "run `etcdctl member remove {id}` and `etcdctl member add NAME --peer-urls=URL`, and update store.etcd.endpoints"
        );
        ("etcd's log", replace)
    };
    let errors = member.status.iter().flat_map(|status| &status.errors);
    let mut errors = errors.filter(|error| !error.contains(NO_SPACE_ALARM));
    let found = |severity, state: &str, remedy: String| {
        let urls = member.peer_urls.join(", ");
        let text = format!("etcd member {name} ({urls}) {state}");
        Some(Problem::new(severity, text, remedy).about(format!("member/{id}")))
    };
    let repair = format!("check {log} on its machine, and restart it. To replace it, {replace}");
    if member.is_learner {
        if learner_for < LEARNER_TIME_MAX {
            return None;
        }
        let remedy = if is_managed {
            format!("repeat `hearth cluster join` on its machine; or {replace}")
        } else {
            format!("run `etcdctl member promote {id}`, or `etcdctl member remove {id}`")
        };
        found(
            Warning,
            "has not finished joining, and is still a learner (a non-voting member)",
            remedy,
        )
    } else if is_down(member) {
        let damaged = "If its data is damaged, the node rebuilds it from the other voting members. If they have no quorum, \
         run `hearth cluster recover` on an intact voter, or add --from to restore a backup";
        let remedy = if is_managed {
            format!("{repair}. {damaged}")
        } else {
            repair
        };
        let node = unavailable_node_of(facts, member);
        let is_drained = node
            .is_some_and(|node| facts.drained.contains(node) || facts.drained_dead.contains(node));
        // If the quorum is lost, that is an error of its own.
        let severity = if is_drained { Warning } else { Error };
        let problem = found(severity, "is not responding", remedy)?;
        Some(problem.caused_by(node.map(String::as_str)))
    } else if let Some(error) = errors.next() {
        found(Error, &format!("reports: {}", error.trim()), repair)
    } else if member.is_unasked {
        let remedy = if is_managed {
            repair
        } else {
            "add its client URL, as `etcdctl member list` shows it, to store.etcd.endpoints".into()
        };
        let state = "is not among the configured endpoints, so its health is unknown";
        found(Warning, state, remedy)
    } else {
        None
    }
}

/// The dead or drained node on whose machine a member runs, by its name or address.
fn unavailable_node_of<'a>(facts: &'a Facts<'_>, member: &MemberHealth) -> Option<&'a String> {
    let mut addresses = member.peer_urls.iter().filter_map(|url| {
        let (_, address) = url.split_once("://")?;
        address.parse::<SocketAddr>().ok()
    });
    // Nodes that share one machine for a test all have the loopback address.
    let host = addresses
        .next()
        .map(|address| address.ip())
        .filter(|ip| !ip.is_loopback());
    let dead = facts
        .dead
        .iter()
        .find(|peer| peer.name == member.name || Some(peer.address.ip()) == host);
    dead.map(|peer| &peer.name)
        .or_else(|| facts.drained.iter().find(|name| **name == member.name))
}

fn few_voters(facts: &Facts<'_>, voters: usize) -> Problem {
    let text = if voters == 1 {
        "etcd has one voter (voting member), so it becomes unavailable if that machine fails"
    } else {
        "etcd has two voters (voting members), so it becomes unavailable if either one fails"
    };
    let remedy = if !manages_etcd(facts.settings) {
        "add members until there are three, with `etcdctl member add NAME --peer-urls=URL`, and list all in store.etcd.endpoints"
    } else if facts.machines < 3 {
        "run `hearth cluster join` on a third machine, with a token from `hearth cluster token`"
    } else {
        "the nodes add voters automatically; if this warning persists, check `journalctl -u hearth`"
    };
    Problem::new(Warning, text, remedy).about("voters")
}

pub(super) fn etcd_quota(facts: &Facts<'_>) -> Outcome {
    let Etcd::Members(members) = &facts.etcd else {
        return None;
    };
    let statuses = members
        .iter()
        .filter_map(|(member, _)| member.status.as_ref());
    let statuses: Vec<&MemberStatus> = statuses.collect();
    let size = statuses.iter().map(|status| status.size).max()?;
    let mut errors = statuses.iter().flat_map(|status| &status.errors);
    let (quota, shrink) = if manages_etcd(facts.settings) {
        let shrink = "the nodes then compact and defragment etcd (machine.defragment_interval)";
        (MANAGED_QUOTA, shrink)
    } else {
        let shrink = "then run `etcdctl compact --physical REVISION` and `etcdctl defrag`, or raise --quota-backend-bytes and queue.storage_max";
        (facts.settings.queue.storage_max, shrink)
    };
    let remedy = format!(
        "delete data that you no longer need, for example with `hearth dead-letter purge --all`; {shrink}"
    );
    if errors.any(|error| error.contains(NO_SPACE_ALARM)) {
        let text = "etcd is out of space (alarm NOSPACE) and rejects writes";
        let then = if manages_etcd(facts.settings) {
            "The nodes clear the alarm once 10% of the quota is free"
        } else {
            "Then run `etcdctl alarm disarm`"
        };
        let remedy = format!("{remedy}. {then}");
        return Some(vec![Problem::new(Error, text, remedy)]);
    }
    let (severity, percent) = match size.saturating_mul(100) / quota.as_u64().max(1) {
        95.. => (Error, 95),
        80..95 => (Warning, 80),
        _ => return Some(Vec::new()),
    };
    let text = format!("etcd uses {percent}% or more of its quota of {quota}");
    Some(vec![Problem::new(severity, text, remedy)])
}

pub(super) fn cluster_secret(facts: &Facts<'_>) -> Outcome {
    let problem = facts.lacks_secret.then(|| {
        let text = "the store was written with another cluster secret, so secrets, access keys and certificates do not work";
        let remedy = match &facts.settings.cluster.secret_file {
            Some(file) => format!("add the original secret as an extra line in {}", file.display()),
            None => "stop the node, copy the file `secret` from the original data directory to the current one, and start the node again".to_owned(),
        };
        Problem::new(Error, text, remedy).here(facts)
    });
    Some(problem.into_iter().collect())
}

pub(super) fn etcd_tls(facts: &Facts<'_>) -> Outcome {
    let mut urls: Vec<&String> = facts.settings.store.etcd.endpoints.iter().collect();
    match &facts.etcd {
        Etcd::Unused | Etcd::Reachable => return None,
        Etcd::Unreachable => {}
        Etcd::Members(members) => {
            urls.extend(members.iter().flat_map(|(member, _)| &member.peer_urls));
        }
    }
    if !urls.iter().any(|url| is_exposed(url)) {
        return Some(Vec::new());
    }
    let text = "etcd is used over the network without TLS, so others on the network can read and change all records";
    let remedy = "start etcd with https URLs, --client-cert-auth and --peer-client-cert-auth, and set store.etcd.ca_file, \
                  cert_file and key_file";
    Some(vec![Problem::new(Warning, text, remedy)])
}

/// Whether the URL is without TLS, and not on loopback.
fn is_exposed(url: &str) -> bool {
    let Some(address) = url.strip_prefix("http://") else {
        return false;
    };
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host != "localhost" && !ip.is_ok_and(|ip| ip.is_loopback())
}

pub(super) fn backup(facts: &Facts<'_>) -> Outcome {
    let warn =
        |text: String| -> Outcome { Some(vec![Problem::new(Warning, text, SCHEDULE_BACKUP)]) };
    let status = match &facts.backup {
        Backup::Unscheduled if facts.settings.machine.managed => {
            return warn("no backup is scheduled".to_owned());
        }
        Backup::Unknown | Backup::Unscheduled => return None,
        Backup::Unreadable(error) => {
            let text = format!("the status of the backups cannot be read: {error}");
            return warn(text);
        }
        Backup::Scheduled(status) => status,
    };
    let destination = &status.destination;
    let warnings = status.warnings.iter().enumerate().map(|(index, warning)| {
        let text = format!("the last backup in {destination} has a warning: {warning}");
        let remedy = format!(
            "if code is missing, start the nodes that are down or deploy it again; otherwise allow the nodes \
             to delete files in {destination}. Then run `hearth cluster backup now`"
        );
        Problem::new(Warning, text, remedy).about(format!("warning/{}", index + 1))
    });
    let late = late_or_failed_backup(facts, status);
    let unavailable = super::maintenance::backup_destination(facts, destination);
    Some(
        late.into_iter()
            .chain(unavailable)
            .chain(unencrypted_backup(status))
            .chain(incomplete_backup(status))
            .chain(warnings)
            .collect(),
    )
}

fn unencrypted_backup(status: &BackupStatus) -> Option<Problem> {
    if status.is_encrypted || status.last_success_at.is_none() {
        return None;
    }
    let destination = &status.destination;
    let text = format!(
        "the last backup in {destination} is not encrypted, so whoever can read it has the cluster's secrets"
    );
    let remedy = "upgrade all nodes, run `hearth cluster backup key`, and store the output outside the cluster and its backups";
    Some(Problem::new(Error, text, remedy).about("encryption"))
}

fn incomplete_backup(status: &BackupStatus) -> Option<Problem> {
    if status.lacking_code == 0 {
        return None;
    }
    let destination = &status.destination;
    let text = format!(
        "the last backup in {destination} lacks code, so some functions would not start after a recovery from it"
    );
    let remedy = "start the nodes that are down, or deploy the code again. Then run `hearth cluster backup now`";
    Some(Problem::new(Error, text, remedy).about("code"))
}

fn late_or_failed_backup(facts: &Facts<'_>, status: &BackupStatus) -> Option<Problem> {
    let destination = &status.destination;
    let age_max_ms = status.every_ms.saturating_mul(2);
    let (severity, state) = match (status.last_success_at, &status.last_error) {
        (Some(at_ms), _) if facts.now_ms.saturating_sub(at_ms) > age_max_ms => {
            let at = format_time(at_ms);
            (
                Error,
                format!("is overdue: the last one was taken at {at}, over two intervals ago"),
            )
        }
        (Some(_), None) => return None,
        (Some(at_ms), Some(_)) => (Warning, format!("last succeeded at {}", format_time(at_ms))),
        (None, Some(_)) => (Error, "has never succeeded".to_owned()),
        (None, None) => (Warning, "has not finished yet".to_owned()),
    };
    let cause = status.last_error.as_ref();
    let cause = cause.map(|error| format!("; the last attempt failed: {error}"));
    let cause = cause.unwrap_or_default();
    let text = format!("the backup to {destination} {state}{cause}");
    let remedy =
        format!("make sure that the nodes can write to {destination}, or {SCHEDULE_BACKUP}");
    Some(Problem::new(severity, text, remedy))
}
