use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use ::store::etcd::{MemberHealth, MemberStatus};
use bytesize::ByteSize;
use config::Settings;
use config::settings::{AuthMode, SignUp};
use protocol::certificate::{CertificateSource, CertificateState, CertificateStatus};
use support::Disk;

use super::*;
use crate::containers::{Demand, Probed};
use crate::facts::Reachability::{Open, Refused, Silent};
use crate::facts::{Backup, Certificate, DeadPeer, Etcd, LivePeer, MachineMemory, WorkflowQuota};

const DAY_MS: u64 = 24 * 60 * 60 * 1000;
const NOW_MS: u64 = 20_000 * DAY_MS;
const GIB: u64 = 1 << 30;

fn by_hand() -> Settings {
    let mut settings = Settings::default();
    settings.node.name = "a".into();
    settings.store.etcd.endpoints = vec!["https://192.0.2.1:2379".into()];
    settings
}

fn managed() -> Settings {
    let mut settings = by_hand();
    settings.machine.managed = true;
    settings.store.etcd.endpoints.clear();
    settings
}

fn address() -> SocketAddr {
    "192.0.2.2:7400".parse().unwrap()
}

fn peer(name: &str) -> LivePeer {
    LivePeer {
        name: name.into(),
        address: address(),
        reach: Open,
        clock_lead_ms: Some(0),
        join_port: None,
        etcd_ports: Vec::new(),
        lacks_domain_listener: false,
        settings: BTreeMap::new(),
    }
}

fn member(id: u64, name: &str) -> (MemberHealth, Duration) {
    let status = MemberStatus {
        version: "3.4.23".into(),
        is_leader: id == 1,
        size: 1 << 20,
        used: 1 << 20,
        errors: Vec::new(),
    };
    let health = MemberHealth {
        id,
        name: name.into(),
        peer_urls: vec![format!("https://192.0.2.{id}:2380")],
        is_learner: false,
        status: Some(status),
        is_unasked: false,
    };
    (health, Duration::ZERO)
}

fn backup_status(success_at: &str, error: &str) -> Backup {
    let json = format!(
        r#"{{"everyMs":{DAY_MS},"lastSuccessAt":{success_at},"lastError":{error},"isEncrypted":true,"destination":"/backups"}}"#
    );
    Backup::Scheduled(serde_json::from_str(&json).unwrap())
}

pub(super) fn healthy(settings: &Settings) -> Facts<'_> {
    Facts {
        settings,
        now_ms: NOW_MS,
        clock_jump_ms: 0,
        version: Some(protocol::api::ClusterVersionStatus {
            current: "0.2".to_owned(),
            held_back_by: Vec::new(),
            shut_out: Vec::new(),
        }),
        machines: 3,
        peers: vec![peer("b"), peer("c")],
        dead: Vec::new(),
        drained: Vec::new(),
        drained_dead: BTreeSet::new(),
        has_working_node: true,
        is_drill: false,
        seeds: Vec::new(),
        containers: Some(Probed {
            demand: Demand::Containers,
            outcome: Ok(()),
            has_peer_with_runtime: true,
        }),
        firewall_failure: None,
        user_namespaces: Some(Ok(())),
        ineffective_capabilities: [].into(),
        disk: Ok(Disk {
            size_bytes: 100 * GIB,
            free_bytes: 50 * GIB,
            free_inodes: None,
        }),
        cpu_pressure: None,
        machine_memory: None,
        permanent_memory_mb: (900, 1000),
        certificates: vec![Certificate {
            path: "/data/cluster/node.pem".into(),
            validity: Ok((NOW_MS - DAY_MS, NOW_MS + 89 * DAY_MS)),
        }],
        domain_certificates: vec![CertificateStatus {
            host: "shop.dev".to_owned(),
            source: CertificateSource::Acme,
            state: CertificateState::Valid,
            expires_at_ms: Some(NOW_MS + 6 * DAY_MS),
            renews_at_ms: Some(NOW_MS + 4 * DAY_MS),
            error: None,
            next_attempt_at_ms: None,
        }],
        lacks_domain_listener: false,
        etcd: Etcd::Members(vec![member(1, "a"), member(2, "b"), member(3, "c")]),
        lacks_secret: false,
        backup: backup_status(&NOW_MS.to_string(), "null"),
        workflow_quota: WorkflowQuota::default(),
        executions: Some(background::executions::Capacity::default()),
        lacking_archives: Vec::new(),
        queue_overflow: None,
        queue_stats: ::queue::backend::Stats::default(),
        largest_backlog: None,
        fullest_dead_letter_share: None,
        closed_records: Vec::new(),
        groups: Vec::new(),
        paused_functions: Vec::new(),
        failing_tasks: Some(Vec::new()),
        damaged_keys: Vec::new(),
        delivery_problem: None,
    }
}

