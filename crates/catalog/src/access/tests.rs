//! What members and spaces may store, and what the audit reports.

use std::collections::BTreeMap;
use std::io;

use accounts::UserId;
use boxed_async::boxed_async;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use protocol::image::ImagePull;
use protocol::package::Digest;
use protocol::{Component, Effect, ErrorCode, Failure};
use serde_json::{Value, json};
use store::{MemoryStore, Store};

use super::*;
use crate::Capabilities;
use crate::testing::TestCatalog;

/// Finds every image with the node's credentials. The first word of a name says where else it is.
#[derive(Debug)]
struct Images;

fn digests_if(image: &str, prefixes: &[&str]) -> Vec<String> {
    let is_there = prefixes.iter().any(|prefix| image.starts_with(prefix));
    Vec::from_iter(is_there.then(|| format!("digest-of-{image}")))
}

fn not_found(why: &str) -> Failure {
    Failure::new(
        ErrorCode::ImageNotFound,
        Component::Provider,
        Effect::Refused,
        why,
    )
}

#[boxed_async]
impl Capabilities for Images {
    async fn resolve_image(&self, image: &str) -> Result<String, Failure> {
        Ok(match image {
            "moving" => format!("digest-{}", rand::random::<u64>()),
            _ => format!("digest-of-{image}"),
        })
    }

    async fn resolve_local_image(&self, image: &str) -> Result<Vec<String>, Failure> {
        Ok(digests_if(
            image,
            &["built", "loaded", "hearth/", "localhost/built"],
        ))
    }

    async fn resolve_local_image_at_peers(&self, image: &str) -> Vec<String> {
        digests_if(image, &["peer"])
    }

    async fn resolve_public_image(&self, image: &str) -> Result<String, Failure> {
        let denied = || not_found("denied");
        if let Some((_, copied)) = image.split_once(".test/copy-of-") {
            return Ok(format!("digest-of-{copied}"));
        }
        digests_if(image, &["public"]).pop().ok_or_else(denied)
    }

    async fn check_registry(&self, image: &str) -> Result<(), Failure> {
        if image.starts_with("localhost") {
            return Err(not_found("not in outbound.allow"));
        }
        Ok(())
    }

    async fn pull_image(&self, pull: ImagePull<'_>) -> Result<Digest, Failure> {
        if pull.image.starts_with("mirror.test/") {
            return Ok(Digest([0; 32]));
        }
        Err(not_found("the registry lacks a layer"))
    }

    async fn import_image(
        &self,
        _: BoxStream<'static, io::Result<Bytes>>,
        name: Option<&str>,
    ) -> Result<BTreeMap<String, String>, Failure> {
        let names = name.into_iter();
        Ok(names
            .map(|name| (name.to_owned(), format!("digest-of-{name}")))
            .collect())
    }

    fn allows_processes(&self) -> bool {
        true
    }
}

struct Scene {
    admin: Catalog,
    member: Catalog,
    node: TestCatalog,
}

impl Scene {
    fn start(change: impl FnOnce(&mut Settings)) -> Self {
        let node = TestCatalog::start_with(Arc::new(MemoryStore::new()), Arc::new(Images));
        let mut settings = Settings::default();
        settings.auth.mode = AuthMode::Required;
        change(&mut settings);
        let admin = node.catalog.clone();
        let admin = admin.with_access(AccessRules::new(&settings));
        Self {
            member: admin.on_behalf_of(&Caller::instance(Space::default_space())),
            admin,
            node,
        }
    }

    /// Stores a user, and returns its own space.
    async fn user(&self, role: &str) -> String {
        let id = UserId::random();
        let record = json!({ "role": role }).to_string();
        let store: &dyn Store = &*self.admin.store;
        let key = format!("users/{id}");
        store.put(&key, record.into(), None).await.unwrap();
        id.own_space().to_string()
    }

    async fn may_use(&self, space: &str, image: &str) -> bool {
        let id = format!("f{}", rand::random::<u64>());
        let function = container(space, &id, json!({ "image": image }), &[]);
        match self.admin.create(function).await {
            Ok(_) => true,
            Err(error) => {
                assert!(error.to_string().contains("docker.spaces"), "{error}");
                false
            }
        }
    }
}

fn parse(space: &str, record: &Value) -> Function {
    Function::parse(space, None, record.to_string().as_bytes()).unwrap()
}

