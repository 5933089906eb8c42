//! Volumes and `needs` in releases.

use std::time::Duration;

use protocol::Volume;

use super::*;

fn worker(program: &str, needs: &[&str]) -> Value {
    let provider = json!({"image": "app", "command": [program], "port": 5432});
    json!({"function": {"type": "container", "provider": provider, "worker": true, "needs": needs}})
}

fn migrating(program: &str) -> Value {
    let mut spec = worker(program, &["pool"]);
    spec["release"] = json!(["migrate"]);
    spec
}

fn database(program: &str, size_mb: u32) -> Value {
    let mut spec = worker(program, &[]);
    spec["function"]["volumes"] = json!({"data": {"path": "/data", "sizeMb": size_mb}});
    spec
}

fn mounting(name: &str, path: &str) -> Value {
    let mut spec = worker("one", &[]);
    spec["function"]["volumes"] = json!({name: {"path": path, "sizeMb": 64}});
    spec
}

impl Shop {
    async fn volume(&self) -> Arc<Volume> {
        self.node
            .catalog
            .get::<Volume>("default", "data")
            .await
            .unwrap()
            .record
    }

    /// Marks a volume as a node does when it first mounts it.
    async fn initialize(&self, name: &str) {
        let volume = self.node.catalog.read::<Volume>("default", name).await;
        let mut volume = volume.unwrap().unwrap();
        volume.is_initialized = true;
        let value = protocol::stored::encode(&volume).into();
        self.store.put(&volume.key(), value, None).await.unwrap();
    }

    fn take_runs(&self) -> String {
        std::mem::take(&mut *self.runs.0.lock()).join(", ")
    }
}

#[tokio::test(start_paused = true)]
async fn needed_workers_start_before_release_commands() {
    let shop = Shop::with_images(Arc::default());
    let with_app = |program| {
        deploy(
            json!({"app": migrating(program), "pool": worker("pool", &["sql"]), "sql": database("sql", 64)}),
        )
    };
    shop.apply(with_app("one")).await;
    assert_eq!(
        shop.take_runs(),
        "check sql, check pool, run migrate, check one"
    );
    shop.apply(with_app("two")).await;
    assert_eq!(shop.take_runs(), "check pool, run migrate, check two");
    assert_eq!(shop.versions("sql").await, [1]);
    shop.apply(request(ReleaseSource::Rollback(None))).await;
    assert_eq!(shop.take_runs(), "check one");
}

#[tokio::test(start_paused = true)]
async fn invalid_needs_and_shared_volumes_store_nothing() {
    let shop = Shop::with_images(Arc::default());
    for (functions, expected) in [
        (
            json!({"a": worker("a", &["b"])}),
            "expected a function of this application",
        ),
        (
            json!({"a": worker("a", &["b"]), "b": container("b")}),
            "and a `port`",
        ),
        (
            json!({"a": worker("a", &["b"]), "b": worker("b", &["a"])}),
            "cycle among a, b",
        ),
        (
            json!({"a": database("a", 64), "b": database("b", 64)}),
            "also a volume of function a",
        ),
        (json!({"a": database("a", 2048)}), "only 1024 MiB"),
    ] {
        let why = shop.refusal(deploy(functions)).await;
        assert!(why.contains(expected), "{why}");
    }
}

#[tokio::test(start_paused = true)]
async fn volume_outlives_releases_and_its_application() {
    let shop = Shop::with_images(Arc::default());
    assert_eq!(
        shop.apply(deploy(json!({"db": database("broken", 64)})))
            .await
            .status,
        ReleaseStatus::Failed
    );
    let disk = shop.volume().await.disk.clone();
    shop.apply(deploy(json!({"db": database("one", 64)}))).await;
    shop.apply(deploy(json!({"db": database("two", 128)})))
        .await;
    shop.apply(request(ReleaseSource::Rollback(None))).await;
    assert_eq!(shop.volume().await.size_mb, 128);

    let renamed = || deploy(json!({"sql": database("one", 128)}));
    assert!(
        shop.refusal(renamed())
            .await
            .contains("belongs to function db. To keep its data")
    );
    let space = Space::default_space();
    let name = "shop".parse().unwrap();
    Box::pin(shop.releases.delete_application(&space, &name, false))
        .await
        .unwrap();
    shop.apply(renamed()).await;
    assert_eq!(shop.volume().await.disk, disk);
}