fn members<'a>(facts: &'a mut Facts<'_>) -> &'a mut Vec<(MemberHealth, Duration)> {
    match &mut facts.etcd {
        Etcd::Members(members) => members,
        other => panic!("{other:?}"),
    }
}

fn status<'a>(facts: &'a mut Facts<'_>) -> &'a mut MemberStatus {
    members(facts)[1].0.status.as_mut().unwrap()
}

/// Changes healthy facts, and compares the findings with `SEVERITY CHECK NODE, …`. One of them must contain `text`.
#[track_caller]
fn check(settings: &Settings, change: impl FnOnce(&mut Facts<'_>), expected: &str, text: &str) {
    let mut facts = healthy(settings);
    change(&mut facts);
    let findings = apply(&facts).findings;
    let mut heads = Vec::<String>::new();
    let mut texts = Vec::<&str>::new();
    for finding in &findings {
        let node = finding.node.as_deref().unwrap_or("-");
        let severity = finding.severity.as_str();
        heads.push(format!("{severity} {} {node}", finding.check));
        texts.extend([finding.problem.as_str(), finding.remedy.as_str()]);
    }
    assert_eq!(heads.join(", "), expected, "{findings:#?}");
    let identities = findings.iter().map(|finding| {
        (
            &finding.check,
            &finding.node,
            &finding.space,
            &finding.subject,
        )
    });
    let count = BTreeSet::from_iter(identities).len();
    assert_eq!(
        count,
        findings.len(),
        "alerts cannot tell them apart: {findings:#?}"
    );
    assert!(texts.join("\n").contains(text), "{findings:#?}");
}

/// Changes healthy facts, and returns the full text of the findings for a snapshot.
fn describe(settings: &Settings, change: impl FnOnce(&mut Facts<'_>)) -> String {
    let mut facts = healthy(settings);
    change(&mut facts);
    let mut text = String::new();
    for finding in apply(&facts).findings {
        let severity = finding.severity.as_str();
        text += &format!(
            "{severity} [{}]: {}\n  remedy: {}\n",
            finding.check, finding.problem, finding.remedy
        );
    }
    text
}

#[test]
fn healthy_cluster_passes_all_checks() {
    for settings in [by_hand(), managed()] {
        let report = apply(&healthy(&settings));
        assert!(report.findings.is_empty(), "{report:#?}");
        assert_eq!(report.checks, NODE_CHECKS);
    }
}

#[test]
fn sustained_cpu_pressure_is_a_warning() {
    let saturate = |facts: &mut Facts<'_>| facts.cpu_pressure = Some(0.9);
    check(&by_hand(), saturate, "warning cpu a", "90% in use");
}

#[test]
fn spaces_without_room_for_workflows_are_reported_once() {
    let fill = |facts: &mut Facts<'_>| {
        facts.workflow_quota = WorkflowQuota {
            full: ["team".parse().unwrap()].into(),
            nearly_full: ["other", "team"].map(|name| name.parse().unwrap()).into(),
        };
    };
    let expected = "error workflow_quota -, warning workflow_quota -";
    check(&by_hand(), fill, expected, "can start in space team");
    insta::assert_snapshot!(describe(&by_hand(), fill));
}

#[test]
fn nearly_full_storage_for_jobs_and_keys_is_a_warning() {
    let fill = |facts: &mut Facts<'_>| {
        facts.executions = Some(background::executions::Capacity {
            delayed_percent: 70,
            grouped_percent: 50,
            failed: background::executions::Usage {
                percent: 40,
                largest_space: Some("shop".to_owned()),
            },
            keys: background::executions::Usage {
                percent: 70,
                largest_space: None,
            },
            blobs: background::executions::Usage {
                percent: 70,
                largest_space: Some("shop".to_owned()),
            },
        });
    };
    let expected = "warning delayed_executions -, warning failed_jobs -, warning groups -, warning idempotency_keys -, warning job_blobs -";
    check(&by_hand(), fill, expected, "executions.delayed_bytes_max");
    insta::assert_snapshot!(describe(&by_hand(), fill));
}

