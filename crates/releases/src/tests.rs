use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use accounts::Caller;
use catalog::testing::TestCatalog;
use catalog::{AliasPrecondition, Backup, Capabilities, Catalog, Error, Rules};
use parking_lot::Mutex;
use protocol::application::{Application, Release, ReleasePlan, ReleaseStatus, ReleaseView};
use protocol::{
    Alias, Component, Domain, Effect, ErrorCode, Failure, Function, FunctionId, Record,
    ScheduleRecord, Space, Subscription, Version,
};
use serde_json::{Value, json};
use store::{MemoryStore, Store};

use super::*;

mod defaults;
mod image_volumes;
mod manual_guards;
mod migrations;
mod private_ports;
mod privileges;
mod protected_memory;
mod protection;
mod retention;
mod rollback;
mod rollback_guards;
mod scheduled_jobs;
mod secrets;
mod volumes;
mod waiting;

/// Records what it runs, and rejects programs whose name contains `broken`.
#[derive(Default)]
struct Runs(Mutex<Vec<String>>);

impl Runs {
    fn run(&self, kind: &str, function: &Function) -> Result<(), Rejection> {
        let provider = &json!(function)["provider"];
        let program = provider
            .get("entrypoint")
            .unwrap_or_else(|| &provider["command"])[0]
            .to_string();
        let program = program.trim_matches('"');
        self.0.lock().push(format!("{kind} {program}"));
        if !program.contains("broken") {
            return Ok(());
        }
        Err(Rejection {
            why: "it broke".to_owned(),
            field: None,
            output: Some("traceback".to_owned()),
        })
    }
}

impl Verifier for Runs {
    async fn run_command(
        &self,
        _: protocol::application::ReleaseId,
        function: &Function,
    ) -> Result<Option<String>, Rejection> {
        self.run("run", function).map(|()| None)
    }

    async fn check(&self, candidate: &Candidate) -> Result<(), Rejection> {
        match candidate.check {
            protocol::application::VersionCheck::Starts => self.run("start", &candidate.function),
            _ => self.run("check", &candidate.function),
        }
    }
}

/// A registry that has every image, until it is closed.
#[derive(Debug, Default)]
struct Images {
    is_closed: AtomicBool,
    capacities: Vec<catalog::NodeCapacity>,
    /// The `VOLUME` paths by image; `None` if they cannot be read.
    volumes: std::collections::BTreeMap<&'static str, Option<Vec<&'static str>>>,
}

#[boxed_async::boxed_async]
impl Capabilities for Images {
    async fn resolve_image(&self, image: &str) -> Result<String, Failure> {
        if self.is_closed.load(Ordering::SeqCst) {
            let code = ErrorCode::ImageNotFound;
            let effect = Effect::Refused;
            return Err(Failure::new(code, Component::Provider, effect, "closed"));
        }
        let index = self.volumes.keys().position(|name| *name == image);
        Ok(format!("sha256:{:064}", index.map_or(0, |index| index + 1)))
    }

    async fn resolve_public_image(&self, image: &str) -> Result<String, Failure> {
        self.resolve_image(image).await
    }

    async fn image_volumes(
        &self,
        pull: protocol::image::ImagePull<'_>,
    ) -> Result<Vec<String>, Failure> {
        self.resolve_image(pull.image).await?;
        match self.volumes.get(pull.image) {
            Some(Some(paths)) => Ok(paths.iter().map(|path| (*path).to_owned()).collect()),
            Some(None) => Err(Failure::new(
                ErrorCode::EngineUnavailable,
                Component::Provider,
                Effect::Refused,
                "no answer",
            )),
            None => Ok(Vec::new()),
        }
    }

    async fn volume_nodes(&self) -> Vec<Result<catalog::VolumeNode, String>> {
        vec![Ok(catalog::VolumeNode {
            id: "n1".parse().unwrap(),
            name: "n1".to_owned(),
            labels: [].into(),
            available_bytes: Ok(1 << 30),
            disks: Vec::new(),
        })]
    }

    fn node_capacities(&self) -> Vec<catalog::NodeCapacity> {
        self.capacities.clone()
    }

    fn allows_processes(&self) -> bool {
        false
    }
}

struct Shop {
    node: TestCatalog,
    releases: Releases,
    store: Arc<dyn Store>,
    runs: Runs,
}

