//! Sends batches of telemetry events to the port at which an extension listens.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::{Buffer, Subscriber, Subscription};
use crate::lambda::shared::Shared;

/// The pauses before the attempts to send one batch. Extensions often subscribe shortly before they listen.
const PAUSES_MS: [u64; 5] = [0, 25, 100, 400, 1600];
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// How much of a response is read after its status, and for how long, so that the extension sees no connection reset.
const RESPONSE_BYTES_MAX: u64 = 64 * 1024;
const CLOSE_TIMEOUT: Duration = Duration::from_millis(100);

/// Delivers the events of a subscriber; it never returns.
pub(in crate::lambda) async fn deliver(shared: Arc<Shared>, subscriber: Arc<Subscriber>) {
    let subscription = &subscriber.subscription;
    let is_due = |buffer: &Buffer| {
        buffer.is_urgent
            || buffer.events.len() >= subscription.items_max
            || buffer.bytes >= subscription.bytes_max
    };
    let mut connection = None;
    loop {
        subscriber.wait(|buffer| !buffer.events.is_empty()).await;
        // After the delay, the batch is sent as it is.
        let _ = timeout(subscription.delay_max, subscriber.wait(is_due)).await;
        let (count, message) = encode_batch(subscription, &subscriber.buffer.borrow());
        let mut is_delivered = false;
        for pause_ms in PAUSES_MS {
            sleep(Duration::from_millis(pause_ms)).await;
            let sent = timeout(
                ATTEMPT_TIMEOUT,
                send(&shared, subscription, connection.take(), &message),
            )
            .await;
            match sent.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                Ok(kept) => {
                    (connection, is_delivered) = (kept, true);
                    break;
                }
                Err(error) => {
                    tracing::debug!(extension = subscriber.name, %error, "telemetry not delivered");
                }
            }
        }
        subscriber
            .buffer
            .send_modify(|buffer| buffer.settle(count, is_delivered));
    }
}

/// Encodes the oldest events, and returns their number too.
fn encode_batch(subscription: &Subscription, buffer: &Buffer) -> (usize, String) {
    let mut bytes = 0;
    let events = buffer
        .events
        .iter()
        .take(subscription.items_max)
        .take_while(|event| {
            let has_room = bytes < subscription.bytes_max;
            bytes += event.len();
            has_room
        });
    let events: Vec<&str> = events.map(String::as_str).collect();
    let Some(request) = &subscription.request else {
        return (events.len(), events.join("\n") + "\n");
    };
    let port = subscription.port;
    let body = format!("[{}]", events.join(","));
    let message = format!(
        "{request} HTTP/1.1\r\nHost: sandbox.localdomain:{port}\r\nContent-Type: application/json\r\n\
         Connection: close\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    (events.len(), message)
}

/// Returns the connection if it takes the next batch too.
async fn send(
    shared: &Shared,
    subscription: &Subscription,
    connection: Option<TcpStream>,
    message: &str,
) -> io::Result<Option<TcpStream>> {
    let mut stream = match connection {
        Some(stream) => stream,
        None => {
            let address = (*shared.caller.wait().await, subscription.port);
            let socket = shared.access.wait().await.socket().await?;
            socket.connect(address.into()).await?
        }
    };
    stream.write_all(message.as_bytes()).await?;
    if subscription.request.is_none() {
        return Ok(Some(stream));
    }
    let mut status = [0; "HTTP/1.1 2".len()];
    stream.read_exact(&mut status).await?;
    let _ = timeout(
        CLOSE_TIMEOUT,
        stream.take(RESPONSE_BYTES_MAX).read_to_end(&mut Vec::new()),
    )
    .await;
    if status.ends_with(b" 2") {
        Ok(None)
    } else {
        Err(io::Error::other("the status of the response is not 2xx"))
    }
}
