//! What is kept when a space nears its share, and the indexes that this needs.

use std::assert_matches;

use config::settings::Settings;

use super::*;
use crate::HistoryQuery;
use crate::summary::Summary;

impl Node {
    /// Runs a workflow that returns this number.
    async fn succeed(&self, name: &str, result: &str) -> ExecutionId {
        let id = self.begin(Some(name), &echo(result)).await.unwrap().id;
        self.work().await;
        id
    }

    async fn time_out(&self, name: &str) -> ExecutionId {
        let id = self.begin(Some(name), &callback()).await.unwrap().id;
        self.work().await;
        let key = (&self.space, id);
        let changed = self.workflows.change(key, Read::First, |state, now_ms| {
            state.head.deadline_ms = now_ms;
            state.advance(self.workflows.rules, now_ms);
            Ok(())
        });
        changed.await.unwrap();
        id
    }

    /// Lets another node, whose quota is used up, make room at this time.
    async fn reduce_all(&self, at_ms: u64) {
        let settings = serde_json::from_value(json!({"bytes_max": "1B"})).unwrap();
        let other = Self::join(Arc::clone(self.store()), settings);
        for node in [self, &other] {
            node.workflows
                .usage
                .exchange(&**self.store())
                .await
                .unwrap();
        }
        other.workflows.make_room(at_ms).await.unwrap();
        other.workflows.queue_timers(now_ms()).await.unwrap();
        other
            .workflows
            .usage
            .exchange(&**self.store())
            .await
            .unwrap();
    }

    async fn head(&self, id: ExecutionId) -> Head {
        self.workflows.head(&self.space, id).await.unwrap()
    }

    async fn failed(&self, function: Option<&str>, after: Option<ExecutionId>) -> Page {
        let filter = Filter {
            function_id: function.map(|id| id.parse().unwrap()),
            statuses: Some(vec![Status::Failed, Status::TimedOut]),
            ..Filter::default()
        };
        let listed = self.workflows.list(&self.space, &filter, after, 1);
        listed.await.unwrap()
    }
}

fn echo(result: &str) -> Value {
    json!({"Id": "c", "Type": "CHAINED_INVOKE", "Action": "START", "Payload": result, "ChainedInvokeOptions": {"FunctionName": "plain"}})
}

#[tokio::test]
async fn pressure_keeps_names_small_results_and_failed_workflows_until_they_expire() {
    let node = Node::start(WorkflowsSettings::default()).await;
    let workflows = &node.workflows;
    let space = &node.space;
    let failed = node.time_out("failed").await;
    let small = node.succeed("small", "7").await;
    let large = node.succeed("large", &"7".repeat(300)).await;
    node.reduce_all(now_ms()).await;
    assert!(!node.head(small).await.is_reduced(), "it has just ended");
    node.reduce_all(now_ms() + DAY_MS).await;

    assert_eq!(node.timeline(failed).await.len(), 1);
    assert!(node.timeline(small).await.is_empty());
    assert_eq!(
        node.store().count(&keys::log(space, small)).await.unwrap(),
        0
    );
    assert_eq!(
        node.begin(Some("small"), &echo("7")).await.unwrap().id,
        small
    );
    let other = node.begin(Some("small"), &echo("8")).await;
    assert_matches!(other, Err(Error::NameTaken { .. }));
    let (head, outcome) = workflows.wait(space, small).await.unwrap();
    assert_eq!(outcome.result.as_deref(), Some("7"));
    assert!(head.to_execution().workflow.unwrap().details_removed);

    let query = HistoryQuery {
        from: None,
        len_max: 9,
        is_reversed: false,
        includes_data: true,
    };
    let arns = workflows.arns();
    let read = workflows.read(space, large, |state| {
        (arns.detail(state, true), arns.history(state, query))
    });
    let (detail, history) = read.await.unwrap();
    assert_eq!(detail["DetailsRemoved"], true);
    assert_eq!(
        (detail.get("InputPayload"), detail.get("Result")),
        (None, None)
    );
    let result = &history["Events"][1]["ExecutionSucceededDetails"]["Result"];
    assert_eq!(*result, json!({"Truncated": true}));
    let waited = workflows.wait(space, large).await;
    assert_matches!(waited, Err(Error::ResultRemoved(_)));

    workflows
        .queue_timers(now_ms() + 13 * DAY_MS)
        .await
        .unwrap();
    assert!(node.head(small).await.is_reduced());
    for _ in 0..2 {
        workflows
            .queue_timers(now_ms() + 15 * DAY_MS)
            .await
            .unwrap();
    }
    workflows.usage.exchange(&**node.store()).await.unwrap();
    assert_eq!(node.keys().await, [""; 0]);
}

#[tokio::test]
async fn reduced_workflow_is_still_found_by_its_group() {
    let node = Node::start(WorkflowsSettings::default()).await;
    let workflows = &node.workflows;
    let space = &node.space;
    let id = node.succeed("grouped", "7").await;
    node.succeed("other", "7").await;
    let changed = workflows.change((space, id), Read::First, |state, _| {
        let ending = state.head.ending.get_or_insert_default();
        ending.notify.group = Some("g".to_owned());
        Ok(())
    });
    changed.await.unwrap();
    node.reduce_all(now_ms() + DAY_MS).await;
    let filter = Filter {
        group: Some("g".to_owned()),
        ..Filter::default()
    };
    let page = workflows.list(space, &filter, None, 9).await.unwrap();
    let found = page.heads.iter().map(|head| (head.id, head.is_reduced()));
    assert_eq!(Vec::from_iter(found), [(id, true)]);
}

