//! The migrations of single records, and runs on a store that fails or that others write to.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use boxed_async::boxed_async;
use protocol::Effect;
use serde_json::json;
use store::{FaultyStore, Listing, MemoryStore, Revision, Watch};
use tracing::{Event, Level, Metadata, Subscriber, span};

use super::*;
use crate::backup::{Backup, Records};
use crate::registry::subscriptions::created_at;
use crate::testing::vault;

/// A store with etcd's limits, which becomes unavailable after some commits.
#[derive(Debug)]
struct FailingStore {
    records: MemoryStore,
    commits_left: AtomicUsize,
    /// Whether the commit that fails is applied nevertheless.
    applies_last: bool,
}

#[boxed_async]
impl Store for FailingStore {
    async fn get(&self, key: &str) -> Result<Option<Entry>, store::Error> {
        self.records.get(key).await
    }

    async fn list(&self, prefix: &str) -> Result<Listing, store::Error> {
        self.records.list(prefix).await
    }

    async fn list_page(
        &self,
        prefix: &str,
        after: Option<&str>,
        max: usize,
    ) -> Result<Vec<Entry>, store::Error> {
        self.records.list_page(prefix, after, max).await
    }

    async fn commit(&self, transaction: Transaction) -> Result<Revision, store::Error> {
        let bytes = transaction.writes.iter().map(|write| match write {
            Write::Put(key, value) => key.len() + value.len(),
            Write::Delete(key) => key.len(),
        });
        assert!(bytes.sum::<usize>() < 3 << 19);
        assert!(transaction.writes.len() <= store::OPERATIONS_MAX);
        if self.commits_left.fetch_sub(1, Ordering::SeqCst) > 0 {
            return self.records.commit(transaction).await;
        }
        if self.applies_last {
            self.records.commit(transaction).await?;
        }
        Err(store::Error::Unavailable {
            why: "killed".to_owned(),
            effect: Effect::Interrupted,
        })
    }

    fn watch(&self, prefix: &str, after: Revision) -> Watch {
        self.records.watch(prefix, after)
    }

    fn staleness(&self) -> Duration {
        Duration::ZERO
    }
}

impl FailingStore {
    async fn new(records: &Records, commits: usize, applies_last: bool) -> Self {
        let store = Self {
            records: MemoryStore::new(),
            commits_left: AtomicUsize::new(commits),
            applies_last,
        };
        write(&store.records, records).await;
        store
    }
}

/// Counts the warnings that are logged.
#[derive(Default)]
struct WarningCounter(AtomicUsize);

