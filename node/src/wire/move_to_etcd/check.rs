//! Detects problems that would fail the migration at the next start, while `hearth cluster init` can still abort.

use std::fmt::Display;

use config::Settings;
use config::settings::QueueBackend;
use futures_util::future::BoxFuture;
use machines::Error;
use queue::backend::{etcd, transfer};
use store::EmbeddedStore;

use super::{QUEUE, STORE};
use crate::wire::queue::export_embedded;

/// Reads the records and the queue of a stopped node, and checks that etcd accepts each delivery.
pub(crate) fn check_move(settings: Settings) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(async move {
        let path = settings.node.data_dir.join(STORE);
        let opened = tokio::task::spawn_blocking(move || EmbeddedStore::open(path).map(drop)).await;
        opened.map_err(unreadable)?.map_err(unreadable)?;
        let backend = settings.queue.backend_for(&settings.store);
        let is_shared = matches!(backend, QueueBackend::Etcd | QueueBackend::JetStream);
        if !is_shared || !settings.node.data_dir.join(QUEUE).exists() {
            return Ok(());
        }
        let export = export_embedded(&settings).await.map_err(refusal)?;
        if backend == QueueBackend::Etcd {
            etcd::check_import(&export).map_err(refusal)?;
        }
        Ok(())
    })
}

fn unreadable(error: impl Display) -> Error {
    Error::conflict(
        format!("this node's records cannot be read: {error}"),
        "restore store.redb from a backup",
    )
}

fn refusal(error: transfer::Error) -> Error {
    let keep = "--set queue.backend=embedded keeps the queue of each node on its own disk";
    match error {
        transfer::Error::TooLarge {
            id,
            space,
            function_id,
            bytes,
            max,
        } => Error::conflict(
            format!(
                "delivery {id} to function {function_id} of space {space} has {bytes} bytes, and etcd accepts at most {max}"
            ),
            format!(
                "run the node until it is delivered, and repeat the command. If it is a dead letter, `hearth \
                 dead-letter redrive {id}` delivers it, and `hearth dead-letter purge {id}` deletes it. \
                 Alternatively, {keep}"
            ),
        ),
        transfer::Error::Unavailable(why) | transfer::Error::Failed(why) => Error::conflict(
            why,
            format!(
                "to discard all waiting events and dead letters, move that directory away. Alternatively, {keep}"
            ),
        ),
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use protocol::{ExecutionId, Space};
    use queue::backend::{Origin, embedded};
    use queue::{Delivery, DeliveryId, EmbeddedQueue, Queue};

    use super::*;
    use crate::wire::queue::embedded_options;

    async fn enqueue(settings: &Settings, bytes: usize) -> DeliveryId {
        let path = settings.node.data_dir.join(QUEUE);
        let options = embedded_options(&settings.queue);
        let queue = EmbeddedQueue::open(&path, options, embedded::Meters::none()).unwrap();
        let id = DeliveryId::random();
        let delivery = Delivery {
            id,
            event: vec![b'x'; bytes].into(),
            space: Space::default_space(),
            function_id: "f".parse().unwrap(),
            alias: None,
            origin: Origin::Execution(ExecutionId::at(SystemTime::now())),
            ordinal: 0,
            accepted_at: SystemTime::now(),
            not_before: None,
            priority: queue::Priority::Normal,
            group_ticket: None,
            may_overflow: false,
            is_redriven: false,
        };
        queue.enqueue(vec![delivery]).await.unwrap();
        id
    }

    #[tokio::test]
    async fn event_too_large_for_etcd_is_refused_unless_the_queue_stays() {
        let dir = tempfile::tempdir().unwrap();
        let mut settings = Settings::default();
        settings.node.data_dir = dir.path().to_owned();
        settings.queue.backend = Some(QueueBackend::Etcd);
        enqueue(&settings, 100).await;
        check_move(settings.clone()).await.unwrap();

        let id = enqueue(&settings, 2 << 20).await;
        let error = check_move(settings.clone()).await.unwrap_err();
        assert!(error.cause().contains(&id.to_string()), "{error}");
        assert!(error.remedy().contains(&format!("purge {id}")), "{error}");
        settings.queue.backend = Some(QueueBackend::Embedded);
        check_move(settings).await.unwrap();
    }
}