#[test]
fn checks_without_facts_do_not_count_as_passed() {
    let settings = Settings::default();
    let facts = Facts {
        peers: Vec::new(),
        certificates: Vec::new(),
        domain_certificates: Vec::new(),
        etcd: Etcd::Unused,
        backup: Backup::Unscheduled,
        executions: None,
        failing_tasks: None,
        containers: None,
        ..healthy(&settings)
    };
    let expected = "client_tls cluster_secret cpu disk drains firewall memory nodes paused_functions queue records settings sign_up user_namespaces versions workflow_archives workflow_quota";
    assert_eq!(apply(&facts).checks.join(" "), expected);
}

#[test]
fn order_that_waits_for_a_limit_is_not_reported_as_failed() {
    let wait = |facts: &mut Facts<'_>| {
        let status = &mut facts.domain_certificates[0];
        status.state = CertificateState::Ordering;
        (status.expires_at_ms, status.renews_at_ms) = (None, None);
        status.error = Some("the order waits: a space may make 75 orders".into());
        status.next_attempt_at_ms = Some(NOW_MS + 2 * DAY_MS);
    };
    for text in [
        "shop.dev is delayed by a rate limit: a space may make 75 orders",
        "wait until 2024-10-06T00:00:00Z",
    ] {
        check(&by_hand(), wait, "warning domain_certificates -", text);
    }
}

#[test]
#[rustfmt::skip]
fn failed_and_expiring_certificates_of_domains_are_reported() {
    let hand = &by_hand();
    let warning = "warning domain_certificates -";
    let closed = |cause| vec![catalog::registry::ClosedRecord { space: "shop".parse().unwrap(), kind: "domain", id: "shop.dev".into(), cause }];
    check(hand, |f| f.closed_records = closed(catalog::registry::ClosedCause::MissingSecret("pw".parse().unwrap())), "error domains -", "secret pw does not exist");
    check(hand, |f| f.domain_certificates[0].error = Some("no A record".into()), warning, "no A record");
    check(hand, |f| f.domain_certificates[0].renews_at_ms = None, warning, "shop.dev expires at");
    check(hand, |f| f.domain_certificates[0].state = CertificateState::Expired, "error domain_certificates -", "shop.dev expired at");
}

#[test]
#[rustfmt::skip]
fn reserved_hosts_and_acme_without_a_listener_are_reported() {
    let mut settings = by_hand();
    check(&settings, |f| f.lacks_domain_listener = true, "warning domains -", "no node has listen.http");
    settings.domains.reserved = vec!["*.dev".into()];
    check(&settings, |_| (), "warning domains a", "shop.dev are not served");
}

#[test]
#[rustfmt::skip]
fn dead_nodes_and_closed_ports_are_told_apart() {
    let hand = &by_hand();
    let managed = &managed();
    let dead = |has_drained, accepts_tcp| vec![DeadPeer { name: "d".into(), address: address(), has_drained, accepts_tcp }];
    check(hand, |f| f.dead = dead(false, false), "error nodes d", "`hearth cluster remove d`, set up a replacement node");
    let report = apply(&Facts { dead: dead(false, false), ..healthy(hand) });
    assert!(!report.findings[0].remedy.contains("cluster.seeds"));
    check(managed, |f| f.dead = dead(false, false), "error nodes d", "hearth cluster remove d");
    check(hand, |f| f.dead = dead(true, false), "warning nodes d", "was stopped");
    check(hand, |f| f.dead = dead(false, true), "error ports d", "over UDP");
    check(hand, |f| f.seeds = vec![(address(), Open)], "error ports a", "over UDP");
    check(hand, |f| f.seeds = vec![(address(), Silent)], "error ports a", "its seed 192.0.2.2:7400");
    check(hand, |f| f.peers[0].reach = Silent, "error ports b", "allow TCP 7400 and UDP 7400");
    check(managed, |f| f.peers[0].join_port = Some((7401, Refused)), "error ports b", "TCP 7400,7401,7402,7403");
    check(managed, |f| f.peers[0].etcd_ports = vec![(7402, Open), (7403, Refused)], "error ports b", "TCP port 7403");
    let without_etcd = |reach| LivePeer { etcd_ports: vec![(7403, reach)], ..peer("d") };
    check(managed, |f| f.peers.push(without_etcd(Refused)), "", "");
    check(managed, |f| f.peers.push(without_etcd(Silent)), "warning ports d", "TCP port 7403");
}

