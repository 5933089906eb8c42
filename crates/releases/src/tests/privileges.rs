//! What members may do with a privileged function and its volumes, directly and through releases.

use protocol::Volume;

use super::*;

const PROTECTED: &str = "volume \"data\" holds files of a privileged function";

/// A worker with the volume `data`, and without privileges.
fn plain() -> Value {
    let provider = json!({"image": "app", "command": ["vpn"]});
    let volumes = json!({"data": {"path": "/data", "sizeMb": 16}});
    json!({"type": "container", "provider": provider, "worker": true, "volumes": volumes})
}

fn privileged() -> Value {
    with(plain(), "sandbox", json!({"capabilities": ["NET_ADMIN"]}))
}

fn with(mut record: Value, field: &str, value: Value) -> Value {
    record[field] = value;
    record
}

fn function(id: &str, record: &Value) -> Function {
    Function::parse("default", Some(id), record.to_string().as_bytes()).unwrap()
}

fn deploy_vpn(record: &Value) -> ReleaseRequest {
    deploy(json!({"vpn": {"function": record}}))
}

/// Returns a shop, and its catalog with the rights of an admin and of a member.
fn start() -> (Shop, Catalog, Catalog) {
    let shop = Shop::with_images(Arc::default());
    let admin = shop.node.catalog.clone();
    let member = admin.on_behalf_of(&accounts::Caller::instance(Space::default_space()));
    (shop, admin, member)
}

async fn create(catalog: &Catalog, id: &str, record: &Value) -> Result<(), Error> {
    Box::pin(catalog.create(function(id, record)))
        .await
        .map(drop)
}

async fn update_vpn(catalog: &Catalog, record: &Value) -> Result<(), Error> {
    Box::pin(catalog.update(function("vpn", record), None))
        .await
        .map(drop)
}

async fn delete(catalog: &Catalog, id: &str) {
    Box::pin(catalog.delete::<Function>("default", id, None))
        .await
        .unwrap();
}

async fn release(catalog: &Catalog, request: ReleaseRequest) -> Result<(), Error> {
    let (_, begun) = Box::pin(Releases::new(catalog.clone()).begin(&request)).await?;
    begun.unwrap().run(&Runs::default()).await
}

async fn authorize_data(catalog: &Catalog) -> Result<(), Error> {
    catalog
        .volumes()
        .authorize(&Space::default_space(), &"data".parse().unwrap())
        .await
}

/// Changes the stored volume without any rules.
async fn edit_data(shop: &Shop, edit: fn(&mut Volume)) {
    let stored = shop.node.catalog.read::<Volume>("default", "data").await;
    let mut volume = stored.unwrap().unwrap();
    edit(&mut volume);
    let value = protocol::stored::encode(&volume);
    shop.store
        .put(&volume.key(), value.into(), None)
        .await
        .unwrap();
}

#[track_caller]
fn assert_forbidden(result: Result<(), Error>, expected: &str) {
    let error = result.unwrap_err();
    assert_eq!(error.code(), ErrorCode::Forbidden, "{error}");
    assert!(error.to_string().contains(expected), "{error}");
}

#[tokio::test(start_paused = true)]
async fn member_changes_only_the_size_of_privileged_mounts() {
    let mounting = |name: &str, path: &str, size_mb: u32| {
        with(
            privileged(),
            "volumes",
            json!({name: {"path": path, "sizeMb": size_mb}}),
        )
    };
    let mut added = privileged();
    added["volumes"]["mine"] = json!({"path": "/app", "sizeMb": 16});
    for is_release in [false, true] {
        let (shop, admin, member) = start();
        if is_release {
            shop.apply(deploy_vpn(&privileged())).await;
        } else {
            create(&admin, "vpn", &privileged()).await.unwrap();
        }
        let change = async |record: &Value| {
            if is_release {
                release(&member, deploy_vpn(record)).await
            } else {
                update_vpn(&member, record).await
            }
        };
        for (record, expected) in [
            (added.clone(), "volumes.mine"),
            (mounting("mine", "/data", 16), "volumes.data"),
            (mounting("data", "/app", 16), "volumes.data"),
            (with(privileged(), "volumes", json!({})), "volumes.data"),
            // Even a release that fails would have written to the volume before the privileged version starts again.
            (plain(), PROTECTED),
        ] {
            assert_forbidden(change(&record).await, expected);
        }
        assert_eq!(shop.ids::<Volume>().await, ["data"]);
        change(&mounting("data", "/data", 32)).await.unwrap();
        let stored = admin.get::<Function>("default", "vpn").await.unwrap();
        assert_eq!(stored.record.volumes["data"].size_mb, 32);
    }
}