impl Shop {
    fn start() -> Self {
        let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
        let node = TestCatalog::start(Arc::clone(&store));
        Self {
            releases: Releases::new(node.catalog.clone()),
            node,
            store,
            runs: Runs::default(),
        }
    }

    fn with_images(images: Arc<Images>) -> Self {
        let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
        let node = TestCatalog::start_with(Arc::clone(&store), images);
        Self {
            releases: Releases::new(node.catalog.clone()),
            node,
            store,
            runs: Runs::default(),
        }
    }

    async fn begin(&self, request: ReleaseRequest) -> Result<(ReleasePlan, Option<Deploy>), Error> {
        Box::pin(self.releases.begin(&request)).await
    }

    async fn refusal(&self, request: ReleaseRequest) -> String {
        let before = self.store.list("").await.unwrap();
        let error = self.begin(request).await.unwrap_err();
        assert_eq!(self.store.list("").await.unwrap(), before);
        error.to_string()
    }

    /// What a release asks the user to confirm.
    async fn question(&self, request: ReleaseRequest) -> String {
        let error = self.begin(request.clone()).await.unwrap_err();
        assert_eq!(
            error.reason(),
            Some(protocol::Reason::ConfirmationRequired),
            "{error}"
        );
        self.refusal(request).await
    }

    /// Runs a release to completion.
    async fn apply(&self, request: ReleaseRequest) -> ReleaseView {
        let (plan, deploy) = self.begin(request).await.unwrap();
        deploy.unwrap().run(&self.runs).await.unwrap();
        self.release(plan.release.unwrap().number).await
    }

    async fn release(&self, number: u64) -> ReleaseView {
        let release = self.releases.get("default", "shop", number);
        release.await.unwrap()
    }

    async fn ids<R: Rules>(&self) -> Vec<String> {
        let all = self.node.catalog.list::<R>("default").await.unwrap();
        all.iter()
            .map(|stored| stored.record.id().to_string())
            .collect()
    }

    async fn versions(&self, id: &str) -> Vec<u32> {
        let all = self.node.catalog.versions("default", id).await.unwrap();
        all.iter()
            .map(|stored| stored.record.version.number())
            .collect()
    }

    /// The program that the alias `live` runs, by the node's registry.
    fn live(&self, id: &str) -> Value {
        let space: Space = Space::default_space();
        let id: FunctionId = id.parse().unwrap();
        let registry = self.node.registry.get();
        let live = "live".parse().unwrap();
        let version = registry.resolve(&space, &id, &live, |_| None, 0.0).unwrap();
        let function = &*registry.at(&space, &id, version).unwrap().function;
        json!(function)["provider"]["command"][0].clone()
    }
}

fn record(program: &str) -> Value {
    json!({"type": "process", "provider": {"command": [program]}})
}

/// The spec of a function that runs an image.
fn container(image: &str) -> Value {
    json!({"function": {"type": "container", "provider": {"image": image}}})
}

fn unowned(id: &str) -> Function {
    Function::parse("default", Some(id), record("hand").to_string().as_bytes()).unwrap()
}

/// The spec of a function, with a route.
fn serving(program: &str, path: &str) -> Value {
    let route = json!({"event": "http", "method": "GET", "path": path});
    json!({"function": record(program), "subscriptions": [route], "check": {"health": "/"}})
}

fn request(source: ReleaseSource) -> ReleaseRequest {
    ReleaseRequest {
        space: Space::default_space(),
        name: "shop".parse().unwrap(),
        author: "ada@example.com".to_owned(),
        source,
        mode: ReleaseMode::Apply,
        is_confirmed: false,
    }
}

fn confirmed(request: ReleaseRequest) -> ReleaseRequest {
    ReleaseRequest {
        is_confirmed: true,
        ..request
    }
}

fn spec(spec: Value) -> ReleaseRequest {
    request(ReleaseSource::Spec(serde_json::from_value(spec).unwrap()))
}

fn deploy(functions: Value) -> ReleaseRequest {
    spec(json!({"functions": functions}))
}

fn changes(release: &ReleaseView) -> Vec<String> {
    let all = release.changes.iter();
    all.map(|change| {
        format!(
            "{} {} {} {}",
            change.action,
            change.kind,
            change.name,
            change.fields.join(",")
        )
    })
    .map(|line| line.trim_end().to_owned())
    .collect()
}

