//! Workflows that join their groups after they were created.

use protocol::Subscription;
use protocol::workflow::Resume;

use super::*;
use crate::emit::Emission;
use crate::groups::GroupAdmission;

impl Shop {
    async fn set_limit(&self) {
        let mut function = order(true);
        function.delivery.as_mut().unwrap().concurrent_per_group = Some(1);
        self.records.catalog.update(function, None).await.unwrap();
    }

    async fn submit_three(&self) -> [ExecutionId; 3] {
        [
            self.submit_with("A-1", Some("ada")).await,
            self.submit_with("A-2", Some("ada")).await,
            self.submit_with("A-3", Some("ada")).await,
        ]
    }

    async fn resume(&self, id: ExecutionId, latest: bool) -> Result<Head, Error> {
        let options = Resume {
            force: false,
            latest,
        };
        Box::pin(
            self.emitter
                .resume_workflow(&Space::default_space(), id, options),
        )
        .await
    }

    /// Delivers until the group is empty. Returns the workflows that were invoked, in order.
    async fn drain(&self, ids: &[ExecutionId]) -> Vec<usize> {
        let store = self.emitter.executions().store();
        let work = async {
            while self.queue.stats().waiting > 0 || store.count("groups/").await.unwrap() > 0 {
                until("there is work", || {
                    self.queue.stats().waiting > 0 || self.is_idle()
                })
                .await;
                if !Box::pin(self.deliver_twice()).await {
                    tokio::task::yield_now().await;
                }
            }
            // The paused clock advances only once the dispatcher is idle. If it is dropped earlier, it never finishes its
            // current group.
            tokio::time::sleep(Duration::from_millis(1)).await;
        };
        let paused = watch::channel(false).1;
        let dispatcher = self.emitter.jobs().group_dispatcher();
        tokio::select! {
            () = dispatcher.run(&paused) => unreachable!(),
            () = Box::pin(work) => {}
        }
        let payloads = std::mem::take(&mut *self.node.payloads.lock());
        let index_of =
            |payload: &String| ids.iter().position(|id| payload.contains(&id.to_string()));
        payloads.iter().filter_map(index_of).collect()
    }

    /// Whether no group has a member. The store in memory responds at once.
    fn is_idle(&self) -> bool {
        let count = self.emitter.executions().store().count("groups/");
        matches!(futures_util::FutureExt::now_or_never(count), Some(Ok(0)))
    }
}

#[tokio::test(start_paused = true)]
async fn resumed_workflows_join_their_group_at_the_end() {
    let shop = Box::pin(Shop::start(true)).await;
    shop.set_limit().await;
    let [first, second, third] = shop.submit_three().await;
    assert_eq!(shop.drain(&[first, second, third]).await, [0, 1, 2]);
    *shop.node.status.lock() = "SUCCEEDED";
    let newer = shop.submit_with("A-4", Some("ada")).await;
    for id in [third, first, second] {
        assert_eq!(
            shop.resume(id, false).await.unwrap().status,
            Status::Running
        );
    }
    let workflows = shop.emitter.workflows().unwrap();
    let space = Space::default_space();
    workflows
        .stop(&space, first, &ErrorObject::default())
        .await
        .unwrap();
    assert_eq!(shop.drain(&[first, second, third, newer]).await, [3, 2, 1]);
    assert_eq!(
        workflows.head(&space, second).await.unwrap().status,
        Status::Succeeded
    );
}

#[tokio::test(start_paused = true)]
async fn bulk_cancellation_does_not_take_resumed_workflows_for_events() {
    let space = Space::default_space();
    for events_only in [true, false] {
        let shop = Box::pin(Shop::start(true)).await;
        shop.set_limit().await;
        let ids = shop.submit_three().await;
        shop.drain(&ids).await;
        *shop.node.status.lock() = "SUCCEEDED";
        for id in ids {
            shop.resume(id, false).await.unwrap();
        }
        let request = protocol::api::CancelGroups {
            events_only,
            ..protocol::api::CancelGroups::default()
        };
        let cancelling = shop.emitter.cancel_groups(&space, &request);
        assert_eq!(Box::pin(cancelling).await.unwrap().events, 0);
        shop.drain(&ids).await;
        let expected = if events_only {
            Status::Succeeded
        } else {
            Status::Stopped
        };
        let heads = shop.heads().await;
        assert_eq!(
            Vec::from_iter(heads.iter().map(|head| head.status)),
            [expected; 3]
        );
    }
}

#[tokio::test(start_paused = true)]
async fn rejected_trial_frees_the_group() {
    let shop = Box::pin(Shop::start(true)).await;
    shop.set_limit().await;
    let ids = shop.submit_three().await;
    shop.drain(&ids).await;
    for id in ids {
        assert!(shop.resume(id, true).await.unwrap().is_moving());
    }
    assert_eq!(shop.drain(&ids).await, [0, 1, 2]);
    let heads = shop.heads().await;
    assert!(
        heads
            .iter()
            .all(|head| head.status == Status::Failed && !head.is_moving())
    );
}