#[test]
#[rustfmt::skip]
fn drained_machine_that_reboots_is_a_warning_unless_the_quorum_is_lost() {
    let settings = &managed();
    let stop = |facts: &mut Facts<'_>| {
        facts.dead = vec![DeadPeer { name: "b".into(), address: address(), has_drained: false, accepts_tcp: false }];
        members(facts)[1].0.status = None;
    };
    let reboot = |facts: &mut Facts<'_>| { stop(facts); facts.drained_dead.insert("b".into()); };
    check(settings, stop, "error etcd_members -, error nodes b", "is dead");
    let warnings = "warning etcd_members -, warning nodes b";
    check(settings, reboot, warnings, "hearth cluster undrain b");
    check(settings, |f| { reboot(f); f.dead[0].accepts_tcp = true; }, warnings, "is drained and down");
    let mut facts = healthy(settings);
    reboot(&mut facts);
    members(&mut facts)[2].0.status = None;
    let findings = apply(&facts).findings;
    let causes = findings.iter().map(|found| (found.severity.as_str(), found.caused_by.as_deref()));
    assert_eq!(Vec::from_iter(causes), [("error", None), ("warning", Some("b")), ("error", None), ("warning", Some("b"))]);
}

#[test]
fn setting_that_must_agree_is_named_with_its_values() {
    let own = by_hand();
    let mut other = by_hand();
    other.lambda.region = "eu-west-9".to_owned();
    let differ = |facts: &mut Facts<'_>| {
        facts.peers[0].settings = own.agreed_values();
        facts.peers[1].settings = other.agreed_values();
    };
    check(
        &own,
        differ,
        "warning settings -",
        "lambda.region must be the same on all nodes, but is \"eu-west-9\" on c; ",
    );
}

#[test]
fn full_stream_and_lost_archive_are_errors_with_a_remedy() {
    let fill = |facts: &mut Facts<'_>| facts.queue_overflow = Some("stream X is full".to_owned());
    check(&by_hand(), fill, "error queue -", "stream X is full");
    let id = protocol::ExecutionId::at(support::clock::now());
    let lose = |facts: &mut Facts<'_>| facts.lacking_archives.push(("shop".parse().unwrap(), id));
    let command = format!("hearth execution cancel {id} --space shop");
    check(&by_hand(), lose, "error workflow_archives -", &command);
}

#[test]
fn task_is_reported_once_its_failures_have_lasted() {
    use support::maintenance::{FailingTask, Task};

    let cases: [(&[Task], u64, &str); 6] = [
        (&[Task::ExecutionSweep], 44, ""),
        (&[Task::ExecutionSweep], 45, "warning maintenance a"),
        (&[Task::Volumes, Task::Volumes], 45, "warning maintenance a"),
        (&[Task::QueueDrift], 60, "error maintenance a"),
        (&[Task::BackupProbe], 0, ""),
        (
            &[Task::BackupAudit, Task::BackupProbe],
            60,
            "warning backup a",
        ),
    ];
    for (tasks, seconds, expected) in cases {
        let failing = tasks.iter().map(|&task| FailingTask {
            task,
            error: "no space left".to_owned(),
            lasted: Duration::from_secs(seconds),
            last_failed_at: tokio::time::Instant::now(),
        });
        let fail = |facts: &mut Facts<'_>| facts.failing_tasks = Some(failing.collect());
        let text = if expected.is_empty() {
            ""
        } else {
            "no space left"
        };
        check(&by_hand(), fail, expected, text);
    }
}