#[tokio::test]
async fn deploy_creates_all_records_and_a_repeat_or_dry_run_stores_nothing() {
    let shop = Shop::start();
    let mut web = serving("one", "/");
    web["function"]["scaling"] = json!({"min": 2});
    web["domains"] = json!(["shop.localhost"]);
    web["schedules"] = json!([{"scheduleId": "nightly", "cron": "0 3 * * *"}]);
    web["release"] = json!(["migrate"]);
    let request = deploy(json!({"web": web}));
    let dry_run = ReleaseRequest {
        mode: ReleaseMode::DryRun,
        ..request.clone()
    };
    let (plan, _) = shop.begin(dry_run).await.unwrap();
    assert_eq!(shop.store.list("").await.unwrap().entries, []);

    let release = shop.apply(request.clone()).await;
    assert_eq!(release.status, ReleaseStatus::Live);
    assert_eq!(plan.changes, release.changes);
    let expected = [
        "create function web",
        "create domain shop.localhost",
        "create subscription GET /",
        "create schedule nightly",
    ];
    assert_eq!(changes(&release), expected);
    assert_eq!(*shop.runs.0.lock(), ["run migrate", "check one"]);
    assert_eq!(
        shop.versions("web").await,
        [2],
        "that of the command is gone"
    );
    let registry = shop.node.registry.get();
    let all = registry.iter().chain(registry.published());
    let mins: Vec<_> = all
        .map(|registered| registered.function.scaling().min)
        .collect();
    assert_eq!(mins, [0, 2]);
    assert_eq!(
        registry.release_of("default", "web", Version::new(2), u64::MAX),
        Some(1)
    );

    let before = shop.store.list("").await.unwrap();
    let (plan, repeat) = shop.begin(request).await.unwrap();
    assert!(plan.changes.is_empty() && repeat.is_none(), "{plan:?}");
    assert_eq!(shop.store.list("").await.unwrap(), before);
}

#[tokio::test]
async fn failed_release_leaves_only_what_served_before() {
    let shop = Shop::start();
    shop.apply(deploy(json!({"web": serving("one", "/")})))
        .await;
    let mut migrating = serving("two", "/");
    migrating["release"] = json!(["broken"]);
    for (web, field) in [(serving("broken", "/"), "check"), (migrating, "release")] {
        let functions = json!({"web": web, "api": serving("api", "/api")});
        let failed = shop.apply(deploy(functions)).await;
        assert_eq!(failed.status, ReleaseStatus::Failed);
        assert_eq!(
            failed.error,
            Some(format!("functions.web.{field}: it broke"))
        );
        assert_eq!(failed.output.as_deref(), Some("traceback"));
        assert_eq!(shop.live("web"), "one");
        assert_eq!(shop.ids::<Function>().await, ["web"]);
        assert_eq!(shop.ids::<Subscription>().await, ["http,GET,%2F"]);
        assert_eq!(shop.versions("web").await, [1]);
    }
}

#[tokio::test]
async fn changed_command_or_check_runs_without_a_new_version() {
    let shop = Shop::start();
    let mut web = serving("one", "/");
    shop.apply(deploy(json!({"web": web}))).await;
    shop.runs.0.lock().clear();
    for (field, value) in [
        ("release", json!(["migrate"])),
        ("check", json!({"health": "/up"})),
    ] {
        web[field] = value;
        let release = shop.apply(deploy(json!({"web": web}))).await;
        assert_eq!(changes(&release), [format!("update function web {field}")]);
    }
    assert_eq!(
        *shop.runs.0.lock(),
        ["run migrate", "check one", "check one"]
    );
    assert_eq!(shop.versions("web").await, [1]);

    let registry = shop.node.registry.get();
    let release_at = |at_ms| registry.release_of("default", "web", Version::new(1), at_ms);
    assert_eq!([release_at(0), release_at(u64::MAX)], [Some(1), Some(3)]);

    // Neither a rollback nor a skipped check makes the command look new.
    shop.apply(request(ReleaseSource::Rollback(None))).await;
    web["check"] = Value::Null;
    let (plan, _) = shop.begin(deploy(json!({"web": web}))).await.unwrap();
    assert_eq!(plan.changes, []);
}

