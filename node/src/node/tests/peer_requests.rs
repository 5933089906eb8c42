//! The requests between nodes: their bytes, which neighbouring versions rely on, and their handlers.

use std::assert_matches;
use std::collections::HashSet;
use std::time::Duration;

use actors::requests::*;
use alerts::requests::*;
use blob_store::requests::*;
use bytes::Bytes;
use doctor::requests::*;
use monitor::requests::*;
use peer_requests::{Body, Kind, PeerRequest, Rejection};
use reqwest::Method;
use serde_json::json;
use tokio::time::{sleep, timeout};
use volumes::requests::*;

use super::cluster::{Cluster, POLL_INTERVAL, TIMEOUT};

/// The parts that several examples share. Each may use later ones.
const PARTS: &[(&str, &str)] = &[
    (
        "$IMAGE",
        r#"{"sha256":"$DIGEST","config":$BLOB,"layers":[$BLOB]}"#,
    ),
    ("$BLOB", r#"{"sha256":"$DIGEST","size":1}"#),
    (
        "$ARCHIVE",
        r#"{"sha256":"$DIGEST","size":1,"unpackedSize":2}"#,
    ),
    (
        "$VOLUME",
        r#"{"space":"shop","name":"v","sizeMb":16,"nodeId":"n1","nodeName":"n1","disk":"$KEY","generation":1,"isInitialized":true,"createdAtMs":2}"#,
    ),
    (
        "$OPERATION",
        r#"{"id":"n1.1","step":"queued","doneBytes":0,"totalBytes":1,"hasEnded":false,"error":null,"notes":[],"backup":null}"#,
    ),
    (
        "$FUNCTION",
        r#"{"space":"shop","functionId":"f","type":"http","provider":{"url":"http://example.test/"}}"#,
    ),
    (
        "$SECRET",
        r#"{"space":"shop","name":"token","version":"1","sealed":"x","createdAtMs":1,"updatedAtMs":2}"#,
    ),
    (
        "$FILTER",
        r#"{"space":"shop","function":"f","since_ms":1,"until_ms":2,"text":null,"invocation":null,"status":null,"limit":3}"#,
    ),
    (
        "$FOUND",
        r#"{"Ok":{"records":[],"is_truncated":false,"is_partial":false,"dropped":0}}"#,
    ),
    ("$SELECTION", r#"{"space":"shop","filter":{"ids":["1"]}}"#),
    ("$TRACKER", r#"{"clock":1,"alerts":{},"attempts":{}}"#),
    (
        "$COUNTS",
        r#"{"calls":1.0,"errors":0.0,"forwards":{"n2":1.0},"durations":{"3":1.0}}"#,
    ),
    ("$UUID", "01a21f43-703a-7de3-bff6-b2553d68ccdc"),
    ("$DIGEST", "$KEY$KEY"),
    ("$KEY", "0123456789abcdef0123456789abcdef"),
];

macro_rules! examples {
    ($($type:ident: $request:literal => $($response:literal),+;)*) => {
        [$((Kind::$type, changed::<$type>($request, &[$($response),+]))),*]
    };
}

/// An example that fails here is a message that the previous version cannot read or write. Do not adapt it.
#[test]
fn requests_and_responses_keep_their_bytes() {
    let results = examples! {
        StartJob: "start-job 9223372036854775809" => "true", "false";
        WithdrawCall: r#"withdraw-call "call-1""# => "true", "false";
        Standby: r#"standby [{"change":1,"function":$FUNCTION,"secrets":[$SECRET],"replaces":["$KEY"],"share":1.0,"urgency":"StopFirst"}]"#
            => r#"[{"old":1,"ready":0,"has_route":false,"state":"Starting"}]"#;
        RestartFunction: r#"restart-function {"id":1,"space":"shop","function_id":"f","may_stop_first":false}"#
            => r#"{"instances":2,"phase":"Full","has_stopped_first":false,"failure":null}"#;
        ReadDisks: "disks" => r#"{"node_id":"n1","node_name":"n1","labels":{},"available_bytes":{"Ok":1},"disks":[]}"#;
        ExposesSignUp: "exposes-sign-up" => "true";
        ResolveLocalImage: "local-image app:1" => r#"["sha256:$DIGEST"]"#;
        ReadImageVolumes: r#"image-volumes ["shop","app:1","sha256:$DIGEST",true]"# => r#"["/data"]"#, "null";
        FindMissingIsolation: "missing-isolation" => "the firewall", "";
        CanBuild: "can-build" => "true", "false";
        RunBuildStep: r#"run-build-step {"origin":"n1","id":1,"step":{"space":"shop","is_admin":false,"request":{"layers":["$DIGEST"],"architecture":"amd64","command":["make"],"env":[],"secrets":{"pip":"x"},"noCache":false,"directories":[]}}}"#
            => r#"{"Ok":{"layer":"$DIGEST","isCached":false,"directories":{}}}"#, r#"{"Err":{"Busy":"it is full"}}"#;
        RelayStepEvent: r#"relay-step-event [1,{"output":"YQ=="}]"# => "true", "false";

        ReadArchive: r#"{"ReadArchive":{"space":"shop","archive":$ARCHIVE,"offset":0,"len":1}}"# => "\0", "";
        ReadBlob: r#"{"ReadBlob":{"space":null,"blob":$BLOB,"offset":0,"len":1}}"# => "\0", "";
        ReadManifest: r#"{"ReadManifest":{"space":"shop","sha256":"$DIGEST"}}"# => "$IMAGE", "";
        CanExportImage: r#"{"CanExportImage":{"sha256":"$DIGEST","architecture":"x86_64"}}"# => "true", "cached", "";
        CopyArchive: r#"{"CopyArchive":{"space":"shop","archive":$ARCHIVE}}"# => "", "the disk is full";
        CopyImage: r#"{"CopyImage":{"image":$IMAGE}}"# => "", "the disk is full";
        ExportImage: r#"{"ExportImage":{"sha256":"$DIGEST"}}"# => "$IMAGE", "the disk is full";
        ExportCachedImage: r#"{"ExportCachedImage":{"sha256":"$DIGEST"}}"# => "$IMAGE", "the disk is full";
        ReadJobBlob: r#"read-job-blob {"id":"$UUID","offset":0,"len":1}"# => "\0", "";
        CopyJobBlob: r#"copy-job-blob {"id":"$UUID","space":"shop","sha256":"$DIGEST","size":1}"# => "", "the disk is full";
        FindJobBlobs: r#"find-job-blobs ["$UUID"]"# => r#"["$UUID"]"#, "[]";

        SyncAlerts: r#"{"alerts.sync":$TRACKER}"# => r#"{"role":"sender","isStarting":false,"tracker":$TRACKER}"#;
        RelayAlert: r#"{"alerts.relay":{"version":"1","body":"text"}}"# => r#"{"Ok":null}"#, r#"{"Err":{"NotSent":"no route"}}"#;

        ReportVolumes: r#"volume-operations:"Report""#
            => r#"+{"id":"n1","name":"n1","labels":{},"available_bytes":{"Ok":1},"idle_available_bytes":1,"disks":[],"operations":[["shop","v",$OPERATION]],"fetches_images":true,"imports_live_copies":true}"#;
        StartOperation: r#"volume-operations:{"Start":{"space":"shop","name":"v","task":{"Move":{"node":"n2"}}}}"#
            => "+$OPERATION", r#"-{"Conflict":"it is busy"}"#;
        FindOperation: r#"volume-operations:{"Operation":{"space":"shop","id":"n1.1"}}"# => "+$OPERATION", "+null";
        ListBackups: r#"volume-operations:{"Backups":{"space":"shop","name":"v","from":null}}"# => "+[]";
        FindBackup: r#"volume-operations:{"FindsBackup":{"space":"shop","name":"v","snapshot":"1"}}"# => "+true";
        FindPassword: r#"volume-operations:{"Password":{"fingerprint":"1"}}"# => r#"+"key""#, "+null";
        FetchPassword: r#"volume-operations:"FetchPassword""# => "+null";
        FetchImage: r#"volume-operations:{"FetchImage":{"volume":$VOLUME,"operation":"n1.1"}}"# => "+null";
        ImportDisk: r#"volume-operations:{"Import":{"label":$VOLUME,"operation":"n1.1"}}"# => "+null";
        ReadChunk: r#"volume-operations:{"Read":{"disk":"$KEY","offset":0}}"# => "+\0", "+";
        ReconcileDisks: r#"volume-operations:"Reconcile""# => "+null";

        ReadActivity: r#""Activity""# => r#"{"now":$COUNTS,"functions":[],"dead_letters":1,"store_staleness_seconds":0.5}"#;
        ReadHistory: r#"{"History":{"scope":{"Function":["shop","f"]},"range":"hour"}}"#
            => r#"{"last_step":1,"steps":{"1":$COUNTS},"failures":[]}"#;
        ReadEventSteps: r#"{"EventSteps":{"space":"shop","id":null}}"#
            => r#"[{"atMs":1,"node":"n1","eventId":"1","eventType":"t","state":"queued"}]"#;
        CountQueued: r#"{"Queued":"shop"}"# => r#"{"f":1}"#;
        SearchLines: r#"{"Lines":$FILTER}"# => "$FOUND", r#"{"Err":"it is busy"}"#;
        SearchOldestLines: r#"{"OldestLines":$FILTER}"# => "$FOUND";
        SearchCalls: r#"{"Calls":$FILTER}"# => "$FOUND";
        SearchDeadLetters: r#"{"SearchDeadLetters":{"selection":$SELECTION,"limit":1}}"#
            => r#"{"total":0,"reasons":[],"deadLetters":[],"missing":[]}"#;
        ChangeDeadLetters: r#"{"ChangeDeadLetters":{"selection":$SELECTION,"change":"Redrive"}}"#
            => r#"{"changed":1,"remaining":0,"missing":[]}"#;

        RunChecks: r#""Findings""# => r#"{"checks":["disk"],"findings":[]}"#;
        Probe: r#""Probe""# => r#"{"now_ms":1,"join_port":null,"etcd_ports":[2379],"lacks_domain_listener":false,"settings":{}}"#;
        ReadWorkloads: r#""Workloads""# => r#"{"is_reliable":true,"functions":[]}"#;
        ReadSuspects: r#""Suspects""# => r#"{"functions":[["shop","f"]],"backlogs":[],"long_runs":[]}"#;
        ReadResults: r#"{"Results":{"functions":[["shop","f"]],"schedules":[]}}"# => r#"{"series":[],"usual_runs":[]}"#;
    };
    let changed = Vec::from_iter(results.iter().filter(|(_, changed)| !changed.is_empty()));
    assert!(changed.is_empty(), "{changed:#?}");
    let covered = HashSet::<Kind>::from_iter(results.iter().map(|(kind, _)| *kind));
    let without_example = Kind::ALL.iter().find(|kind| !covered.contains(*kind));
    assert_eq!(without_example, None);
}

/// Decodes and encodes a request and its responses, and returns the results that differ from their input.
fn changed<R: PeerRequest>(request: &str, responses: &[&str]) -> Vec<Result<Bytes, String>> {
    let expand = |text: &str| {
        let parts = PARTS.iter();
        Bytes::from(parts.fold(text.to_owned(), |text, (name, part)| {
            text.replace(name, part)
        }))
    };
    let request = expand(request);
    let mut pairs = vec![(
        R::from_message(&request).map(|request| request.to_message()),
        request,
    )];
    for response in responses {
        let response = expand(response);
        pairs.push((
            R::Response::decode(response.clone()).map(|response| response.encode()),
            response,
        ));
    }
    pairs.retain(|(output, input)| output.as_ref() != Ok(input));
    pairs.into_iter().map(|(output, _)| output).collect()
}

#[tokio::test(start_paused = true)]
async fn node_handles_every_request_and_names_a_dead_peer_as_missing() {
    let mut cluster = Cluster::start().await;
    for kind in Kind::ALL {
        // Only a handler decodes a request, so an invalid one finds it without running it.
        let invalid = [kind.name().as_bytes(), &b"\xff"[..]].concat();
        let result = cluster.handlers(0).dispatch(invalid.into()).await;
        assert_matches!(result, Err(Rejection::Malformed(_)), "{kind:?}");
    }

    let client = cluster.client(0);
    let read = async |path: &str| client.admin(Method::GET, path, None).await.unwrap();
    assert_eq!(read("cluster/activity").await["missing"], json!([]));
    assert_eq!(read("cluster/attention").await["uncheckedNodes"], json!([]));
    cluster.stop_with_time_left(1, Duration::ZERO).await;
    let dead = json!([{"node": "n1", "error": "the node is dead"}]);
    for path in ["cluster/activity", "cluster/history"] {
        let names_it = async {
            while read(path).await["missing"] != dead {
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(TIMEOUT, names_it).await.expect(path);
    }
    assert_eq!(
        read("cluster/attention").await["uncheckedNodes"],
        json!(["n1"])
    );
    cluster.stop().await;
}