#[test]
fn damaged_records_and_stalled_deliveries_are_reported() {
    let damage =
        |facts: &mut Facts<'_>| facts.damaged_keys = vec!["functions/shop/web".to_owned(); 7];
    check(
        &by_hand(),
        damage,
        "warning records a",
        "functions/shop/web and 2 more",
    );
    let stall =
        |facts: &mut Facts<'_>| facts.delivery_problem = Some("the disk is full".to_owned());
    check(&by_hand(), stall, "error queue a", "the disk is full");
}

#[test]
fn paused_function_is_a_warning_with_its_backlog() {
    let pause = |facts: &mut Facts<'_>| {
        facts.paused_functions.push(background::PausedFunction {
            space: "shop".parse().unwrap(),
            function_id: "mail".parse().unwrap(),
            paused_at_ms: NOW_MS,
            queued: 12,
        });
    };
    for text in ["with 12 waiting", "function resume mail --space shop"] {
        check(&by_hand(), pause, "warning paused_functions a", text);
    }
}

fn backlog_since(oldest_at_ms: u64) -> background::backlog::GroupBacklog {
    background::backlog::GroupBacklog {
        space: "shop".parse().unwrap(),
        function_id: "mail".parse().unwrap(),
        waiting: 136,
        oldest_at_ms,
        oldest_group: Some("a\n".to_owned()),
    }
}

#[test]
fn group_is_a_warning_once_its_work_has_waited_long() {
    let settings = by_hand();
    let mut facts = healthy(&settings);
    facts.groups.push(backlog_since(NOW_MS - 899_000));
    assert_eq!(apply(&facts).findings, []);
    let stuck = |facts: &mut Facts<'_>| facts.groups.push(backlog_since(NOW_MS - 900_000));
    let text = r#"136 waiting in its groups, the oldest in group "a\n""#;
    check(&settings, stuck, "warning groups -", text);
}

#[test]
fn paused_function_reports_its_groups_once() {
    let pause = |facts: &mut Facts<'_>| {
        facts.groups.push(backlog_since(NOW_MS - DAY_MS));
        facts.paused_functions.push(background::PausedFunction {
            space: "shop".parse().unwrap(),
            function_id: "mail".parse().unwrap(),
            paused_at_ms: NOW_MS,
            queued: 1,
        });
    };
    let text = "1 waiting in the node's queue and 136 in its groups";
    check(&by_hand(), pause, "warning paused_functions a", text);
}

#[test]
fn unconfirmed_jump_of_the_clock_is_a_warning() {
    let jump = |facts: &mut Facts<'_>| facts.clock_jump_ms = 2 * DAY_MS;
    check(&by_hand(), jump, "warning clock a", "jumped ahead by 2days");
}

#[test]
fn clock_is_wrong_if_it_differs_from_most_peers() {
    let clocks = |leads: &[i64], expected, text| {
        let peers = leads.iter().map(|&lead| LivePeer {
            clock_lead_ms: Some(lead),
            ..peer("b")
        });
        check(&by_hand(), |f| f.peers = peers.collect(), expected, text);
    };
    clocks(&[999, 999], "", "");
    clocks(&[60_000, 0], "", "");
    clocks(&[2_000], "warning clock a", "2 s ahead of");
    clocks(&[-60_000, 0, -61_000], "error clock a", "60 s behind");
}

#[test]
#[rustfmt::skip]
fn disk_is_compared_with_its_reserve() {
    let disk = |free_bytes, free_inodes| Ok(Disk { size_bytes: 100 * GIB, free_bytes, free_inodes });
    let mut settings = by_hand();
    check(&settings, |f| f.disk = disk(4 * GIB, Some(1_000)), "", "");
    check(&settings, |f| f.disk = disk(3 * GIB, None), "warning disk a", "containers.disk_reserve");
    check(&settings, |f| f.disk = disk(GIB, None), "error disk a", "enlarge");
    check(&settings, |f| f.disk = disk(9 * GIB, Some(5)), "error disk a", "inodes");
    check(&settings, |f| f.disk = Err("gone".into()), "error disk a", "gone");
    settings.containers.disk_reserve = Some(ByteSize::b(0));
    check(&settings, |f| f.disk = disk(GIB, None), "", "");
    check(&settings, |f| f.disk = disk(0, None), "error disk a", "enlarge");
}