#[tokio::test]
async fn pause_outlasts_releases_and_rollbacks_and_is_no_change() {
    let shop = Shop::start();
    let catalog = &shop.node.catalog;
    let release = |program: &str| deploy(json!({"web": serving(program, "/")}));
    shop.apply(release("one")).await;
    let paused = catalog.set_paused("default", "web", true).await.unwrap();
    assert!(paused.record.is_paused());
    let (plan, _) = shop.begin(release("one")).await.unwrap();
    assert!(plan.changes.is_empty(), "{plan:?}");
    for (next, program) in [
        (release("two"), "two"),
        (request(ReleaseSource::Rollback(None)), "one"),
    ] {
        shop.apply(next).await;
        assert_eq!(shop.live("web"), program);
        let current = catalog.get::<Function>("default", "web").await.unwrap();
        assert_eq!(current.record.paused_at_ms, paused.record.paused_at_ms);
    }
}

#[tokio::test]
async fn member_runs_no_release_command_of_a_process() {
    let shop = Shop::start();
    let migrating = |command: &str| {
        let web = json!({"function": record("one"), "release": [command]});
        deploy(json!({"web": web}))
    };
    shop.apply(migrating("first")).await;
    shop.apply(migrating("second")).await;
    let caller = accounts::Caller::instance(Space::default_space());
    let member = shop.releases.on_behalf_of(&caller);
    let back = request(ReleaseSource::Rollback(None));
    let (_, begun) = Box::pin(member.begin(&back)).await.unwrap();
    begun.unwrap().run(&shop.runs).await.unwrap();
    for command in ["second", "own"] {
        let request = migrating(command);
        let refused = Box::pin(member.begin(&request)).await;
        assert_eq!(refused.unwrap_err().code(), ErrorCode::Forbidden);
    }
    assert_eq!(*shop.runs.0.lock(), ["run first", "run second"]);
}

#[tokio::test]
async fn manual_changes_are_reverted_without_a_new_version() {
    let shop = Shop::start();
    let request = deploy(json!({"web": serving("one", "/")}));
    shop.apply(request.clone()).await;
    let catalog = &shop.node.catalog;
    catalog.update(unowned("web"), None).await.unwrap();
    let deleted = catalog.delete::<Subscription>("default", "http,GET,%2F", None);
    deleted.await.unwrap();
    let release = shop.apply(request).await;
    let expected = [
        "update function web provider.command",
        "create subscription GET /",
    ];
    assert_eq!(changes(&release), expected);
    assert_eq!(shop.versions("web").await, [1]);
}

#[tokio::test]
async fn refused_release_names_its_field_and_stores_nothing() {
    let shop = Shop::start();
    shop.node.catalog.create(unowned("web")).await.unwrap();
    let mut secret = record("api");
    secret["provider"]["secrets"] = json!([{"name": "missing", "env": "A"}]);
    let too_many = (0..401).map(|n| (format!("f{n}"), json!({"function": record("a")})));
    for (functions, expected) in [
        (Value::Object(too_many.collect()), "the application has 401"),
        (
            json!({"web": serving("one", "/")}),
            "functions.web.function: Function \"web\" exists",
        ),
        (
            json!({"api": {"function": secret}}),
            "functions.api.function.provider.secrets: ",
        ),
        (
            json!({"a": serving("a", "/:a"), "b": serving("b", "/:b")}),
            "functions.b.subscriptions: ",
        ),
    ] {
        let why = shop.refusal(deploy(functions)).await;
        assert!(why.starts_with(expected), "{why}");
    }

    let replacing = spec(json!({"functions": {"web": serving("one", "/")}, "replace": true}));
    let member = shop
        .releases
        .on_behalf_of(&accounts::Caller::instance(Space::default_space()));
    let refused = Box::pin(member.begin(&replacing)).await.unwrap_err();
    assert_eq!(
        refused.code(),
        ErrorCode::Forbidden,
        "processes are for admins"
    );
    shop.apply(replacing.clone()).await;
    let other = ReleaseRequest {
        name: "other".parse().unwrap(),
        ..replacing
    };
    let why = shop.refusal(other).await;
    assert!(why.ends_with("belongs to application shop."), "{why}");
}