fn container(space: &str, id: &str, provider: Value, capabilities: &[&str]) -> Function {
    let mut record = json!({"functionId": id, "type": "container"});
    record["provider"] = provider;
    record["sandbox"] = json!({ "capabilities": capabilities });
    parse(space, &record)
}

fn with_capabilities(id: &str, capabilities: &[&str]) -> Function {
    container("team", id, json!({"image": "app"}), capabilities)
}

fn system_subscription(space: &str) -> Subscription {
    let record = json!({"event": "gateway.function.invoked", "functionId": "f"});
    Subscription::parse(space, record.to_string().as_bytes()).unwrap()
}

#[track_caller]
fn check_refused<T: std::fmt::Debug>(result: Result<T, Error>, expected: &str) {
    let error = result.unwrap_err();
    assert_eq!(error.code(), ErrorCode::Forbidden, "{error}");
    assert!(error.to_string().contains(expected), "{error}");
}

#[tokio::test]
async fn members_grant_only_harmless_capabilities() {
    let Scene { admin, member, .. } = &Scene::start(|_| {});
    let nginx = ["CHOWN", "CAP_SETUID", "SETGID", "NET_BIND_SERVICE", "KILL"];
    member.create(with_capabilities("f", &nginx)).await.unwrap();
    let server = with_capabilities("server", &Function::SERVER_CAPABILITIES);
    member.create(server).await.unwrap();
    for name in ["SYS_ADMIN", "CAP_SYS_ADMIN", "ALL", "NET_RAW", "MKNOD"] {
        let function = |id| with_capabilities(id, &["CHOWN", name]);
        check_refused(member.create(function(name)).await, name);
        check_refused(member.update(function("f"), None).await, name);
        admin.create(function(name)).await.unwrap();
    }
}

#[tokio::test]
async fn only_admins_switch_the_user_namespace_off() {
    let Scene { admin, member, .. } = &Scene::start(|_| {});
    let function = |image: &str, value| {
        let mut function = container("team", "f", json!({ "image": image }), &[]);
        function.sandbox.get_or_insert_default().user_namespace = value;
        function
    };
    let off = |image| function(image, Some(false));
    let why = "userNamespace is false";
    check_refused(member.create(off("app")).await, why);
    let created = member.create(function("app", None)).await.unwrap();
    assert!(created.record.has_user_namespace());
    check_refused(member.update(off("app"), None).await, why);

    admin.update(off("app"), None).await.unwrap();
    member.update(off("app"), None).await.unwrap();
    check_refused(member.update(off("other"), None).await, why);
    check_refused(member.authorize_command(&off("app")), why);
    let omitted = member.update(function("other", None), None).await.unwrap();
    assert!(omitted.record.has_user_namespace());
}

#[tokio::test]
async fn settings_let_members_grant_more() {
    let changes: [fn(&mut Settings); 3] = [
        |settings| settings.containers.member_capabilities = vec!["CAP_NET_RAW".into()],
        |settings| settings.containers.member_capabilities = vec!["ALL".into()],
        |settings| settings.auth.mode = AuthMode::Off,
    ];
    for change in changes {
        let scene = Scene::start(change);
        let function = with_capabilities("f", &["NET_RAW"]);
        scene.member.create(function).await.unwrap();
    }
}

#[tokio::test]
async fn members_cannot_change_what_a_privileged_function_runs() {
    let Scene { admin, member, .. } = &Scene::start(|_| {});
    let granted = |provider| container("team", "f", provider, &["SYS_ADMIN"]);
    let original = granted(json!({"image": "app"}));
    let stored = admin.create(original.clone()).await.unwrap();
    for provider in [
        json!({"image": "other"}),
        json!({"image": "app", "command": ["sh"]}),
        json!({"image": "app", "env": {"LD_PRELOAD": "/tmp/a"}}),
    ] {
        let changed = granted(provider);
        check_refused(member.update(changed.clone(), None).await, "SYS_ADMIN");
        check_refused(member.adjust(changed, stored.revision).await, "SYS_ADMIN");
    }
    let mut as_root = original.clone();
    as_root.sandbox.get_or_insert_default().user = Some("0".into());
    check_refused(member.update(as_root, None).await, "SYS_ADMIN");
    let more = with_capabilities("f", &["SYS_ADMIN", "SYS_MODULE"]);
    check_refused(member.update(more, None).await, "SYS_ADMIN");

    let mut scaled = original.clone();
    scaled.scaling.get_or_insert_default().max = Some(3);
    member.update(scaled, None).await.unwrap();
    member.publish("team", "f", None, None).await.unwrap();
    let dropped = with_capabilities("f", &[]);
    member.update(dropped, None).await.unwrap();
    // Restores the published version.
    check_refused(member.update(original, None).await, "SYS_ADMIN");

    let moving = granted(json!({"image": "moving"}));
    admin.update(moving.clone(), None).await.unwrap();
    check_refused(member.update(moving, None).await, "SYS_ADMIN");
}