#[test]
#[rustfmt::skip]
fn certificate_is_judged_by_the_time_that_is_left() {
    let hand = &by_hand();
    let managed = &managed();
    let days = |used: u64, left: u64| Ok((NOW_MS - used * DAY_MS, NOW_MS + left * DAY_MS));
    check(hand, |f| f.certificates[0].validity = days(70, 20), "", "");
    check(hand, |f| f.certificates[0].validity = days(3, 3), "", "");
    check(hand, |f| f.certificates[0].validity = days(80, 10), "warning certificates a", "replace the file");
    check(hand, |f| f.certificates[0].validity = days(88, 2), "error certificates a", "expires at 2024-10-06T00:00:00Z");
    check(hand, |f| f.certificates[0].validity = days(90, 0), "error certificates a", "expired");
    check(hand, |f| f.certificates[0].validity = Ok((u64::MAX, u64::MAX)), "error certificates a", "not valid before");
    check(hand, |f| f.certificates[0].validity = Err("gone".into()), "error certificates a", "gone");
    check(managed, |f| f.certificates[0].validity = days(46, 44), "", "");
    check(managed, |f| f.certificates[0].validity = days(70, 20), "warning certificates a", "renews");
    check(managed, |f| f.certificates[0].validity = days(85, 5), "error certificates a", "renews");
}

#[test]
#[rustfmt::skip]
fn etcd_members_get_the_remedy_of_their_set_up() {
    let hand = &by_hand();
    let managed = &managed();
    let error = "error etcd_members -";
    let warning = "warning etcd_members -";
    check(hand, |f| members(f)[1].0.status = None, error, "etcdctl member remove 2");
    check(managed, |f| members(f)[1].0.status = None, error, "hearth cluster remove b");
    check(hand, |f| f.etcd = Etcd::Unreachable, "error etcd_members a", "etcdctl snapshot restore");
    check(managed, |f| f.etcd = Etcd::Unreachable, "error etcd_members a", "hearth cluster recover");
    let two_down = format!("error etcd_members a, {error}, {error}");
    check(hand, |f| for (member, _) in &mut members(f)[1..] { member.status = None; }, &two_down, "no quorum");
    check(hand, |f| status(f).errors = vec!["alarm:CORRUPT ".into()], error, "CORRUPT");
    check(hand, |f| members(f).truncate(2), warning, "two voters");
    check(managed, |f| { members(f).truncate(1); f.machines = 2; }, warning, "third machine");
    check(hand, |f| { members(f).truncate(1); f.machines = 1; }, "", "");
    let unasked = |name: &str| (MemberHealth { status: None, is_unasked: true, ..member(4, name).0 }, Duration::ZERO);
    check(hand, |f| members(f).push(unasked("d")), warning, "store.etcd.endpoints");
    check(hand, |f| members(f).push(unasked("")), error, "member 4 ");
    let learner = |seconds| (MemberHealth { is_learner: true, ..unasked("d").0 }, Duration::from_secs(seconds));
    check(hand, |f| members(f).push(learner(10)), "", "");
    check(hand, |f| members(f).push(learner(300)), warning, "etcdctl member promote 4");
    let shared = &Settings { machine: managed.machine.clone(), ..by_hand() };
    check(shared, |f| members(f)[1].0.status = None, error, "etcdctl member remove 2");
}

#[test]
#[rustfmt::skip]
fn etcd_size_is_compared_with_its_quota() {
    let hand = &by_hand();
    let managed = &managed();
    check(hand, |f| status(f).size = GIB * 17 / 10, "warning etcd_quota -", "etcdctl defrag");
    check(hand, |f| status(f).size = 2 * GIB, "error etcd_quota -, error queue -", "95%");
    check(managed, |f| status(f).size = 2 * GIB, "", "");
    check(managed, |f| status(f).size = 7 * GIB, "warning etcd_quota -", "80%");
    check(hand, |f| status(f).errors = vec!["memberID:2 alarm:NOSPACE ".into()], "error etcd_quota -", "alarm disarm");
}