#[tokio::test]
async fn release_of_a_lost_node_blocks_others_until_its_lease_ends_and_then_stores_nothing() {
    let shop = Shop::start();
    let (_, lost) = shop
        .begin(deploy(json!({"old": serving("old", "/")})))
        .await
        .unwrap();
    let lost = lost.unwrap();
    let next = deploy(json!({"web": serving("one", "/")}));
    assert_eq!(shop.releases.claimed_applications().len(), 1);
    assert!(shop.refusal(next.clone()).await.contains("is under way"));

    let by_wrong_clock = r#"{"expiresAtMs":1}"#.into();
    let renewed = shop.store.put(&lost.lease.key, by_wrong_clock, None);
    renewed.await.unwrap();
    assert!(shop.refusal(next.clone()).await.contains("is under way"));

    tokio::time::pause();
    tokio::time::advance(store::claim::LIFETIME).await;
    assert_eq!(shop.apply(next).await.status, ReleaseStatus::Live);
    assert_eq!(shop.release(1).await.status, ReleaseStatus::Failed);
    assert_eq!(shop.ids::<Function>().await, ["web"]);

    let before = shop.store.list("").await.unwrap();
    lost.run(&shop.runs).await.unwrap_err();
    assert_eq!(shop.store.list("").await.unwrap(), before);
}

#[tokio::test]
async fn imported_application_is_deleted_with_its_own_records_only() {
    let from = Shop::start();
    let shop = Shop::start();
    let mut web = serving("one", "/");
    web["domains"] = json!(["shop.localhost"]);
    web["schedules"] = json!([{"every": "1h", "data": {"a": 1}}]);
    let request = deploy(json!({"web": web}));
    from.apply(request.clone()).await;
    let backup = |shop: &Shop| {
        Backup::new(
            Arc::clone(&shop.store),
            catalog::testing::vault(&shop.store),
        )
    };
    let records = backup(&from).export().await.unwrap();
    backup(&shop).import(&records, "test", None).await.unwrap();
    assert_eq!(shop.begin(request.clone()).await.unwrap().0.changes, []);

    let catalog = &shop.node.catalog;
    catalog.create(unowned("other")).await.unwrap();
    let own = Subscription::parse("default", br#"{"event":"a","functionId":"web"}"#).unwrap();
    catalog.create(own).await.unwrap();
    let delete = || {
        Box::pin(
            shop.releases
                .delete_application(&request.space, &request.name, false),
        )
    };
    assert_eq!(delete().await.unwrap_err().code(), ErrorCode::Conflict);
    assert_eq!(shop.ids::<Subscription>().await.len(), 2);
    let deleted = catalog.delete::<Subscription>("default", "a,web,%2F", None);
    deleted.await.unwrap();
    delete().await.unwrap();
    assert_eq!(shop.ids::<Function>().await, ["other"]);
    for prefix in [
        Application::PREFIX,
        Release::PREFIX,
        Domain::PREFIX,
        ScheduleRecord::PREFIX,
        "deploys/",
    ] {
        assert_eq!(shop.store.count(prefix).await.unwrap(), 0, "{prefix}");
    }
}

#[tokio::test]
async fn unbuilt_image_counts_as_unchanged() {
    let shop = Shop::with_images(Arc::default());
    shop.apply(deploy(json!({"web": container("web:1")}))).await;
    for (image, expected) in [("web:unbuilt", 0), ("web:1", 0), ("web:2", 1)] {
        let request = ReleaseRequest {
            mode: ReleaseMode::Unbuilt,
            ..deploy(json!({"web": container(image)}))
        };
        let (plan, _) = shop.begin(request).await.unwrap();
        assert_eq!(plan.changes.len(), expected, "{image}");
    }
}

#[tokio::test]
async fn released_container_gets_a_user_namespace() {
    let shop = Shop::with_images(Arc::default());
    let request = deploy(json!({"web": container("web:1")}));
    shop.apply(request.clone()).await;
    assert_eq!(shop.begin(request).await.unwrap().0.changes, []);
    let versions = shop.node.catalog.versions("default", "web").await.unwrap();
    assert!(
        versions
            .last()
            .unwrap()
            .record
            .function
            .has_user_namespace()
    );
}