#[tokio::test(start_paused = true)]
async fn release_warns_of_each_volume_whose_data_leaves_its_path() {
    let shop = Shop::with_images(Arc::default());
    let warnings = async |request: ReleaseRequest| {
        let mode = ReleaseMode::DryRun;
        let (plan, _) = shop
            .begin(ReleaseRequest { mode, ..request })
            .await
            .unwrap();
        plan.warnings.join("\n")
    };
    let record = mounting("data", "/data")["function"].to_string();
    let function = Function::parse("default", Some("db"), record.as_bytes()).unwrap();
    Box::pin(shop.node.catalog.create(function)).await.unwrap();
    let adopt = |db: Value| spec(json!({"functions": {"db": db}, "replace": true}));
    let unmounted = "volume data goes out of service at /data in function db;";
    assert!(
        warnings(adopt(worker("one", &[])))
            .await
            .contains(unmounted)
    );
    shop.apply(adopt(mounting("data", "/data"))).await;
    for (functions, expected) in [
        (json!({"db": database("two", 128)}), ""),
        (json!({"db": worker("one", &[])}), unmounted),
        (json!({"web": container("web")}), unmounted),
        (
            json!({"db": mounting("data", "/new")}),
            "from /data to /new",
        ),
        (
            json!({"db": mounting("books", "/data")}),
            "empty volume books",
        ),
    ] {
        let warned = warnings(deploy(functions)).await;
        assert_eq!(warned.is_empty(), expected.is_empty(), "{warned}");
        assert!(warned.contains(expected), "{warned}");
    }
    shop.apply(deploy(json!({"db": mounting("books", "/data")})))
        .await;
    shop.initialize("data").await;
    let (plan, _) = shop
        .begin(request(ReleaseSource::Rollback(None)))
        .await
        .unwrap();
    let expected = "the data of volume books goes out of service at /data in function db, and the data of volume data \
                    takes its place; nothing is copied or deleted";
    assert_eq!(plan.warnings, [expected]);
}

#[tokio::test(start_paused = true)]
async fn another_volume_takes_the_place_of_data_only_with_a_confirmation() {
    let shop = Shop::with_images(Arc::default());
    shop.apply(deploy(json!({"db": mounting("data", "/pg/data")})))
        .await;
    shop.initialize("data").await;
    for functions in [
        json!({"db": mounting("books", "/pg/data")}),
        json!({"db": mounting("books", "/pg")}),
        json!({"sql": mounting("books", "/pg/data")}),
    ] {
        let question = shop.question(deploy(functions)).await;
        assert!(
            question.contains("volume data goes out of service"),
            "{question}"
        );
        assert!(question.contains("empty volume books"), "{question}");
    }
    shop.apply(confirmed(deploy(json!({"db": mounting("books", "/pg")}))))
        .await;
    shop.initialize("books").await;

    let back = || request(ReleaseSource::Rollback(None));
    let question = shop.question(back()).await;
    assert!(
        question.contains("the data of volume data takes its place"),
        "{question}"
    );
    assert_eq!(
        shop.apply(confirmed(back())).await.status,
        ReleaseStatus::Live
    );
    // Nothing stands in for a volume that is only removed.
    let unrelated = deploy(json!({"db": mounting("logs", "/logs")}));
    assert_eq!(shop.apply(unrelated).await.status, ReleaseStatus::Live);
}

#[tokio::test(start_paused = true)]
async fn only_releases_change_or_publish_a_function_with_volumes() {
    let shop = Shop::with_images(Arc::default());
    let catalog = &shop.node.catalog;
    shop.apply(deploy(json!({"db": database("one", 64)}))).await;
    let error = catalog
        .publish("default", "db", None, None)
        .await
        .unwrap_err();
    assert!(
        error.to_string().contains("only releases publish"),
        "{error}"
    );
    let record = database("two", 64)["function"].to_string();
    let function = Function::parse("default", Some("db"), record.as_bytes()).unwrap();
    let error = Box::pin(catalog.update(function, None)).await.unwrap_err();
    assert!(
        error.to_string().contains("only a release changes it"),
        "{error}"
    );
}

