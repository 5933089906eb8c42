//! Which releases, versions and functions are kept.

use super::*;

#[tokio::test]
async fn function_in_service_is_kept_though_an_earlier_node_left_it_in_retained() {
    let shop = Shop::start();
    let release = |program: &str| {
        deploy(json!({"web": serving(program, "/"), "job": {"function": record("job")}}))
    };
    shop.apply(release("one")).await;
    let key = Application::key_of("default", "shop");
    let stored = async || {
        let entry = shop.store.get(&key).await.unwrap().unwrap();
        serde_json::from_slice::<Value>(&entry.value).unwrap()
    };
    for is_sweep in [true, false] {
        let mut application = stored().await;
        application["retained"] = json!(["job"]);
        let value = application.to_string().into();
        shop.store.put(&key, value, None).await.unwrap();
        if is_sweep {
            let space = Space::default_space();
            let name = "shop".parse().unwrap();
            let unused = ["job".parse().unwrap()].into();
            let swept = shop.releases.delete_retained(&space, &name, &unused);
            Box::pin(swept).await.unwrap();
        } else {
            shop.apply(release("broken")).await;
        }
        assert_eq!(shop.ids::<Function>().await, ["job", "web"]);
        assert!(stored().await["retained"][0].is_null());
    }
}

#[tokio::test]
async fn pruning_keeps_ten_releases_and_the_versions_of_users() {
    let shop = Shop::start();
    let catalog = &shop.node.catalog;
    for round in 1..=13 {
        let web = serving(&format!("program-{round}"), "/");
        shop.apply(deploy(json!({"web": web}))).await;
        if round == 1 {
            let own = catalog.publish("default", "web", None, None).await.unwrap();
            assert!(own.is_new);
            let id = "web".parse().unwrap();
            let name = "first".parse().unwrap();
            let alias = Alias::parse(Space::default_space(), id, name, br#"{"version":1}"#);
            catalog
                .set_alias(alias.unwrap(), AliasPrecondition::Any)
                .await
                .unwrap();
        }
    }
    let releases = shop.releases.list("default", "shop").await.unwrap();
    let numbers: Vec<_> = releases.iter().map(|release| release.number).collect();
    assert_eq!(numbers, Vec::from_iter((4..=13).rev()));
    let expected = Vec::from_iter([1, 2].into_iter().chain(5..=14));
    assert_eq!(shop.versions("web").await, expected);
}

#[tokio::test]
async fn failed_workflow_keeps_the_versions_of_its_release_for_its_retention() {
    let shop = Shop::start();
    let now_ms = support::clock::now_ms();
    for (number, until_ms) in [(1, now_ms + 3_600_000), (2, now_ms - 1000)] {
        let release = protocol::application::ReleaseId {
            space: Space::default_space(),
            application: "shop".parse().unwrap(),
            number,
        };
        let key = protocol::workflow::resumable_until(&release, until_ms) + "/id";
        shop.store.put(&key, "".into(), None).await.unwrap();
    }
    for number in 1..=12 {
        let web = json!({"function": record(&format!("web-{number}"))});
        shop.apply(deploy(json!({"web": web}))).await;
    }
    assert_eq!(shop.versions("web").await[..2], [1, 3]);
}

#[tokio::test]
async fn damaged_release_keeps_its_versions_until_its_application_is_deleted() {
    let shop = Shop::start();
    let key = Release::key_of("default", &Release::id_of("shop", 1));
    for number in 1..=3 {
        if number == 3 {
            shop.store.put(&key, "{".into(), None).await.unwrap();
        }
        let web = json!({"function": record(&format!("web-{number}"))});
        shop.apply(deploy(json!({"web": web}))).await;
    }
    assert_eq!(shop.versions("web").await, [1, 2, 3]);
    assert_eq!(
        shop.releases.list("default", "shop").await.unwrap().len(),
        2
    );
    shop.releases.forget_applications("default").await.unwrap();
    assert_eq!(shop.store.count(Release::PREFIX).await.unwrap(), 0);
}

#[tokio::test]
async fn damaged_application_blocks_only_its_own_releases_and_takeovers() {
    let shop = Shop::start();
    let release = |program: &str| deploy(json!({"web": {"function": record(program)}}));
    let other = Application::key_of("default", "other");
    shop.store.put(&other, "{".into(), None).await.unwrap();
    shop.apply(release("one")).await;
    assert_eq!(shop.live("web"), "one");

    let mut takeover = release("two");
    let ReleaseSource::Spec(spec) = &mut takeover.source else {
        panic!("a deploy has a spec");
    };
    spec.replace = true;
    assert!(shop.refusal(takeover).await.ends_with(&other));

    let own = Application::key_of("default", "shop");
    shop.store.put(&own, "{".into(), None).await.unwrap();
    assert!(shop.refusal(release("two")).await.ends_with(&own));
}