#[test]
fn members_change_only_listed_fields_of_a_privileged_function() {
    let limits = json!({
        "memoryMb": 64, "cpus": 2, "diskMb": 9, "threads": 9, "timeoutMs": 9, "startTimeoutSeconds": 9,
        "stopTimeoutSeconds": 9, "concurrency": 9, "bodyBytes": 9, "rate": {"perSecond": 9}, "concurrent": 9,
    });
    let delivery = json!({
        "idempotent": true, "attempts": 2, "maxAgeSeconds": 60, "retryOn": [404], "retryInWorkflows": true,
        "backoff": {"maxSeconds": 9}, "hopsMax": 9, "concurrentPerGroup": 2,
        "onSuccess": {"function": "g"}, "onFailure": {"function": "g"},
    });
    #[rustfmt::skip]
    let cases = [
        ("limits", limits, None),
        ("limits", json!({}), None),
        ("delivery", delivery, None),
        ("scaling", json!({"min": 1, "max": 2, "idleSeconds": 9, "freeze": true, "sleep": true}), None),
        ("durable", json!({"executionTimeoutSeconds": 9, "retentionDays": 9}), None),
        ("eventFormat", json!("envelope"), None),
        ("health", json!("/up"), None),
        ("healthHost", json!("a.example"), None),
        ("affinity", json!("cookie"), None),
        ("needs", json!(["db"]), None),
        ("metadata", json!({"team": "a"}), None),
        ("pausedAtMs", json!(1), None),
        ("resumedAtMs", json!(1), None),
        ("sandbox", json!({"userNamespace": false, "network": true, "capabilities": []}), None),
        ("sandbox", json!({"userNamespace": false, "network": false}), Some("sandbox.network")),
        ("provider", json!({"image": "app", "port": 22}), Some("provider.port")),
        ("volumes", json!({"mine": {"path": "/app", "sizeMb": 16}}), Some("volumes.mine")),
        ("placement", json!({"role": "store"}), Some("placement.role")),
        ("worker", json!(true), Some("worker")),
    ];
    let stored = json!({
        "space": "team", "functionId": "f", "type": "container",
        "provider": {"image": "app"}, "sandbox": {"userNamespace": false},
    });
    let original: Function = serde_json::from_value(stored.clone()).unwrap();
    let rules = AccessRules::default();
    for (name, value, rejected) in cases {
        let mut changed = stored.clone();
        changed[name] = value;
        let changed: Function = serde_json::from_value(changed).unwrap();
        let expected = rejected.map(|field| Privilege::Field {
            field: field.to_owned(),
            reason: "sandbox.userNamespace is false".to_owned(),
        });
        assert_ne!(changed, original, "{name}");
        assert_eq!(changed.grants(Some(&original), &rules), expected, "{name}");
        assert_eq!(original.grants(Some(&changed), &rules), expected, "{name}");
    }
}

#[tokio::test]
async fn members_cannot_set_secrets_of_privileged_functions() {
    let Scene { admin, member, .. } = &Scene::start(|_| {});
    let space = "team".parse().unwrap();
    let name = "s".parse().unwrap();
    let value = b"value".to_vec().into();
    let set = || member.set_secret(&space, &name, &value);
    set().await.unwrap();
    let provider = json!({"image": "app", "secrets": [{"name": "s", "env": "S"}]});
    let function = |capabilities| container("team", "f", provider.clone(), capabilities);
    admin.create(function(&["SYS_ADMIN"])).await.unwrap();
    check_refused(set().await, "function f");
    admin.set_secret(&space, &name, &value).await.unwrap();

    admin.publish("team", "f", None, None).await.unwrap();
    member.update(function(&[]), None).await.unwrap();
    check_refused(set().await, "function f");
    let first = protocol::Version::new(1).unwrap();
    member.delete_version("team", "f", first).await.unwrap();
    set().await.unwrap();
}

