//! Queues in memory with their delivery loops, for tests.

#![expect(clippy::unwrap_used, reason = "for tests only")]

use std::sync::Arc;
use std::time::Duration;

use boxed_async::boxed_async;
use config::Settings;
use parking_lot::Mutex;
use plugins::Hooks;
use protocol::destination::{Message, MessageArn};
use protocol::time::duration_ms;
use protocol::{Failure, Space};
use queue::backend::memory;
use queue::delivery::{self, Retry};
use queue::{DeliveryLoop, MemoryQueue, Queue};
use store::MemoryStore;
use support::clock::now_ms;

use crate::deliver::DeliveryInvoker;
use crate::emit::Emitter;
use crate::executions::Executions;
use crate::node::Node;
use crate::senders::{Destinations, MessageSender, WebhookRequest, WebhookSender};

/// An emitter, its queues, and their delivery to a node.
#[derive(Debug)]
pub struct Queues {
    /// The queue of custom events.
    pub custom: Arc<MemoryQueue>,
    /// The queue of system events.
    pub system: Arc<MemoryQueue>,
    /// Emits events into the queues.
    pub emitter: Arc<Emitter>,
    /// The requests to URLs.
    pub posts: Arc<Posts>,
    _loops: [DeliveryLoop; 2],
}

/// Records requests to URLs and messages for AWS, and fails them as scripted.
#[derive(Debug, Default)]
pub struct Posts {
    /// The accepted requests, with their URLs.
    pub letters: Mutex<Vec<(String, WebhookRequest)>>,
    /// The accepted messages, with their queues or topics.
    pub messages: Mutex<Vec<(MessageArn, Message)>>,
    /// A stack of failures for the next requests. Once it is empty, requests succeed.
    pub refusals: Mutex<Vec<Failure>>,
}

#[boxed_async]
impl WebhookSender for Posts {
    async fn post(&self, url: &str, letter: WebhookRequest) -> Result<(), Failure> {
        if let Some(failure) = self.refusals.lock().pop() {
            return Err(failure);
        }
        let letter = (url.to_owned(), letter);
        self.letters.lock().push(letter);
        Ok(())
    }
}

#[boxed_async]
impl MessageSender for Posts {
    async fn send(
        &self,
        _: &Space,
        target: &MessageArn,
        message: &Message,
        _: Duration,
    ) -> Result<(), Failure> {
        if let Some(failure) = self.refusals.lock().pop() {
            return Err(failure);
        }
        self.messages.lock().push((target.clone(), message.clone()));
        Ok(())
    }
}

impl Queues {
    /// Starts the delivery to a node.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn start(settings: &Settings, node: Arc<dyn Node>, hooks: Option<Arc<dyn Hooks>>) -> Self {
        let store = Arc::new(MemoryStore::new());
        let executions = Executions::new(store, settings.executions.clone(), "n1".into());
        Self::start_with(settings, node, hooks, executions)
    }

    /// Like [`Queues::start`], with these records of executions.
    pub(crate) fn start_with(
        settings: &Settings,
        node: Arc<dyn Node>,
        hooks: Option<Arc<dyn Hooks>>,
        executions: Executions,
    ) -> Self {
        let posts = Arc::new(Posts::default());
        let destinations = Destinations {
            settings: settings.destinations.clone(),
            post: Arc::clone(&posts) as Arc<dyn WebhookSender>,
            messages: Arc::clone(&posts) as Arc<dyn MessageSender>,
        };
        let settings = &settings.queue;
        let queue = |len_max| {
            let limits = memory::Limits {
                len_max,
                bytes_max: usize::try_from(settings.bytes_max.as_u64()).unwrap(),
                function_share: settings.function_share,
                space_share: settings.space_share,
                lease_timeout: settings.lease_timeout,
            };
            Arc::new(MemoryQueue::new(limits, memory::Meters::none()))
        };
        let custom = queue(settings.len_max);
        let system = queue(settings.system_len_max);
        let emitter = Emitter::new(
            node,
            executions,
            Arc::clone(&custom) as Arc<dyn Queue>,
            Arc::clone(&system),
            destinations,
        );
        let emitter = Arc::new(match hooks {
            Some(hooks) => emitter.with_plugins(hooks),
            None => emitter,
        });
        let start = |queue: &Arc<MemoryQueue>, permits, meters| {
            DeliveryLoop::start(delivery::Args {
                queue: Arc::clone(queue) as Arc<dyn Queue>,
                deliver: Arc::new(DeliveryInvoker::new(
                    Arc::clone(&emitter),
                    queue.guarantee(),
                )),
                permits,
                lease_timeout: settings.lease_timeout,
                retry: Retry {
                    backoff: settings.retry_backoff,
                    backoff_max: settings.retry_backoff_max,
                    until_age: settings.retry_for,
                    attempts_max: settings.attempts_max,
                },
                meters,
            })
        };
        let loops = [
            start(&custom, settings.permits, delivery::Meters::custom()),
            start(&system, settings.system_permits, delivery::Meters::system()),
        ];
        Self {
            custom,
            system,
            emitter,
            posts,
            _loops: loops,
        }
    }

    /// Moves a batch of the delayed jobs that are due within this time to the queue, where they wait for the rest of
    /// their delay. Timers do not fire on their own in tests.
    ///
    /// # Panics
    /// Panics if the store fails.
    pub async fn release_delayed(&self, within: Duration) {
        let timers = self.emitter.jobs().delay_timers();
        Box::pin(timers.release_due(now_ms() + duration_ms(within)))
            .await
            .unwrap();
    }
}
