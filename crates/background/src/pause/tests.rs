use std::sync::Arc;

use config::Settings;
use protocol::{Event, Function, Subscription};

use super::*;
use crate::fixtures::{TestNode, until};
use crate::testing::Queues;

fn registry(is_paused: bool) -> Arc<Registry> {
    let body = br#"{"type":"http","provider":{"url":"http://a.example/"}}"#;
    let mut function = Function::parse("default", Some("f"), body).unwrap();
    function.set_paused(is_paused, now_ms());
    let body = br#"{"event":"a","functionId":"f","delivery":{"whenFull":"deadLetter"}}"#;
    let subscription = Subscription::parse("default", body).unwrap();
    Arc::new(catalog::testing::registry([function], [subscription]))
}

#[tokio::test(start_paused = true)]
async fn event_of_a_paused_function_waits_until_it_is_resumed() {
    let node = Arc::new(TestNode::default());
    *node.registry.lock() = registry(true);
    let queues = Queues::start(&Settings::default(), Arc::clone(&node) as _, None);
    let emitter = &queues.emitter;
    let event = Event::of_json("a", "/", &1, 0);
    let deliveries = || {
        emitter
            .internal_deliveries(&Space::default_space(), &event, "/")
            .unwrap()
    };
    assert!(!deliveries()[0].may_overflow);
    emitter.queue().enqueue(deliveries()).await.unwrap();
    // Beyond the maximum age, on the paused clock.
    tokio::time::sleep(Settings::default().queue.retry_for * 2).await;
    assert!(node.requests.lock().is_empty());
    assert_eq!(emitter.paused_functions()[0].queued, 1);

    *node.registry.lock() = registry(false);
    until("it is delivered", || node.requests.lock().len() == 1).await;
    assert!(emitter.paused_functions().is_empty());
    assert!(deliveries()[0].may_overflow);
}