#[test]
#[rustfmt::skip]
fn etcd_needs_tls_off_loopback() {
    let exposed = "warning etcd_tls -";
    for (host, expected) in [("127.0.0.1", ""), ("[::1]", ""), ("localhost", ""), ("192.0.2.1", exposed), ("etcd", exposed)] {
        let urls = vec![format!("http://{host}:2379")];
        let mut settings = by_hand();
        check(&settings, |f| members(f)[0].0.peer_urls.clone_from(&urls), expected, "");
        settings.store.etcd.endpoints = urls;
        check(&settings, |_| {}, expected, "");
    }
}

#[test]
#[rustfmt::skip]
fn backup_is_judged_by_its_interval() {
    let hand = &by_hand();
    let managed = &managed();
    let ago = |days: u64| (NOW_MS - days * DAY_MS).to_string();
    check(hand, |f| f.backup = Backup::Unscheduled, "", "");
    check(managed, |f| f.backup = Backup::Unscheduled, "warning backup -", "hearth cluster backup schedule DESTINATION");
    check(managed, |f| f.backup = Backup::Unknown, "", "");
    check(hand, |f| f.backup = backup_status(&ago(2), "null"), "", "");
    check(hand, |f| f.backup = backup_status(&ago(3), "null"), "error backup -", "over two intervals");
    check(hand, |f| f.backup = backup_status(&ago(1), "\"denied\""), "warning backup -", "denied");
    check(hand, |f| f.backup = backup_status("null", "\"denied\""), "error backup -", "denied");
    check(hand, |f| f.backup = backup_status("null", "null"), "warning backup -", "not finished");
    check(hand, |f| f.backup = Backup::Unreadable("no JSON".into()), "warning backup -", "no JSON");
}

#[test]
#[rustfmt::skip]
fn nodes_behind_the_cluster_version_are_named() {
    let settings = &by_hand();
    check(settings, |f| f.version.as_mut().unwrap().held_back_by = vec!["b".into(), "d".into()], "warning versions -", "at 0.2 until these nodes are upgraded: b, d");
    check(settings, |f| f.version.as_mut().unwrap().shut_out = vec!["d".into()], "error versions d", "older than the cluster version 0.2");
}

#[test]
#[rustfmt::skip]
fn unsafe_settings_are_warnings() {
    let mut settings = by_hand();
    check(&settings, |f| f.firewall_failure = Some("denied".into()), "warning firewall a", "CAP_NET_ADMIN");
    settings.auth.mode = AuthMode::Required;
    settings.auth.sign_up = SignUp::Open;
    settings.listen.functions = "0.0.0.0:3000".parse().unwrap();
    check(&settings, |_| {}, "warning client_tls a, warning sign_up a", "auth.sign_up");
    settings.auth.sign_up = SignUp::Admin;
    settings.listen.trusted_proxies = vec!["192.0.2.9".into()];
    check(&settings, |_| {}, "", "");
    settings.docker.firewall = false;
    check(&settings, |_| {}, "warning firewall a", "docker.firewall = true");
}

#[test]
#[rustfmt::skip]
fn missing_isolation_is_an_error_with_auth_until_it_is_accepted() {
    let no_firewall = |f: &mut Facts<'_>| f.firewall_failure = Some("denied".into());
    let no_namespaces = |f: &mut Facts<'_>| f.user_namespaces = Some(Err("denied".into()));
    let mut settings = by_hand();
    check(&settings, no_namespaces, "warning user_namespaces a", "denied");
    settings.auth.mode = AuthMode::Required;
    check(&settings, no_firewall, "error firewall a", "containers.require_firewall = false");
    check(&settings, no_namespaces, "error user_namespaces a", "containers.require_user_namespaces = false");
    settings.containers.require_firewall = false;
    check(&settings, no_firewall, "warning firewall a", "CAP_NET_ADMIN");
    check(&settings, no_namespaces, "error user_namespaces a", "are rejected");
    settings.containers.require_user_namespaces = false;
    check(&settings, no_namespaces, "warning user_namespaces a", "denied");
}

#[test]
#[rustfmt::skip]
fn drained_node_is_an_error_if_no_node_takes_work() {
    let settings = &managed();
    check(settings, |f| f.drained = vec!["b".into()], "warning drains b", "`hearth cluster undrain b`");
    check(settings, |f| { f.drained = vec!["a".into()]; f.has_working_node = false; }, "error drains a", "`hearth cluster undrain a`");
}

