//! The order in which instances stop with their node.

use super::*;

/// A worker with a private name. Its name decides whether it has a volume.
fn service(name: &str, needs: &[&str]) -> Arc<RegisteredFunction> {
    let mut fields = json!({
        "type": "container",
        "provider": {"image": "app", "port": 7000},
        "worker": true,
        "needs": needs,
    });
    if name.starts_with("db") {
        fields["volumes"] = json!({name: {"path": "/data", "sizeMb": 64}});
    }
    registered(name, &fields)
}

fn worker(space: &str) -> Arc<RegisteredFunction> {
    registered("tasks", &json!({"space": space, "worker": true}))
}

/// Starts one instance of each record. They are named `started-1`, `started-2` and so on.
async fn running(records: &[Arc<RegisteredFunction>]) -> StateFixture {
    let mut fixture = StateFixture::new(&Vec::from_iter(records));
    for record in records {
        fixture.start_instance(record).await.finish(true);
    }
    fixture
}

/// Shuts down, and returns the numbers of the instances that stop together, such as `1 2, 3`.
async fn stop_order(records: &[Arc<RegisteredFunction>], shutdown: Shutdown) -> String {
    let mut fixture = running(records).await;
    let mut groups = Vec::new();
    loop {
        let (actions, remaining) = fixture.shut_down(shutdown, DrainStep::InOrder);
        let mut ids = stopped(&actions);
        drop(actions);
        if ids.is_empty() {
            assert_eq!(remaining, 0);
            return groups.join(", ").replace("started-", "");
        }
        assert_eq!(
            stopped(&fixture.shut_down(shutdown, DrainStep::InOrder).0),
            [""; 0]
        );
        for id in &ids {
            fixture.finish_stop(&instance_id(id));
        }
        ids.sort();
        groups.push(ids.join(" "));
    }
}

#[tokio::test(start_paused = true)]
async fn private_names_stop_after_their_possible_clients() {
    let records = [
        service("db", &[]),
        service("cache", &[]),
        worker("default"),
        function(json!({})),
    ];
    assert_eq!(stop_order(&records, Shutdown::StopAll).await, "3 4, 2, 1");
    assert_eq!(stop_order(&records, Shutdown::KeepPinned).await, "3 4, 2");
}

#[tokio::test(start_paused = true)]
async fn needs_order_the_private_names() {
    for (records, expected) in [
        ([service("a", &[]), service("b", &[])], "1 2"),
        ([service("a", &[]), service("b", &["a"])], "2, 1"),
        ([service("db", &["b"]), service("b", &[])], "1, 2"),
        ([service("a", &["b"]), service("b", &["a"])], "1 2"),
    ] {
        assert_eq!(stop_order(&records, Shutdown::StopAll).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn slow_worker_does_not_delay_another_space() {
    let records = [service("db", &[]), worker("other")];
    assert_eq!(stop_order(&records, Shutdown::StopAll).await, "1 2");
}

#[tokio::test(start_paused = true)]
async fn workers_stop_ahead_while_functions_can_still_start() {
    let callee = function(json!({}));
    let records = [worker("default"), service("db", &[])];
    let mut fixture = running(&records).await;
    fixture.set_registry(&[&records[0], &records[1], &callee]);
    let (actions, remaining) = fixture.shut_down(Shutdown::StopAll, DrainStep::Workers);
    assert_eq!(stopped(&actions), ["started-1"]);
    assert_ne!(remaining, 0);
    fixture.start_instance(&callee).await.finish(true);

    drop(actions);
    fixture.finish_stop(&instance_id("started-1"));
    assert_eq!(
        fixture.shut_down(Shutdown::StopAll, DrainStep::Workers).1,
        0
    );
    assert_eq!(starts(&fixture.sweep(&HOME)), 0);
}