#[tokio::test(start_paused = true)]
async fn volume_stays_protected_without_its_function() {
    for (is_marked, is_deleted) in [(true, true), (true, false), (false, true), (false, false)] {
        let (shop, admin, member) = start();
        create(&admin, "vpn", &privileged()).await.unwrap();
        if !is_marked {
            edit_data(&shop, |volume| volume.is_privileged = false).await;
        }
        assert_forbidden(authorize_data(&member).await, PROTECTED);
        if is_deleted {
            delete(&member, "vpn").await;
            assert_forbidden(create(&member, "vpn", &plain()).await, PROTECTED);
        } else {
            update_vpn(&member, &with(plain(), "volumes", json!({})))
                .await
                .unwrap();
            assert_forbidden(update_vpn(&member, &plain()).await, PROTECTED);
        }
        assert_forbidden(create(&member, "mine", &plain()).await, PROTECTED);
        let other = deploy(json!({"mine": {"function": plain()}}));
        assert_forbidden(release(&member, other).await, PROTECTED);
        assert_forbidden(authorize_data(&member).await, PROTECTED);
        authorize_data(&admin).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn admin_hands_a_volume_to_members_by_removing_the_privileges() {
    let (_shop, admin, member) = start();
    create(&admin, "vpn", &privileged()).await.unwrap();
    update_vpn(&admin, &plain()).await.unwrap();
    delete(&member, "vpn").await;
    authorize_data(&member).await.unwrap();
    create(&member, "mine", &plain()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn member_cannot_attach_other_data_under_the_same_name() {
    let (shop, admin, member) = start();
    create(&admin, "vpn", &privileged()).await.unwrap();
    edit_data(&shop, |volume| volume.function_id = None).await;
    assert_forbidden(update_vpn(&member, &privileged()).await, PROTECTED);
}

#[tokio::test(start_paused = true)]
async fn member_rolls_back_to_neither_other_mounts_nor_unprivileged_code() {
    let elsewhere = json!({"old": {"path": "/app", "sizeMb": 16}});
    for (first, expected) in [
        (plain(), PROTECTED),
        (with(privileged(), "volumes", elsewhere), "volumes.data"),
    ] {
        let (shop, _, member) = start();
        shop.apply(deploy_vpn(&first)).await;
        shop.apply(deploy_vpn(&privileged())).await;
        let back = request(ReleaseSource::Rollback(None));
        assert_forbidden(release(&member, back.clone()).await, expected);
        shop.apply(back).await;
    }
}

#[tokio::test(start_paused = true)]
async fn failed_release_leaves_the_protection_as_it_was() {
    for (live, failing, is_protected) in [
        (plain(), privileged(), false),
        (privileged(), plain(), true),
    ] {
        let (shop, _, member) = start();
        shop.apply(deploy_vpn(&live)).await;
        let broken = with(
            failing,
            "provider",
            json!({"image": "app", "command": ["broken"]}),
        );
        let (_, begun) = shop.begin(deploy_vpn(&broken)).await.unwrap();
        assert_forbidden(authorize_data(&member).await, PROTECTED);
        begun.unwrap().run(&shop.runs).await.unwrap();
        assert_eq!(shop.release(2).await.status, ReleaseStatus::Failed);
        assert_eq!(authorize_data(&member).await.is_err(), is_protected);
        if is_protected {
            release(&member, deploy(json!({"web": container("web")})))
                .await
                .unwrap();
            assert_eq!(shop.ids::<Function>().await, ["web"]);
            assert_forbidden(authorize_data(&member).await, PROTECTED);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn member_cannot_roll_back_the_user_namespace_of_a_privileged_function() {
    let shop = Shop::with_images(Arc::default());
    let mut record = privileged();
    for has_user_namespace in [false, true] {
        record["sandbox"]["userNamespace"] = json!(has_user_namespace);
        shop.apply(deploy_vpn(&record)).await;
    }

    let caller = accounts::Caller::instance(Space::default_space());
    let member = shop.node.catalog.on_behalf_of(&caller);
    let back = request(ReleaseSource::Rollback(None));
    assert_forbidden(release(&member, back).await, "sandbox.userNamespace");
}

/// The privileged `vpn` shares `data` with `web`, which shares `cache` with `tasks`. `other` shares nothing.
fn sharing() -> Value {
    let shared = |name: &str| json!({"path": format!("/{name}"), "sizeMb": 16, "shared": true});
    let mut vpn = with(plain(), "volumes", json!({"data": shared("data")}));
    vpn["sandbox"] = json!({"capabilities": ["SYS_PTRACE"]});
    let both = json!({"data": shared("data"), "cache": shared("cache")});
    let mut tasks = with(plain(), "volumes", json!({"cache": shared("cache")}));
    tasks["provider"]["secrets"] = json!([{"name": "key"}]);
    json!({
        "vpn": {"function": vpn},
        "web": {"function": with(plain(), "volumes", both)},
        "tasks": {"function": tasks},
        "other": container("one"),
    })
}

#[tokio::test(start_paused = true)]
async fn member_cannot_reach_a_privileged_function_through_shared_volumes() {
    const ANY: &str = "holds files of a privileged function";
    let (shop, admin, member) = start();
    let space = Space::default_space();
    let set_key = async |catalog: &Catalog| {
        let name = "key".parse().unwrap();
        let value = b"value".to_vec().into();
        catalog.set_secret(&space, &name, &value).await.map(drop)
    };
    set_key(&member).await.unwrap();
    shop.apply(deploy(sharing())).await;
    let changed = |pointer: &str, field: &str, value: Value| {
        let mut functions = sharing();
        functions.pointer_mut(pointer).unwrap()[field] = value;
        deploy(functions)
    };
    for request in [
        changed("/web/function/provider", "command", json!(["mine"])),
        changed("/tasks/function/provider", "command", json!(["mine"])),
        changed("/web", "release", json!(["mine"])),
        changed("", "mine", sharing()["tasks"].clone()),
    ] {
        assert_forbidden(release(&member, request).await, ANY);
    }
    let tasks = admin.get::<Function>("default", "tasks").await.unwrap();
    assert_forbidden(member.authorize_command(&tasks.record), ANY);
    assert_forbidden(set_key(&member).await, ANY);
    let cache = "cache".parse().unwrap();
    assert_forbidden(member.volumes().authorize(&space, &cache).await, ANY);

    for request in [
        changed("", "other", container("two")),
        changed("/web/function", "limits", json!({"memoryMb": 64})),
    ] {
        release(&member, request).await.unwrap();
    }

    // An admin may deploy `vpn` again, so only an admin's release ends the protection.
    let mut rest = sharing();
    rest.as_object_mut().unwrap().remove("vpn");
    for _ in 0..2 {
        release(&member, deploy(rest.clone())).await.unwrap();
        assert_forbidden(authorize_data(&member).await, PROTECTED);
        assert_forbidden(member.authorize_command(&tasks.record), ANY);
        rest["other"] = container("three");
    }
    rest["other"] = container("four");
    shop.apply(deploy(rest)).await;
    authorize_data(&member).await.unwrap();
}

/// A cluster with every image, whose firewall can fail.
#[derive(Debug, Default)]
struct Firewalled {
    has_failed: AtomicBool,
}

#[boxed_async::boxed_async]
impl Capabilities for Firewalled {
    async fn resolve_image(&self, image: &str) -> Result<String, Failure> {
        Images::default().resolve_image(image).await
    }

    async fn resolve_public_image(&self, image: &str) -> Result<String, Failure> {
        self.resolve_image(image).await
    }

    async fn missing_isolation(&self) -> Option<String> {
        let has_failed = self.has_failed.load(Ordering::SeqCst);
        has_failed.then(|| "node n2 lacks the firewall".to_owned())
    }

    fn allows_processes(&self) -> bool {
        false
    }
}

#[tokio::test(start_paused = true)]
async fn without_isolation_members_keep_only_what_is_deployed() {
    const GAP: &str = "node n2 lacks the firewall";
    let cluster = Arc::new(Firewalled::default());
    let node = TestCatalog::start_with(Arc::new(MemoryStore::new()), cluster.clone());
    let admin = node.catalog.clone();
    let member = admin.on_behalf_of(&accounts::Caller::instance(Space::default_space()));
    let running = |program: &str| json!({"type": "container", "provider": {"image": "app", "command": [program]}});
    for program in ["first", "second"] {
        release(&member, deploy_vpn(&running(program)))
            .await
            .unwrap();
    }
    cluster.has_failed.store(true, Ordering::SeqCst);

    assert_forbidden(create(&member, "new", &running("first")).await, GAP);
    assert_forbidden(update_vpn(&member, &running("third")).await, GAP);
    assert_forbidden(release(&member, deploy_vpn(&running("third"))).await, GAP);
    let one_off = function("vpn", &running("second"));
    assert_forbidden(member.require_isolation(&one_off).await, GAP);

    let back = request(ReleaseSource::Rollback(None));
    release(&member, back).await.unwrap();
    let larger = with(running("first"), "limits", json!({"memoryMb": 256}));
    release(&member, deploy_vpn(&larger)).await.unwrap();
    let webhook = json!({"type": "http", "provider": {"url": "https://example.com/"}});
    create(&member, "hook", &webhook).await.unwrap();
    create(&admin, "new", &running("third")).await.unwrap();
}