#[tokio::test(start_paused = true)]
async fn size_of_a_failed_release_is_undone_with_a_restart() {
    let shop = Shop::with_images(Arc::default());
    for (program, size_mb) in [("one", 64), ("broken", 80), ("one", 64)] {
        shop.apply(deploy(json!({"db": database(program, size_mb)})))
            .await;
        assert_eq!(shop.take_runs(), format!("check {program}"));
    }
    assert_eq!(shop.volume().await.size_mb, 64);
}

#[tokio::test(start_paused = true)]
async fn secret_is_not_tried_on_workloads_with_volumes() {
    let shop = Shop::with_images(Arc::default());
    let catalog = &shop.node.catalog;
    let space = Space::default_space();
    let name = "key".parse().unwrap();
    let value = b"value".to_vec().into();
    let secret = catalog.set_secret(&space, &name, &value).await.unwrap();
    let mut functions = json!({});
    for (id, mut record, has_volume, has_domain) in [
        ("stateless", json!({"health": "/up"}), false, false),
        ("health", json!({"health": "/up"}), true, false),
        ("both", json!({"health": "/up"}), true, true),
        ("domain", json!({}), true, true),
        ("plain", json!({}), true, false),
        ("database", json!({"worker": true}), true, false),
    ] {
        record["type"] = json!("container");
        record["provider"] = json!({"image": "app", "secrets": [{"name": "key"}]});
        if has_volume {
            record["volumes"] = json!({id: {"path": "/data", "sizeMb": 64}});
        }
        let domains = Vec::from_iter(has_domain.then(|| format!("{id}.example")));
        functions[id] = json!({"function": record, "domains": domains});
    }
    assert_eq!(
        shop.apply(deploy(functions)).await.status,
        ReleaseStatus::Live
    );

    let tried = catalog
        .secrets()
        .functions_to_check(&[Arc::unwrap_or_clone(secret.stored.record)]);
    let ids: Vec<_> = tried
        .iter()
        .map(|function| function.function_id.as_str())
        .collect();
    assert_eq!(ids, ["stateless"]);
}

fn sharer(program: &str, size_mb: u32) -> Value {
    let mut spec = database(program, size_mb);
    spec["function"]["volumes"]["data"]["shared"] = json!(true);
    spec
}

impl Shop {
    /// The functions that mount the volume `data`.
    async fn users(&self) -> String {
        let volumes = self.node.catalog.volumes();
        let users = volumes.users_of(&*self.volume().await).await.unwrap();
        Vec::from_iter(users.iter().map(FunctionId::as_str)).join(" ")
    }
}

#[tokio::test(start_paused = true)]
async fn functions_that_disagree_on_a_shared_volume_store_nothing() {
    let shop = Shop::with_images(Arc::default());
    let with = |field: &str, value: Value| {
        let mut spec = sharer("b", 64);
        spec["function"][field] = value;
        spec
    };
    for (second, expected) in [
        (database("b", 64), "set shared = true in both"),
        (
            sharer("b", 80),
            "sizeMb is 80, expected 64 as in function a",
        ),
        (
            with("sandbox", json!({"userNamespace": false})),
            "sandbox.userNamespace is false, expected true",
        ),
        (
            with("placement", json!({"disk": "ssd"})),
            "the placement of function b",
        ),
    ] {
        let functions = json!({"a": sharer("a", 64), "b": second});
        let why = shop.refusal(deploy(functions)).await;
        assert!(why.contains(expected), "{why}");
    }
    let mut functions = json!({});
    for id in ["a", "b", "c"] {
        functions[id] = sharer(id, 16);
        for index in 0..11 {
            functions[id]["function"]["volumes"][format!("{id}{index}")] =
                json!({"path": format!("/{index}"), "sizeMb": 16});
        }
    }
    let why = shop.refusal(deploy(functions)).await;
    assert!(
        why.contains("34 volumes to one node, expected at most 32"),
        "{why}"
    );
}