#[test]
#[rustfmt::skip]
fn unencrypted_or_incomplete_backup_is_an_error() {
    let now = NOW_MS.to_string();
    let plain = || serde_json::from_str(&format!(r#"{{"everyMs":1000,"lastSuccessAt":{now},"destination":"/b"}}"#)).unwrap();
    check(&by_hand(), |f| f.backup = Backup::Scheduled(plain()), "error backup -", "hearth cluster backup key");
    check(&by_hand(), |f| f.backup = backup_status(&now, r#"null,"lackingCode":1"#), "error backup -", "lacks code");
}

#[test]
#[rustfmt::skip]
fn warnings_of_the_last_backup_are_reported() {
    let warned = |at_ms: u64| backup_status(&at_ms.to_string(), r#"null,"warnings":["the backup lacks the code x"]"#);
    check(&by_hand(), |f| f.backup = warned(NOW_MS), "warning backup -", "lacks the code x");
    check(&by_hand(), |f| f.backup = warned(0), "error backup -, warning backup -", "lacks the code x");
}

#[test]
#[rustfmt::skip]
fn queue_in_etcd_is_reported_before_it_rejects_events() {
    let mut settings = by_hand();
    check(&settings, |f| status(f).used = GIB * 119 / 100, "", "");
    check(&settings, |f| status(f).used = GIB * 121 / 100, "warning queue -", "will be rejected at 75%");
    check(&settings, |f| status(f).used = GIB * 3 / 2 + 1, "error queue -", "are rejected");
    settings.queue.backend = Some(config::settings::QueueBackend::Embedded);
    check(&settings, |f| status(f).used = GIB * 3 / 2 + 1, "", "");
}

#[test]
fn dead_letters_are_reported_from_half_of_a_share() {
    use config::settings::QueueBackend;

    let command = "hearth dead-letter redrive --all --space shop";
    let mut settings = by_hand();
    for (backend, used, expected, text) in [
        (QueueBackend::Etcd, 0.49, "", ""),
        (QueueBackend::Etcd, 0.5, "warning queue -", "50% used"),
        (QueueBackend::Etcd, 1.2, "error queue -", command),
        (QueueBackend::Embedded, 0.5, "warning queue a", command),
    ] {
        settings.queue.backend = Some(backend);
        let fill = |facts: &mut Facts<'_>| {
            facts.fullest_dead_letter_share = Some(::queue::backend::DeadLetterShare {
                space: "shop".parse().unwrap(),
                function_id: "mail".parse().unwrap(),
                len: 7,
                used,
            });
        };
        check(&settings, fill, expected, text);
    }
}

#[test]
fn backlog_is_compared_with_the_share_of_one_function() {
    for (waiting, mebibytes, of_largest, expected) in [
        (39_000, 1, 39_000, ""),
        (41_000, 1, 41_000, "warning queue a"),
        (50_000, 1, 50_000, "error queue a"),
        (60_000, 1, 30_000, "warning queue a"),
        (90_000, 1, 30_000, "error queue a"),
        (100, 52, 100, "warning queue a"),
        (100, 64, 100, "error queue a"),
    ] {
        let fill = |facts: &mut Facts<'_>| {
            facts.queue_stats.waiting = waiting;
            facts.queue_stats.waiting_bytes = mebibytes << 20;
            facts.largest_backlog = Some(::queue::backend::Backlog {
                space: "shop".parse().unwrap(),
                function_id: "mail".parse().unwrap(),
                waiting: of_largest,
                leased: 0,
                oldest: UNIX_EPOCH,
                is_failing: false,
            });
        };
        let text = if expected.is_empty() {
            ""
        } else {
            "mail in space shop"
        };
        check(&by_hand(), fill, expected, text);
    }
}

#[test]
#[rustfmt::skip]
fn low_memory_of_the_machine_and_for_instances_are_warnings() {
    let hand = &by_hand();
    let memory = |available_bytes| Some(MachineMemory { total_bytes: 100 * GIB, available_bytes });
    check(hand, |f| f.machine_memory = memory(5 * GIB), "", "");
    check(hand, |f| f.machine_memory = memory(4 * GIB), "warning memory a", "kernel may soon kill");
    check(hand, |f| f.permanent_memory_mb = (901, 1000), "warning memory a", "901 of 1000 MiB");
}