impl Subscriber for WarningCounter {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() == Level::WARN
    }

    fn event(&self, _: &Event<'_>) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

fn with(mut record: Value, fields: &Value) -> Value {
    for (name, value) in fields.as_object().unwrap() {
        record[name] = value.clone();
    }
    record
}

fn container(id: &str, fields: &Value) -> Value {
    let record = json!({"space": "default", "functionId": id, "type": "container", "provider": {"image": "a"}});
    with(record, fields)
}

fn domain(fields: &Value) -> Value {
    let record = json!({"space": "default", "name": "a.example", "functionId": "f"});
    with(record, fields)
}

fn subscription() -> Subscription {
    Subscription::parse("default", br#"{"event": "paid", "functionId": "f"}"#).unwrap()
}

fn rule(name: &str) -> Value {
    json!({"name": name, "id": name, "issuer": "https://ci.example", "audience": "hearth", "subject": "s"})
}

fn with_password() -> Value {
    let placeholder = json!({"issuer": "urn:hearth:upgrade-required", "audience": "basicAuth"});
    json!({"basicAuth": {"user": "a", "secret": "b"}, "jwt": placeholder, "requires": ["basicAuth"]})
}

/// One record of each kind that has a migration. All of them have a field of a later version.
fn old_records() -> Records {
    let function = container("f", &json!({"sandbox": {"later": 1}}));
    let released = json!({"record": function, "version": 1, "domains": [domain(&with_password())], "subscriptions": [subscription()]});
    let version = with(function.clone(), &json!({"version": 1}));
    #[rustfmt::skip]
    let records = [
        ("functions/default/f", function),
        ("versions/default/f/0000000001", json!({"version": 1, "function": version, "publishedAtMs": 1, "digest": "d"})),
        ("releases/default/shop/0000000001", json!({"space": "default", "application": "shop", "number": 1, "author": "a", "createdAtMs": 1, "functions": {"f": released}})),
        ("applications/default/shop", json!({"space": "default", "name": "shop", "live": 1, "functions": {"f": 1}})),
        ("domains/default/a.example", domain(&with_password())),
        (subscription().key().as_str(), json!(subscription())),
        ("spaces/default", json!({"trustRules": [rule("old")]})),
    ].map(|(key, record)| (key.to_owned(), with(record, &json!({"later": 1}))));
    records.into()
}

fn numbered_functions(count: usize, fields: &Value) -> impl Iterator<Item = (String, Value)> {
    let ids = (0..count).map(|number| format!("f{number}"));
    ids.map(move |id| (Function::key_of("default", &id), container(&id, fields)))
}

/// Also checks that a second migration changes nothing.
fn migrated(mut records: Records) -> Records {
    migrate_export(&mut records);
    let mut again = records.clone();
    migrate_export(&mut again);
    assert_eq!(again, records);
    records
}

fn migrated_record(key: &str, record: Value) -> Value {
    migrated([(key.to_owned(), record)].into())[key].clone()
}

async fn write(store: &dyn Store, records: &Records) {
    for (key, record) in records {
        store.put(key, encode(record).into(), None).await.unwrap();
    }
}

async fn read(store: &dyn Store) -> Records {
    let entries = store.list("").await.unwrap().entries;
    let parsed = |entry: &Entry| (entry.key.clone(), entry.decode().unwrap());
    entries.iter().map(parsed).collect()
}

async fn run_all(store: &dyn Store) -> Result<(), Error> {
    let deferred = run(store, ClusterVersion::CURRENT, |_| false).await?;
    assert!(deferred.is_empty());
    Ok(())
}

/// The content of a store after an undisturbed run.
async fn expected(records: &Records) -> Records {
    let store = MemoryStore::new();
    write(&store, records).await;
    run_all(&store).await.unwrap();
    read(&store).await
}

#[test]
fn function_gets_safe_defaults_and_keeps_explicit_values() {
    let sandbox = json!({"userNamespace": true, "shortNames": true});
    let hops = json!({"hopsMax": 1000});
    let lambda = json!({"image": "a", "contract": "lambda"});
    #[rustfmt::skip]
    let cases = [
        (json!({}), json!({"sandbox": sandbox, "delivery": hops})),
        (json!({"sandbox": {"capabilities": ["CHOWN"]}}), json!({"sandbox": {"capabilities": ["CHOWN"], "userNamespace": true, "shortNames": true}, "delivery": hops})),
        (json!({"sandbox": {"capabilities": ["NET_RAW"]}}), json!({"sandbox": {"capabilities": ["NET_RAW"], "userNamespace": false, "shortNames": true}, "delivery": hops})),
        (json!({"sandbox": {"capabilities": ["NET_RAW"], "userNamespace": true, "shortNames": false}, "delivery": {"hopsMax": 0}}), json!({})),
        (json!({"sandbox": sandbox, "delivery": {"attempts": 2}}), json!({"delivery": {"attempts": 2, "hopsMax": 1000, "retryInWorkflows": false}})),
        (json!({"sandbox": sandbox, "delivery": hops, "provider": lambda}), json!({"scaling": {"freeze": false}})),
        (json!({"type": "process", "provider": {"command": ["a"]}}), json!({"delivery": hops})),
        (json!({"type": "http", "provider": {"url": "http://a.example/"}}), json!({})),
        (json!({"type": "of a later version"}), json!({})),
    ];
    for (fields, changes) in cases {
        let record = container("f", &fields);
        let migrated = migrated_record("functions/default/f", record.clone());
        assert_eq!(migrated, with(record, &changes), "{fields}");
    }
}

#[test]
fn function_with_todays_defaults_is_not_changed() {
    let lambda =
        json!({"provider": {"image": "a", "contract": "lambda"}, "delivery": {"attempts": 2}});
    for fields in [json!({}), lambda] {
        let mut function = Function::deserialize(container("f", &fields)).unwrap();
        function.apply_defaults(None);
        let migrated = migrated_record("functions/default/f", json!(function));
        assert_eq!(migrated, json!(function));
    }
}

#[test]
fn functions_that_share_volumes_with_the_hosts_root_get_no_user_namespace() {
    let function = |id: &str, names: &[&str], capabilities: &[&str]| {
        let volume = |name| json!({"path": format!("/{name}"), "sizeMb": 16, "shared": true});
        let volumes: BTreeMap<_, _> = names.iter().map(|name| (name, volume(name))).collect();
        let fields = json!({"volumes": volumes, "sandbox": {"capabilities": capabilities}});
        (Function::key_of("default", id), container(id, &fields))
    };
    let records = migrated(Records::from([
        function("a", &["cache"], &[]),
        function("b", &["cache", "data"], &[]),
        function("c", &["data"], &["NET_ADMIN"]),
        function("d", &["other"], &[]),
    ]));
    let values = records
        .values()
        .map(|record| &record["sandbox"]["userNamespace"]);
    assert_eq!(
        json!(Vec::from_iter(values)),
        json!([false, false, false, true])
    );
}

#[test]
fn domain_hides_debug_headers_unless_somebody_chose_them() {
    #[rustfmt::skip]
    let cases = [
        (json!({}), json!([false, true, "headers"])),
        (json!({"buffer": false, "timeoutScope": "response"}), json!([false, false, "response"])),
        (json!({"debugHeaders": true}), json!([true, true, "headers"])),
        (json!({"debugHeaders": true, "alias": "live"}), json!([false, true, "headers"])),
        (json!({"debugHeaders": true, "alias": "live", "buffer": true, "timeoutScope": "headers"}), json!([true, true, "headers"])),
    ];
    for (fields, expected) in cases {
        let record = migrated_record("domains/default/a.example", domain(&fields));
        let values = ["debugHeaders", "buffer", "timeoutScope"].map(|name| &record[name]);
        assert_eq!(json!(values), expected, "{fields}");
    }
}

#[test]
fn placeholder_is_removed_only_if_all_restrictions_are_met() {
    let jwt = json!({"issuer": "https://id.example", "audience": "a", "claims": {"hd": "b"}});
    let placeholder = with_password()["jwt"].clone();
    #[rustfmt::skip]
    let cases = [
        (with_password(), Value::Null),
        (json!({"jwt": placeholder, "effectiveJwt": jwt, "requires": ["jwt.claims"]}), jwt),
        (json!({"jwt": placeholder}), placeholder),
    ];
    for (fields, expected) in cases {
        let record = migrated_record("domains/default/a.example", domain(&fields));
        assert_eq!(record["jwt"], expected);
        assert_eq!(record["requires"], fields["requires"]);
        assert_eq!(record.get("effectiveJwt"), None);
    }
}

#[test]
fn trust_rules_get_the_default_triggers_and_keep_their_order() {
    let limited = with(rule("new"), &json!({"triggers": ["push"]}));
    let settings = json!({"trustRules": [rule("old")], "restrictedTrustRules": [limited]});
    let triggers = json!({"triggers": ["push", "workflow_dispatch", "web", "schedule", "release"]});
    assert_eq!(
        migrated_record("spaces/default", settings),
        json!({"restrictedTrustRules": [with(rule("old"), &triggers), limited]})
    );
}

#[test]
fn nested_records_are_migrated_and_unknown_fields_stay() {
    let records = migrated(old_records());
    assert!(records.values().all(|record| record["later"] == 1));
    let released = &records["releases/default/shop/0000000001"]["functions"]["f"];
    let version = &records["versions/default/f/0000000001"];
    for function in [&released["record"], &version["function"]] {
        let sandbox = json!({"later": 1, "userNamespace": true, "shortNames": true});
        assert_eq!(function["sandbox"], sandbox);
    }
    for record in [
        &released["subscriptions"][0],
        &records[&subscription().key()],
    ] {
        assert_eq!(record["delivery"]["whenFull"], "refuse");
    }
    assert_eq!(released["domains"][0].get("jwt"), None);
    let application = &records["applications/default/shop"];
    assert_eq!(application["releases"], json!({"1": {"f": 1}}));
}

#[tokio::test]
async fn run_that_is_killed_at_any_write_is_completed_by_the_next() {
    let records = old_records();
    let expected = expected(&records).await;
    // There is one commit for each kind, and one for the marker.
    for commits in 0..=records.len() {
        for applies_last in [false, true] {
            let store = FailingStore::new(&records, commits, applies_last).await;
            run_all(&store).await.unwrap_err();
            run_all(&store.records).await.unwrap();
            assert_eq!(read(&store).await, expected, "after {commits} commits");
        }
    }
}

#[tokio::test]
async fn many_and_large_records_stay_within_the_limits_of_etcd() {
    let large = json!({"later": "x".repeat(200_000)});
    for (count, fields) in [(1_000, json!({})), (10, large)] {
        let records: Records = numbered_functions(count, &fields).collect();
        let store = FailingStore::new(&records, usize::MAX, false).await;
        run_all(&store).await.unwrap();
        let stored = read(&store).await.into_values();
        let limited = stored.filter(|record| record["delivery"]["hopsMax"] == 1000);
        assert_eq!(limited.count(), count);
    }
}

#[tokio::test(start_paused = true)]
async fn two_nodes_migrate_at_once_and_keep_concurrent_changes() {
    let mut records = old_records();
    records.extend(numbered_functions(2, &json!({})));
    // The change arrives at each point of the runs in turn.
    for seconds in 0..10 {
        let store = FaultyStore::default();
        *store.commit_delay.lock() = Duration::from_secs(1);
        write(&*store.records, &records).await;
        let mut function = Function::deserialize(container("f0", &json!({}))).unwrap();
        function.set_hops_max(7);
        function.apply_defaults(None);
        let change = async {
            tokio::time::sleep(Duration::from_millis(seconds * 1000 + 500)).await;
            write(&*store.records, &[(function.key(), json!(function))].into()).await;
            let deleted = store.records.delete("functions/default/f1", None);
            deleted.await.unwrap();
        };
        let (first, second, ()) = tokio::join!(run_all(&store), run_all(&store), change);
        first.unwrap();
        second.unwrap();
        let mut expected = expected(&records).await;
        expected.insert(function.key(), json!(function));
        expected.remove("functions/default/f1");
        assert_eq!(read(&store).await, expected, "after {seconds} s");
    }
}

#[tokio::test]
async fn records_are_read_again_until_no_older_node_can_write() {
    let store = FaultyStore::default();
    run(&store, ClusterVersion::V0_2, |_| false).await.unwrap();
    assert_eq!(read(&store).await, Records::new());

    write(&store, &old_records()).await;
    run_all(&store).await.unwrap();
    assert_eq!(read(&store).await, expected(&old_records()).await);

    // With the marker, a run does not even look at the records.
    write(&store, &old_records()).await;
    let before = store.list("").await.unwrap();
    run_all(&store).await.unwrap();
    assert_eq!(store.list("").await.unwrap(), before);

    // A restore brings back old records, and removes the marker.
    store.delete(MARKER_KEY, None).await.unwrap();
    run_all(&store).await.unwrap();
    let function = &read(&store).await["functions/default/f"];
    assert_eq!(function["sandbox"]["userNamespace"], true);
}

#[tokio::test]
async fn deferred_functions_keep_their_instances_until_they_are_committed() {
    let store = MemoryStore::new();
    let records = old_records();
    write(&store, &records).await;
    let deferred = run(&store, ClusterVersion::CURRENT, |_| true)
        .await
        .unwrap();
    let stored = read(&store).await;
    let unchanged = stored
        .iter()
        .filter(|(key, record)| records[*key] == **record);
    assert_eq!(
        Vec::from_iter(unchanged.map(|(key, _)| key)),
        ["functions/default/f", "versions/default/f/0000000001"]
    );
    for function in deferred {
        assert!(!function.before.has_user_namespace() && function.after.has_user_namespace());
        function.commit(&store).await.unwrap();
    }
    let deferred = run(&store, ClusterVersion::CURRENT, |_| true)
        .await
        .unwrap();
    assert!(deferred.is_empty());
    assert_eq!(read(&store).await, expected(&records).await);
}

#[tokio::test]
async fn warning_about_the_hosts_root_is_logged_once() {
    let warnings = Arc::new(WarningCounter::default());
    let _guard = tracing::subscriber::set_default(Arc::clone(&warnings));
    let store = MemoryStore::new();
    let fields = json!({"sandbox": {"capabilities": ["NET_ADMIN"]}});
    write(&store, &numbered_functions(1, &fields).collect()).await;
    let pass = || run(&store, ClusterVersion::CURRENT, |_| true);

    // The second result is stale by the time it is committed, as if another node had been faster.
    let deferred = [pass().await.unwrap(), pass().await.unwrap()];
    assert_eq!(warnings.0.load(Ordering::SeqCst), 0);
    for function in deferred.into_iter().flatten() {
        function.commit(&store).await.unwrap();
    }
    assert!(pass().await.unwrap().is_empty());
    assert_eq!(warnings.0.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn subscription_keeps_its_place_in_the_order_of_creation() {
    let store = MemoryStore::new();
    write(&store, &old_records()).await;
    let key = subscription().key();
    let before = store.get(&key).await.unwrap().unwrap();
    run_all(&store).await.unwrap();
    let after = store.get(&key).await.unwrap().unwrap();
    assert!(after.revision > before.revision);
    assert_eq!(created_at(&after), before.revision);
}

#[tokio::test]
async fn damaged_records_stay_and_block_no_others() {
    let store = MemoryStore::new();
    write(&store, &old_records()).await;
    let mut damaged = Vec::new();
    for prefix in records::PREFIXES {
        for (number, value) in ["{", "[]", "7", r#"{"functions":{"f":1}}"#]
            .into_iter()
            .enumerate()
        {
            let key = format!("{prefix}damaged/{number}");
            let revision = store.put(&key, value.into(), None).await.unwrap();
            damaged.push((key, revision));
        }
    }
    run_all(&store).await.unwrap();
    for (key, revision) in damaged {
        assert_eq!(store.get(&key).await.unwrap().unwrap().revision, revision);
        store.delete(&key, None).await.unwrap();
    }
    assert_eq!(read(&store).await, expected(&old_records()).await);
}

#[tokio::test]
async fn import_migrates_its_records_and_can_be_repeated() {
    let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
    run_all(&*store).await.unwrap();
    let backup = Backup::new(Arc::clone(&store), vault(&store));
    for written in [old_records().len(), 0] {
        let imported = backup.import(&old_records(), "other", None).await.unwrap();
        assert_eq!(imported.written, written);
    }
    assert_eq!(backup.export().await.unwrap(), migrated(old_records()));
}