#[tokio::test]
async fn processes_and_system_events_are_for_admins() {
    let Scene { admin, member, .. } = &Scene::start(|_| {});
    let record = json!({"functionId": "f", "type": "process", "provider": {"command": ["a"]}});
    let process = parse("team", &record);
    let subscription = system_subscription("team");
    check_refused(member.create(process.clone()).await, "process");
    admin.create(process.clone()).await.unwrap();
    check_refused(member.update(process, None).await, "process");
    check_refused(member.create(subscription.clone()).await, "system events");
    admin.create(subscription.clone()).await.unwrap();
    check_refused(member.update(subscription, None).await, "system events");
}

#[tokio::test]
async fn private_images_serve_only_the_named_spaces() {
    for (named, expected) in [
        (&[][..], [true, true, true, false, false]),
        (&["team"], [true, false, false, false, false]),
        (&["*"], [true; 5]),
    ] {
        let named: Vec<_> = named.iter().map(ToString::to_string).collect();
        let scene = Scene::start(|settings| settings.docker.spaces.clone_from(&named));
        let of_admin = scene.user("admin").await;
        let of_member = scene.user("member").await;
        let of_nobody = UserId::random().own_space().to_string();
        let spaces = ["team", "u-boat", &of_admin, &of_member, &of_nobody];
        for (space, expected) in spaces.into_iter().zip(expected) {
            let may_use = scene.may_use(space, "private").await;
            assert_eq!(may_use, expected, "{named:?} {space}");
        }
    }
}

#[tokio::test]
async fn every_space_uses_public_local_base_and_shared_images() {
    let scene = Scene::start(|settings| settings.packages.image_prefix = "base/".into());
    let admin = &scene.admin;
    let space = scene.user("member").await;
    let imported = admin
        .images()
        .import(stream::empty().boxed(), Some("loaded"));
    imported.await.unwrap();
    assert_eq!(admin.images().share("tool").await.unwrap(), "tool:latest");
    for (image, expected) in [
        ("public", true),
        ("built", true),
        ("peer", true),
        ("base/python:3.12", true),
        ("tool", true),
        ("tool:latest", true),
        ("loaded", false),
        ("base/payroll:1", false),
        ("base/python:3.12@sha256:12", false),
        ("tool:2", false),
        ("tool:latest@sha256:12", false),
    ] {
        assert_eq!(scene.may_use(&space, image).await, expected, "{image}");
    }
    assert_eq!(admin.images().list_shared().await.unwrap(), ["tool:latest"]);
    admin.images().unshare("tool").await.unwrap();
    assert!(!scene.may_use(&space, "tool").await);
    let again = admin.images().unshare("tool").await.unwrap_err();
    assert_eq!(again.code(), ErrorCode::NotFound);
}

/// Registers a function, and returns the message if its image is rejected.
async fn image_error(catalog: &Catalog, space: &str, image: &str) -> Option<String> {
    let id = format!("f{}", rand::random::<u64>());
    let function = container(space, &id, json!({ "image": image }), &[]);
    let error = catalog.create(function).await.err()?;
    assert_eq!(error.field(), Some("provider.image"), "{error}");
    Some(error.to_string())
}

#[tokio::test]
async fn member_uses_a_build_in_the_engine_only_where_an_admin_has_deployed_or_shared_it() {
    let scene = Scene::start(|_| {});
    let Scene { admin, member, .. } = &scene;
    let personal = scene.user("member").await;
    assert_eq!(image_error(admin, "shop", "hearth/shop").await, None);
    assert_eq!(image_error(member, "shop", "hearth/shop").await, None);
    for space in ["team", &personal] {
        for image in [
            "hearth/shop",
            "docker.io/hearth/shop:1",
            "localhost/hearth/shop",
        ] {
            let error = image_error(member, space, image).await.unwrap();
            assert!(error.contains("only admins"), "{space} {image}: {error}");
        }
    }
    admin.images().share("hearth/shop").await.unwrap();
    assert_eq!(image_error(member, &personal, "hearth/shop").await, None);
}

