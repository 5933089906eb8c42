//! The Telemetry API of 2022-07-01 and the Logs API of 2020-08-15: buffers the events and the output of one instance for the
//! extensions that subscribe to them.

mod deliver;
mod subscription;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::watch;

pub(super) use self::deliver::deliver;
pub(super) use self::subscription::{Source, Subscription};
use providers::output::LineObserver;

/// The most bytes that wait for one subscriber: twice the largest batch. Further events are dropped and counted.
const BUFFER_BYTES_MAX: usize = 2 * 1024 * 1024;
/// The most bytes that are kept during the initialisation for extensions that have not subscribed yet.
const BACKLOG_BYTES_MAX: usize = 256 * 1024;

#[derive(Debug, Default)]
pub(super) struct Telemetry {
    state: Mutex<State>,
    /// Set when the initialisation has ended without a subscriber.
    is_unused: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    subscribers: Vec<Arc<Subscriber>>,
    /// Source, type and JSON of each event.
    backlog: Vec<(Source, &'static str, String)>,
    backlog_bytes: usize,
    is_initialised: bool,
}

#[derive(Debug)]
pub(super) struct Subscriber {
    name: String,
    subscription: Subscription,
    buffer: watch::Sender<Buffer>,
}

/// Events in JSON. They stay here until their delivery has ended.
#[derive(Debug, Default)]
struct Buffer {
    events: VecDeque<String>,
    bytes: usize,
    dropped_records: usize,
    dropped_bytes: usize,
    /// The instance shuts down, so batches do not wait until they are full.
    is_urgent: bool,
}

#[derive(Debug)]
struct OutputObserver(Arc<Telemetry>, Source);

impl Telemetry {
    /// Adds a subscriber, whose events the caller must [`deliver()`]. `None` if the extension has subscribed before.
    pub(super) fn subscribe(
        &self,
        name: String,
        subscription: Subscription,
    ) -> Option<Arc<Subscriber>> {
        let mut state = self.state.lock();
        if state
            .subscribers
            .iter()
            .any(|subscriber| subscriber.name == name)
        {
            return None;
        }
        let record = json!({"name": name, "state": "Subscribed", "types": subscription.types});
        let announcement = subscription.schema.subscription_event();
        let subscriber = Arc::new(Subscriber {
            name,
            subscription,
            buffer: watch::Sender::default(),
        });
        for (source, event_type, event) in &state.backlog {
            subscriber.push(*source, event_type, event);
        }
        state.subscribers.push(Arc::clone(&subscriber));
        self.is_unused.store(false, Ordering::Release);
        drop(state);
        self.publish(announcement, || record);
        Some(subscriber)
    }

    /// Publishes an event of the platform. Its record is built only if somebody may want it.
    pub(super) fn publish(&self, event_type: &'static str, record: impl FnOnce() -> Value) {
        self.publish_from(Source::Platform, event_type, record);
    }

    /// Publishes the lines that it observes.
    pub(super) fn observer(self: &Arc<Self>, source: Source) -> Box<dyn LineObserver> {
        Box::new(OutputObserver(Arc::clone(self), source))
    }

    pub(super) fn end_init(&self) {
        let mut state = self.state.lock();
        (state.backlog, state.is_initialised) = (Vec::new(), true);
        self.is_unused
            .store(state.subscribers.is_empty(), Ordering::Release);
    }

    pub(super) fn has_undelivered(&self) -> bool {
        let has_events = |subscriber: &Arc<Subscriber>| subscriber.buffer.borrow().bytes > 0;
        self.state.lock().subscribers.iter().any(has_events)
    }

    /// Delivers all events without delay, and waits for that.
    pub(super) async fn flush(&self) {
        let subscribers = self.state.lock().subscribers.clone();
        for subscriber in &subscribers {
            subscriber
                .buffer
                .send_modify(|buffer| buffer.is_urgent = true);
        }
        for subscriber in &subscribers {
            subscriber.wait(|buffer| buffer.events.is_empty()).await;
        }
    }

    fn publish_from(
        &self,
        source: Source,
        event_type: &'static str,
        record: impl FnOnce() -> Value,
    ) {
        if self.is_unused.load(Ordering::Acquire) {
            return;
        }
        let event = render(event_type, &record());
        let mut state = self.state.lock();
        for subscriber in &state.subscribers {
            subscriber.push(source, event_type, &event);
        }
        if !state.is_initialised && state.backlog_bytes + event.len() <= BACKLOG_BYTES_MAX {
            state.backlog_bytes += event.len();
            state.backlog.push((source, event_type, event));
        }
    }
}

impl Subscriber {
    fn push(&self, source: Source, event_type: &str, event: &str) {
        if self.subscription.types.contains(&source) && self.subscription.schema.has(event_type) {
            self.buffer
                .send_modify(|buffer| buffer.push(event.to_owned()));
        }
    }