#[tokio::test(start_paused = true)]
async fn volume_becomes_shared_and_unshared_without_losing_its_disk() {
    let shop = Shop::with_images(Arc::default());
    shop.apply(deploy(json!({"web": database("web", 64)})))
        .await;
    let disk = shop.volume().await.disk.clone();
    let with = |tasks| json!({"tasks": sharer(tasks, 64), "web": sharer("web", 64)});
    shop.apply(deploy(with("broken"))).await;
    assert_eq!(shop.users().await, "web");
    shop.apply(deploy(with("tasks"))).await;
    assert_eq!(shop.users().await, "tasks web");

    let rollback = shop.apply(request(ReleaseSource::Rollback(None))).await;
    assert_eq!(rollback.status, ReleaseStatus::Live);
    assert_eq!(shop.users().await, "web");
    shop.apply(deploy(with("tasks"))).await;
    shop.take_runs();

    // A function that joins or leaves does not restart the others.
    let mut more = with("tasks");
    more["thumbnails"] = sharer("thumbnails", 64);
    shop.apply(deploy(more)).await;
    assert_eq!(shop.take_runs(), "check thumbnails");
    shop.apply(deploy(json!({"tasks": sharer("tasks", 64)})))
        .await;
    assert_eq!(shop.take_runs(), "");
    assert_eq!(shop.users().await, "tasks");
    assert_eq!(shop.volume().await.disk, disk);
    let deleted = shop.node.catalog.delete::<Volume>("default", "data", None);
    let error = Box::pin(deleted).await.unwrap_err();
    assert!(
        error.to_string().contains("function tasks uses it"),
        "{error}"
    );
}

#[tokio::test(start_paused = true)]
async fn only_functions_of_one_application_share_a_volume() {
    let shop = Shop::with_images(Arc::default());
    let catalog = &shop.node.catalog;
    let create = async |id| {
        let record = sharer("other", 64)["function"].to_string();
        let function = Function::parse("default", Some(id), record.as_bytes()).unwrap();
        Box::pin(catalog.create(function)).await
    };
    let expected = "only functions of one application can share";
    let web = || deploy(json!({"web": sharer("web", 64)}));
    create("other").await.unwrap();
    assert!(shop.refusal(web()).await.contains(expected));
    Box::pin(catalog.delete::<Function>("default", "other", None))
        .await
        .unwrap();
    shop.apply(web()).await;
    let error = create("other").await.unwrap_err();
    assert!(error.to_string().contains(expected), "{error}");
}

#[tokio::test(start_paused = true)]
async fn resize_of_a_shared_volume_replaces_the_instances_of_all_its_functions() {
    let shop = Shop::with_images(Arc::default());
    let sized = |size_mb| deploy(json!({"a": sharer("a", size_mb), "b": sharer("b", size_mb)}));
    let keys = || {
        let registry = shop.node.catalog.registry().get();
        let space = Space::default_space();
        ["a", "b"].map(|id| {
            registry
                .in_service(&space, &id.parse().unwrap())
                .unwrap()
                .key
        })
    };
    shop.apply(sized(64)).await;
    let before = keys();
    let (_, begun) = shop.begin(sized(128)).await.unwrap();
    support::testing::until("the live versions have new keys", || {
        keys().iter().all(|key| !before.contains(key))
    })
    .await;
    begun.unwrap().run(&shop.runs).await.unwrap();
    shop.apply(request(ReleaseSource::Rollback(None))).await;
    let volume = shop.volume().await;
    assert_eq!((volume.size_mb, volume.shared_resizes), (128, Some(1)));
}

#[tokio::test(start_paused = true)]
async fn start_gets_five_minutes_until_one_has_succeeded() {
    let shop = Shop::with_images(Arc::default());
    let mut db = database("one", 64);
    db["function"]["limits"] = json!({"startTimeoutSeconds": 6});
    shop.apply(deploy(json!({"db": db}))).await;
    let seconds = || {
        let registry = shop.node.catalog.registry().get();
        let db = registry.in_service(&Space::default_space(), &"db".parse().unwrap());
        db.unwrap().start_timeout(Duration::from_secs(30)).as_secs()
    };
    assert_eq!(seconds(), 300);
    let mut volume = Volume::clone(&*shop.volume().await);
    volume.first_starts.clear();
    let value = protocol::stored::encode(&volume);
    shop.store
        .put(&volume.key(), value.into(), None)
        .await
        .unwrap();
    support::testing::until("the usual limit applies", || seconds() == 6).await;
}