#[tokio::test(start_paused = true)]
async fn unstarted_workflows_join_their_group_when_a_limit_is_added() {
    let shop = Box::pin(Shop::start(true)).await;
    let ids = shop.submit_three().await;
    shop.set_limit().await;
    for _ in ids {
        assert!(shop.deliver_twice().await);
    }
    assert!(shop.node.payloads.lock().is_empty());
    assert_eq!(shop.drain(&ids).await, [0, 1, 2]);
}

/// Other nodes keep their cached members until the revision of the group's head changes.
#[tokio::test(start_paused = true)]
async fn workflow_that_joins_ahead_of_others_rewrites_the_head() {
    let shop = Box::pin(Shop::start(true)).await;
    shop.submit_with("A-1", Some("ada")).await;
    shop.set_limit().await;
    shop.submit_with("A-2", Some("ada")).await;
    let paused = watch::channel(false).1;
    let dispatcher = shop.emitter.jobs().group_dispatcher();
    tokio::select! {
        () = dispatcher.run(&paused) => unreachable!(),
        () = until("A-2 is released", || shop.queue.stats().waiting == 2) => {}
    }
    let head_revision = || async {
        let store = shop.emitter.executions().store();
        let entries = store.list("groups/").await.unwrap().entries;
        let head = entries.iter().find(|entry| entry.key.ends_with('!'));
        head.expect("the group has a head").revision
    };
    let before = head_revision().await;
    assert!(shop.deliver_twice().await);
    assert!(shop.node.payloads.lock().is_empty());
    assert!(head_revision().await > before);
}

#[tokio::test(start_paused = true)]
async fn workflow_that_waits_for_its_group_is_found_by_name_and_cancelled_with_it() {
    let shop = Box::pin(Shop::start(true)).await;
    shop.set_limit().await;
    let ids = shop.submit_three().await;
    let space = Space::default_space();
    let filter = crate::executions::Filter {
        workflow_name: Some("A-2".to_owned()),
        ..crate::executions::Filter::default()
    };
    let found = shop.emitter.executions().list(&space, &filter, None, 9);
    let found = found.await.unwrap().executions;
    assert_eq!((found.len(), found[0].id), (1, ids[1]));
    assert_eq!(found[0].workflow.as_ref().unwrap().name, "A-2");

    let everything = protocol::api::CancelGroups::default();
    let cancelling = shop.emitter.cancel_groups(&space, &everything);
    assert_eq!(Box::pin(cancelling).await.unwrap().executions.len(), 3);
    assert!(shop.drain(&ids).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn event_that_is_cancelled_after_its_admission_starts_no_workflow() {
    let shop = Box::pin(Shop::start(true)).await;
    shop.set_limit().await;
    let subscription = Subscription::parse("default", br#"{"event":"a","functionId":"order"}"#);
    shop.records
        .catalog
        .create(subscription.unwrap())
        .await
        .unwrap();
    let mut event = Event::of_json("a", "/", &17, 0);
    let extensions = &mut event.attributes.extensions;
    extensions.insert(PARTITION_KEY.to_owned(), "ada".to_owned());
    let emissions = [Emission {
        event: &event,
        typed: Vec::new(),
        is_custom: true,
        is_unreadable: false,
    }];
    shop.emitter.emit(&emissions, None, "/").await.unwrap();
    let paused = watch::channel(false).1;
    let dispatcher = shop.emitter.jobs().group_dispatcher();
    tokio::select! {
        () = dispatcher.run(&paused) => unreachable!(),
        () = until("the event is released", || shop.queue.stats().waiting > 0) => {}
    }
    let leased = shop.queue.lease(Permits { free: 1, total: 1 }).await;
    let leased = leased.unwrap().remove(0);
    let groups = shop.emitter.jobs().groups();
    let GroupAdmission::Admitted(member) = groups.admit(&leased).await.unwrap() else {
        panic!("it is the first of its group");
    };
    groups.leave(&member.key()).await.unwrap();
    let request = Request {
        id: InvocationId::random(),
        space: Space::default_space(),
        function_id: leased.delivery.function_id.clone(),
        version: None,
        payload: "17".into(),
        content_type: "application/json".to_owned(),
        call: None,
        trace: TraceContext::default(),
        begun: None,
        is_from_release: false,
        is_rate_counted: false,
        is_latest_named: false,
    };
    let started = start(
        &shop.emitter,
        &leased.delivery,
        &event,
        &request,
        Some(&member),
    );
    assert!(Box::pin(started).await.is_err());
    assert!(shop.heads().await.is_empty());
}