#[tokio::test]
async fn only_admins_name_a_registry_at_an_internal_address() {
    let Scene { admin, member, .. } = &Scene::start(|_| {});
    for image in ["localhost:5000/app", "localhost/app"] {
        let error = image_error(member, "team", image).await.unwrap();
        assert!(error.contains("outbound.allow"), "{image}: {error}");
        assert_eq!(image_error(admin, "team", image).await, None);
    }
    assert_eq!(image_error(member, "team", "localhost/built").await, None);
}

#[tokio::test]
async fn manifest_of_a_private_image_is_not_enough_to_run_it() {
    let scene = Scene::start(|_| {});
    let Scene { admin, member, .. } = &scene;
    let space = scene.user("member").await;
    assert_eq!(image_error(admin, "shop", "payroll").await, None);
    let error = image_error(member, &space, "own.test/copy-of-payroll").await;
    assert!(error.unwrap().contains("lacks a layer"));
    for image in ["own.test/copy-of-unknown", "mirror.test/copy-of-payroll"] {
        assert_eq!(image_error(member, &space, image).await, None, "{image}");
    }
}

#[tokio::test]
async fn stored_function_keeps_private_image_until_its_provider_changes() {
    let scene = Scene::start(|_| {});
    let space = scene.user("member").await;
    let function = container(&space, "f", json!({"image": "private"}), &[]);
    scene.admin.images().share("private").await.unwrap();
    let stored = scene.member.create(function).await.unwrap();
    scene.admin.images().unshare("private").await.unwrap();

    let mut function = Function::clone(&stored.record);
    function.scaling.get_or_insert_default().max = Some(3);
    let adjusted = scene.member.adjust(function.clone(), stored.revision);
    let revision = adjusted.await.unwrap().revision;
    if let Provider::Container(container) = &mut function.provider {
        container.command = vec!["sh".into()];
    }
    let refused = scene.member.adjust(function, revision).await.unwrap_err();
    assert_eq!(refused.code(), ErrorCode::ImageNotFound);
}

#[tokio::test]
async fn audit_lists_what_would_be_refused() {
    let scene = Scene::start(|_| {});
    let own = scene.user("member").await;
    let open = AccessRules::new(&Settings::default());
    let earlier = scene.node.catalog.clone().with_access(open);
    for (space, id, image, capabilities) in [
        ("ops", "f", "private", &["SYS_ADMIN"][..]),
        ("team", "f", "private", &["SYS_ADMIN"]),
        ("team", "g", "private", &["CHOWN"]),
        (&own, "h", "private", &[]),
        (&own, "i", "public", &[]),
    ] {
        let function = container(space, id, json!({ "image": image }), capabilities);
        earlier.create(function).await.unwrap();
    }
    earlier.publish("team", "f", None, None).await.unwrap();
    for space in ["ops", "team"] {
        earlier.create(system_subscription(space)).await.unwrap();
    }
    let with_members = BTreeSet::from(["team", &own].map(|name| name.parse().unwrap()));
    let findings = async || {
        let audit = scene.admin.audit(&with_members).await.unwrap();
        assert_eq!(audit.unchecked_images, 0);
        let describe = |finding| match finding {
            Finding::Capability(definition, value) | Finding::Image(definition, value) => {
                let version = definition.version.map_or(0, protocol::Version::number);
                format!("{}:{version} {value}", definition.function_id)
            }
            Finding::SystemEvents(subscription) => subscription.space.to_string(),
        };
        audit.findings.into_iter().map(describe).collect::<Vec<_>>()
    };
    let expected = ["f:0 SYS_ADMIN", "f:1 SYS_ADMIN", "team", "h:0 private"];
    assert_eq!(findings().await, expected);
    scene.admin.images().share("private").await.unwrap();
    assert_eq!(findings().await, expected[..3]);
}

#[tokio::test]
async fn only_admins_raise_start_and_stop_timeouts_above_five_minutes() {
    let Scene { admin, member, .. } = &Scene::start(|_| {});
    for field in ["startTimeoutSeconds", "stopTimeoutSeconds"] {
        let function = |seconds: u32| {
            let mut record = json!({"functionId": field, "type": "container"});
            record["provider"] = json!({"image": "app"});
            record["limits"][field] = json!(seconds);
            parse("team", &record)
        };
        check_refused(member.create(function(301)).await, field);
        member.create(function(300)).await.unwrap();
        admin.update(function(600), None).await.unwrap();
        member.update(function(600), None).await.unwrap();
        member.authorize_command(&function(600)).unwrap();
        check_refused(member.update(function(601), None).await, field);
    }
}