    async fn wait(&self, condition: impl FnMut(&Buffer) -> bool) {
        // The sender lives in `self`, so the wait cannot fail.
        let _ = self.buffer.subscribe().wait_for(condition).await;
    }
}

impl Buffer {
    fn push(&mut self, event: String) {
        if self.bytes + event.len() > BUFFER_BYTES_MAX {
            self.dropped_records += 1;
            self.dropped_bytes += event.len();
        } else {
            self.bytes += event.len();
            self.events.push_back(event);
        }
    }

    /// Removes the oldest events. Losses are reported once the subscriber takes events again.
    fn settle(&mut self, count: usize, is_delivered: bool) {
        let bytes: usize = self.events.drain(..count).map(|event| event.len()).sum();
        self.bytes -= bytes;
        if !is_delivered {
            self.dropped_records += count;
            self.dropped_bytes += bytes;
        } else if self.dropped_records > 0 {
            let record = json!({
                "reason": "the subscriber did not accept events as fast as they were produced",
                "droppedRecords": std::mem::take(&mut self.dropped_records),
                "droppedBytes": std::mem::take(&mut self.dropped_bytes),
            });
            // This event may exceed the limit. Otherwise a full buffer would lose the counts of dropped logs.
            let event = render("platform.logsDropped", &record);
            self.bytes += event.len();
            self.events.push_back(event);
        }
    }
}

impl LineObserver for OutputObserver {
    fn on_line(&self, text: &str) {
        let Self(telemetry, source) = self;
        let event_type = if *source == Source::Extension {
            "extension"
        } else {
            "function"
        };
        telemetry.publish_from(*source, event_type, || json!(format!("{text}\n")));
    }

    fn is_active(&self) -> bool {
        !self.0.is_unused.load(Ordering::Acquire)
    }
}

fn render(event_type: &str, record: &Value) -> String {
    let time = humantime::format_rfc3339_millis(SystemTime::now());
    format!(r#"{{"time":"{time}","type":"{event_type}","record":{record}}}"#)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subscribers_get_only_the_events_of_their_api() {
        let body = |version: &str| {
            let to = json!({"protocol": "TCP", "port": 1});
            json!({"schemaVersion": version, "types": ["platform"], "destination": to}).to_string()
        };
        for (parsed, expected) in [
            (
                Subscription::parse(body("2022-12-13").as_bytes()),
                "initStart telemetrySubscription start runtimeDone",
            ),
            (
                Subscription::parse_logs(body("2021-03-18").as_bytes()),
                "logsSubscription start runtimeDone end",
            ),
            (
                Subscription::parse_logs(body("2020-08-15").as_bytes()),
                "logsSubscription start end",
            ),
        ] {
            let telemetry = Telemetry::default();
            telemetry.publish("platform.initStart", || json!({}));
            let subscriber = telemetry.subscribe("a".into(), parsed.unwrap()).unwrap();
            for event_type in ["platform.start", "platform.runtimeDone", "platform.end"] {
                telemetry.publish(event_type, || json!({}));
            }
            let type_of = |event: &String| {
                let event: Value = serde_json::from_str(event).unwrap();
                event["type"].as_str().unwrap().replace("platform.", "")
            };
            let buffer = subscriber.buffer.borrow();
            let types: Vec<_> = buffer.events.iter().map(type_of).collect();
            assert_eq!(types.join(" "), expected);
        }
    }

    #[test]
    fn overflow_and_failed_deliveries_are_reported_as_dropped() {
        let mut buffer = Buffer::default();
        for _ in 0..5 {
            buffer.push("x".repeat(BUFFER_BYTES_MAX / 2));
        }
        assert_eq!(buffer.bytes, BUFFER_BYTES_MAX);
        buffer.settle(1, false);
        buffer.settle(1, true);
        let event: Value = serde_json::from_str(&buffer.events[0]).unwrap();
        assert_eq!(event["type"], "platform.logsDropped");
        assert_eq!(event["record"]["droppedRecords"], 4);
        assert_eq!(event["record"]["droppedBytes"], 2 * BUFFER_BYTES_MAX);
    }
}