#[tokio::test]
async fn reduced_stopped_workflow_keeps_its_error_and_refuses_callbacks() {
    let node = Node::start(WorkflowsSettings::default()).await;
    let workflows = &node.workflows;
    let space = &node.space;
    let id = node.begin(None, &callback()).await.unwrap().id;
    node.work().await;
    let callback = node.timeline(id).await[0].callback_id.clone().unwrap();
    let error = ErrorObject::new("Stopped", "on purpose");
    workflows.stop(space, id, &error).await.unwrap();
    node.reduce_all(now_ms() + DAY_MS).await;
    let head = workflows.stop(space, id, &error).await.unwrap();
    assert!(head.is_reduced());
    assert_eq!(head.error, Some(error));
    let action = CallbackAction::Heartbeat;
    let refused = workflows.callback(space, &callback, &action).await;
    assert!(refused.unwrap_err().to_string().contains("were removed"));
}

#[tokio::test]
async fn workflows_without_index_entries_are_listed_and_backfilled() {
    let node = Node::start(WorkflowsSettings::default()).await;
    assert!(node.workflows.index_next().await.unwrap());
    let mut failed = [node.time_out("a").await, node.time_out("b").await];
    failed.sort();
    let succeeded = node.succeed("c", "7").await;
    let all_keys = node.keys().await;
    for id in [failed[0], failed[1], succeeded] {
        for (key, _) in keys::of_end(&node.head(id).await) {
            node.store().delete(&key, None).await.unwrap();
        }
    }
    node.store().delete(keys::INDEXED, None).await.unwrap();
    assert_eq!(node.failed(None, None).await.heads[0].id, failed[1]);

    assert!(node.workflows.index_next().await.unwrap());
    assert_eq!(node.keys().await, all_keys);
    // A list that read other heads would fail now.
    let key = keys::head(&node.space, succeeded);
    node.store().put(&key, "?".into(), None).await.unwrap();
    for function in [None, Some("f")] {
        let first = node.failed(function, None).await;
        let second = node.failed(function, first.next).await;
        let listed = (first.heads[0].id, second.heads[0].id, second.next);
        assert_eq!(listed, (failed[1], failed[0], None));
    }
    assert!(node.failed(Some("plain"), None).await.heads.is_empty());

    let key = keys::head(&node.space, failed[1]);
    node.store().delete(&key, None).await.unwrap();
    assert_eq!(node.failed(None, None).await.heads[0].id, failed[0]);
    let prefix = keys::failed(&node.space, None);
    assert_eq!(node.store().count(&prefix).await.unwrap(), 1);
}

#[tokio::test]
async fn default_quota_holds_700_000_summaries_and_7_000_failed_workflows_without_a_warning() {
    let node = Node::start(WorkflowsSettings::default()).await;
    let id = node.succeed(&"k".repeat(36), "7").await;
    let result = Some("7".repeat(256).into());
    let summary = Summary::new(&node.head(id).await, "", result);
    let len = summary.encode().len();
    let reduced = summary.into_head(node.space.clone(), id, len);
    assert!(!reduced.lacks_result());
    assert_eq!(keys::derived(&reduced).len(), 2, "its timer and its name");
    let settings = Settings::default();
    let bytes_max = settings
        .workflows
        .bytes_max_for(&settings.store, &settings.queue);
    let usage = Usage::new(bytes_max.as_u64());
    usage.resize(
        &node.space,
        0,
        700_000 * reduced.stored_bytes() + 7_000 * 10_000,
    );
    assert!(usage.spaces_above(90).is_empty());
}

#[tokio::test]
async fn damaged_heads_stop_neither_lists_nor_the_removal_of_the_others() {
    let node = Node::start(WorkflowsSettings::default()).await;
    let workflows = &node.workflows;
    let space = &node.space;
    let store = node.store();
    let id = node.begin(None, &callback()).await.unwrap().id;
    // A whole page of them comes before the intact one.
    for number in 1..=list::PAGE_LEN as u128 {
        let damaged = ExecutionId::from_u128(id.as_u128() + number);
        let index = keys::newest_first(&keys::failed(space, None), damaged);
        store.put(&index, "".into(), None).await.unwrap();
        store
            .put(&keys::head(space, damaged), "{".into(), None)
            .await
            .unwrap();
    }
    while !workflows.index_next().await.unwrap() {}
    for (statuses, expected) in [(None, vec![id]), (Some(vec![Status::Failed]), vec![])] {
        let filter = Filter {
            statuses,
            ..Filter::default()
        };
        let page = workflows.list(space, &filter, None, 9).await.unwrap();
        assert_eq!(
            Vec::from_iter(page.heads.iter().map(|head| head.id)),
            expected
        );
    }

    let deleted = workflows.delete_space(space).await;
    assert_matches!(deleted, Err(Error::Store(StoreError::Damaged { .. })));
    assert_matches!(workflows.head(space, id).await, Err(Error::NotFound(_)));
    assert_eq!(
        store.count(&keys::heads(space)).await.unwrap(),
        list::PAGE_LEN
    );
}
