//! The limits on the memory of instances that are never evicted, on one node with 1024 MiB.

use catalog::NodeCapacity;
use catalog::attached::AttachedSetting;

use super::*;

/// Returns a shop, and its catalog with the rights of an admin and of a member.
fn start() -> (Shop, Catalog, Catalog) {
    let node = NodeCapacity {
        id: "n1".parse().unwrap(),
        memory_mb: 1024,
        instances: 100,
    };
    let shop = Shop::with_images(Arc::new(Images {
        capacities: vec![node],
        ..Images::default()
    }));
    let admin = shop.node.catalog.clone();
    let member = admin.on_behalf_of(&Caller::instance(Space::default_space()));
    (shop, admin, member)
}

fn server(memory_mb: u32, min: u32) -> Value {
    json!({"type": "container", "provider": {"image": "app"}, "limits": {"memoryMb": memory_mb}, "scaling": {"min": min}})
}

fn database(memory_mb: u32) -> Value {
    let mut record = server(memory_mb, 1);
    record["volumes"] = json!({"data": {"path": "/data", "sizeMb": 16}});
    record
}

/// A deploy of the application `SPACE/NAME`, whose only function has the same name.
fn deploy_as(place: &str, record: &Value) -> ReleaseRequest {
    let (space, name) = place.split_once('/').unwrap();
    ReleaseRequest {
        space: space.parse().unwrap(),
        name: name.parse().unwrap(),
        ..deploy(json!({name: {"function": record}}))
    }
}

async fn release(catalog: &Catalog, request: ReleaseRequest) -> Result<(), String> {
    let begun = Box::pin(Releases::new(catalog.clone()).begin(&request)).await;
    let (_, deploy) = begun.map_err(|error| error.to_string())?;
    deploy.unwrap().run(&Runs::default()).await.unwrap();
    Ok(())
}

#[track_caller]
fn assert_rejected(outcome: Result<(), String>, expected: &str) {
    let why = outcome.unwrap_err();
    assert!(why.contains(expected), "{why}");
}

#[tokio::test(start_paused = true)]
async fn deploy_that_does_not_fit_says_what_is_missing_and_stores_nothing() {
    let (shop, admin, _) = start();
    release(&admin, deploy_as("default/db", &database(600)))
        .await
        .unwrap();
    release(&admin, deploy_as("default/web", &server(200, 5)))
        .await
        .unwrap();
    for mode in [ReleaseMode::DryRun, ReleaseMode::Apply] {
        let request = deploy_as("staging/db", &database(300));
        let why = shop.refusal(ReleaseRequest { mode, ..request }).await;
        assert!(why.starts_with("76 MiB of memory is missing"), "{why}");
    }
    release(&admin, deploy_as("staging/web", &server(900, 0)))
        .await
        .unwrap();
    // The old version's memory does not count against its replacement.
    release(&admin, deploy_as("default/db", &database(824)))
        .await
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn member_over_the_limit_can_deploy_shrink_and_roll_back_but_not_grow() {
    let (_shop, admin, member) = start();
    let sized = |memory_mb, min| deploy_as("default/shop", &server(memory_mb, min));
    assert_rejected(
        release(&member, sized(513, 1)).await,
        "expected at most 512",
    );
    release(&admin, sized(900, 1)).await.unwrap();
    release(&member, sized(900, 2)).await.unwrap();
    release(&member, sized(800, 1)).await.unwrap();
    assert_rejected(release(&member, sized(801, 1)).await, "--protected-mb 801");
    release(&member, request(ReleaseSource::Rollback(None)))
        .await
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn limit_counts_what_a_rollback_or_a_running_deploy_can_protect() {
    let (_shop, _, member) = start();
    let second = || deploy_as("default/second", &server(200, 1));
    let releases = Releases::new(member.clone());
    let first = deploy_as("default/first", &server(400, 1));
    let (_, running) = Box::pin(releases.begin(&first)).await.unwrap();
    assert_rejected(release(&member, second()).await, "would have 600 MiB");
    running.unwrap().run(&Runs::default()).await.unwrap();
    release(&member, deploy_as("default/first", &server(400, 0)))
        .await
        .unwrap();
    assert_rejected(release(&member, second()).await, "would have 600 MiB");
    Box::pin(releases.delete_application(&first.space, &first.name, false))
        .await
        .unwrap();
    release(&member, second()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn member_with_several_spaces_leaves_a_quarter_unprotected() {
    let (_shop, _, member) = start();
    release(&member, deploy_as("one/web", &server(512, 1)))
        .await
        .unwrap();
    let second = |memory_mb| deploy_as("two/web", &server(memory_mb, 1));
    assert_rejected(
        release(&member, second(512)).await,
        "256 MiB must stay unprotected",
    );
    release(&member, second(256)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn function_with_volumes_counts_outside_an_application() {
    let (_shop, _, member) = start();
    let record = |memory_mb| {
        let body = database(memory_mb).to_string();
        Function::parse("default", Some("db"), body.as_bytes()).unwrap()
    };
    let created = Box::pin(member.create(record(600))).await;
    assert!(created.unwrap_err().to_string().contains("at most 512"));
    Box::pin(member.create(record(400))).await.unwrap();
    let updated = Box::pin(member.update(record(600), None)).await;
    assert!(updated.unwrap_err().to_string().contains("at most 512"));
    Box::pin(member.update(record(500), None)).await.unwrap();
    let deployed = release(&member, deploy_as("default/web", &server(100, 1))).await;
    assert_rejected(deployed, "would have 600 MiB");
}

#[tokio::test(start_paused = true)]
async fn only_the_minimum_of_the_live_release_protects_an_instance() {
    let (shop, _, member) = start();
    let space = Space::default_space();
    let id: FunctionId = "web".parse().unwrap();
    let protected_versions = || {
        let registry = shop.node.registry.get();
        let current = registry.function(&space, &id).unwrap();
        let records = registry.records_of(&current.function);
        let protected = records.filter(|record| registry.is_protected(&record.function));
        Vec::from_iter(protected.map(|record| record.function.version.map(Version::number)))
    };
    release(&member, deploy_as("default/web", &server(100, 1)))
        .await
        .unwrap();
    assert_eq!(protected_versions(), [Some(1)]);
    release(&member, deploy_as("default/web", &server(900, 0)))
        .await
        .unwrap();
    let stored = member.get::<Function>("default", "web").await.unwrap();
    let mut record = Function::clone(&stored.record);
    record.scaling.get_or_insert_default().min = Some(1);
    let provisioned = json!({"instances": 1, "modified": ""}).to_string();
    let live = "live".parse().unwrap();
    AttachedSetting::Provisioned.set(&mut record, Some(&live), Some(provisioned));
    Box::pin(member.adjust(record, stored.revision))
        .await
        .unwrap();
    let registry = shop.node.registry.get();
    let in_service = registry.in_service(&space, &id).unwrap();
    assert_eq!(in_service.function.scaling().min, 1);
    assert_eq!(protected_versions(), []);
}
