//! Work that waits for a function that is removed or deleted, or whose limit per group changes.

use std::collections::BTreeSet;

use super::*;

/// Reports the work that a test sets.
#[derive(Debug, Default)]
struct Queues(Mutex<WaitingWork>);

#[boxed_async::boxed_async]
impl WorkCounter for Queues {
    async fn count(&self, _: &Space, _: &[FunctionId]) -> WaitingWork {
        self.0.lock().clone()
    }

    async fn group_backlog(&self, _: &Space, id: &FunctionId) -> Option<usize> {
        let work = self.0.lock();
        let count = usize::from(work.may_exist_for(id));
        work.uncounted.is_none().then_some(count)
    }
}

fn with(id: &str) -> ReleaseRequest {
    deploy(json!({id: {"function": record(id)}}))
}

/// Deploys the function `old`, for which this work then waits.
async fn start(work: WaitingWork) -> (Shop, Arc<Queues>) {
    let queues = Arc::new(Queues(Mutex::new(work)));
    let mut shop = Shop::start();
    shop.releases = shop.releases.with_counter(Arc::clone(&queues) as _);
    shop.apply(with("old")).await;
    (shop, queues)
}

fn three_jobs() -> WaitingWork {
    let mut work = WaitingWork::default();
    work.add(&"old".parse().unwrap(), 3);
    work
}

fn unknown() -> WaitingWork {
    let mut work = WaitingWork::default();
    work.uncounted = Some("n2 is down".to_owned());
    work
}

#[tokio::test(start_paused = true)]
async fn removed_function_runs_on_its_release_until_no_work_can_be_waiting() {
    for (work, notes) in [(three_jobs(), 1), (unknown(), 0)] {
        let (shop, queues) = start(work).await;
        let (plan, begun) = shop.begin(with("new")).await.unwrap();
        begun.unwrap().run(&shop.runs).await.unwrap();
        assert_eq!(plan.notes.len(), notes, "{plan:?}");
        for round in 0..11 {
            shop.apply(deploy(
                json!({"new": {"function": record(&format!("new-{round}"))}}),
            ))
            .await;
        }
        assert_eq!(shop.live("old"), "old");
        let ReleaseRequest { space, name, .. } = with("new");
        let id = "old".parse().unwrap();
        let registry = shop.node.registry.get();
        let version = registry.last_released_version(&space, &id);
        let release = registry.release_running(&space, &id, version, None);
        assert_eq!(release.unwrap().number, 1);

        let sweep = async |unused: BTreeSet<FunctionId>| {
            Box::pin(shop.releases.delete_retained(&space, &name, &unused))
                .await
                .unwrap()
        };
        assert_eq!(sweep([id].into()).await, [].into());
        *queues.0.lock() = WaitingWork::default();
        let unused = sweep([].into()).await;
        assert_eq!(shop.ids::<Function>().await, ["new", "old"]);
        sweep(unused).await;
        assert_eq!(shop.ids::<Function>().await, ["new"]);
    }
}

#[tokio::test(start_paused = true)]
async fn application_with_waiting_work_is_deleted_only_with_a_confirmation() {
    for (work, expected) in [
        (three_jobs(), "old has unfinished jobs and events (3)"),
        (unknown(), "n2 is down"),
    ] {
        let (shop, _) = start(work).await;
        let ReleaseRequest { space, name, .. } = with("old");
        let delete = |is_confirmed| {
            Box::pin(
                shop.releases
                    .delete_application(&space, &name, is_confirmed),
            )
        };
        let before = shop.store.list("").await.unwrap();
        let error = delete(false).await.unwrap_err();
        assert_eq!(error.reason(), Some(protocol::Reason::ConfirmationRequired));
        assert!(error.to_string().contains(expected), "{error}");
        assert_eq!(shop.store.list("").await.unwrap(), before);
        delete(true).await.unwrap();
        assert_eq!(shop.ids::<Function>().await, [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn backlog_of_groups_loses_its_order_only_with_a_confirmation() {
    let limited = |limit: Option<u32>| {
        let mut function = record("old");
        function["delivery"] = json!({"concurrentPerGroup": limit});
        deploy(json!({"old": {"function": function}}))
    };
    for (work, expected) in [(three_jobs(), "(1)"), (unknown(), "could not be counted")] {
        let (shop, queues) = start(work).await;
        for ordered in [Some(1), None] {
            shop.apply(limited(ordered)).await;
            let question = shop.question(limited(Some(2))).await;
            assert!(question.contains(expected), "{question}");
        }
        shop.apply(confirmed(limited(Some(2)))).await;
        shop.apply(limited(Some(3))).await;
        shop.apply(limited(None)).await;

        let back = request(ReleaseSource::Rollback(None));
        let question = shop.question(back.clone()).await;
        assert!(question.contains("function old to 3"), "{question}");
        *queues.0.lock() = WaitingWork::default();
        assert_eq!(shop.apply(back).await.status, ReleaseStatus::Live);
    }
}
