//! A minimal JetStream client that writes, reads and deletes records by sequence number.
//!
//! It sends the documented requests directly, because the exact error decides whether a delivery was accepted, and a
//! library could hide it.

use std::fmt;
use std::time::Duration;

use async_nats::connection::State;
use async_nats::{Client, HeaderMap, Request, RequestErrorKind};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use futures_util::StreamExt;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout_at};

/// The header that names the session which holds a record.
pub(super) const OWNER: &str = "Hearth-Owner";
/// The header that names the deliveries of a record that has several.
pub(super) const DELIVERIES: &str = "Hearth-Deliveries";
/// The header that marks a holder as storing the start of final attempts. Earlier versions do not store them.
pub(super) const STARTS: &str = "Hearth-Starts";
/// The header with the expected sequence of the subject's last record, 0 for none.
const EXPECTED: &str = "Nats-Expected-Last-Subject-Sequence";

/// "wrong last sequence", and the same while another write to the subject is undecided.
const WRONG_SEQUENCE: [u64; 2] = [10_071, 10_164];
/// The codes for "incomplete results", "temporarily unavailable" and "cannot handle request". Every server receives a
/// request, so one without a leader may respond with these while the stream's leader executes it.
const NO_LEADER: [u64; 3] = [10_004, 10_008, 10_009];
/// "message not found", of a read.
const NOT_FOUND: u64 = 10_037;
/// "message delete failed", also for one that is not there, and "sequence not found".
const DELETE_FAILED: [u64; 2] = [10_057, 10_043];
/// The number of heads that are requested at once.
const HEADS: usize = 500;

/// Why a request failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RequestError {
    /// No server received the request.
    Unavailable(String),
    /// The request timed out, and its result is unknown.
    Unknown(String),
    /// JetStream rejected the request without changing anything.
    Refused { code: u64, why: String },
}

/// The result of a conditional write or deletion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Fenced<T> {
    Done(T),
    /// The expected record was replaced or deleted.
    Moved,
}

/// A record of a stream.
#[derive(Debug, Clone)]
pub(super) struct StreamMessage {
    pub(super) sequence: u64,
    pub(super) subject: String,
    pub(super) owner: String,
    pub(super) body: Bytes,
}

/// The headers of a record, without its body.
#[derive(Debug, Clone)]
pub(super) struct Head {
    pub(super) sequence: u64,
    pub(super) subject: String,
    pub(super) owner: String,
    pub(super) deliveries: Option<String>,
    pub(super) stores_starts: bool,
}

/// A client for JetStream.
#[derive(Debug, Clone)]
pub(super) struct Api {
    client: Client,
    /// The time limit of one request.
    timeout: Duration,
    /// The servers, for error messages.
    servers: String,
}

#[derive(Debug, Deserialize)]
struct Refusal {
    err_code: u64,
    description: String,
}

#[derive(Debug, Deserialize)]
struct Answer<T> {
    error: Option<Refusal>,
    #[serde(flatten)]
    answer: Option<T>,
}

#[derive(Debug, Deserialize)]
struct Ack {
    seq: u64,
}

#[derive(Debug, Deserialize)]
struct Deleted {
    success: bool,
}

#[derive(Debug, Deserialize)]
struct GetResponse {
    message: Message,
}

#[derive(Debug, Deserialize)]
struct Message {
    seq: u64,
    subject: String,
    #[serde(default)]
    hdrs: String,
    #[serde(default)]
    data: String,
}

#[derive(Debug, Deserialize)]
struct Consumer {
    name: String,
}

impl Api {
    pub(super) fn new(client: Client, timeout: Duration, servers: &[String]) -> Self {
        let servers = format!("NATS ({})", servers.join(", "));
        Self {
            client,
            timeout,
            servers,
        }
    }

    /// The client, for requests that are not for JetStream.
    pub(super) fn client(&self) -> &Client {
        &self.client
    }

    /// The servers, for error messages.
    pub(super) fn servers(&self) -> &str {
        &self.servers
    }

    /// The version of the connected server, such as `2.11.4`.
    pub(super) fn version(&self) -> String {
        self.client.server_info().version
    }

    /// The deadline of a request that starts now.
    pub(super) fn deadline(&self) -> Instant {
        Instant::now() + self.timeout
    }

    /// Waits until there is a connection, and the server has sent its version and limits.
    pub(super) async fn connected(&self, deadline: Instant) -> Result<(), RequestError> {
        const PAUSE: Duration = Duration::from_millis(10);
        let is_ready = || {
            let has_info = self.client.try_server_info().is_some();
            has_info && self.client.connection_state() == State::Connected
        };
        while !is_ready() {
            if Instant::now() + PAUSE > deadline {
                return Err(RequestError::Unavailable(format!(
                    "{} cannot be reached within {:?} (queue.jetstream.servers)",
                    self.servers, self.timeout
                )));
            }
            tokio::time::sleep(PAUSE).await;
        }
        Ok(())
    }

    /// Writes a record in place of the one with the expected sequence, 0 for none. Without `expected` it replaces any record.
    pub(super) async fn put(
        &self,
        subject: &str,
        expected: Option<u64>,
        mut headers: HeaderMap,
        body: Bytes,
        deadline: Instant,
    ) -> Result<Fenced<u64>, RequestError> {
        if let Some(expected) = expected {
            headers.insert(EXPECTED, expected.to_string());
        }
        let request = Request::new().headers(headers).payload(body);
        match self.request::<Ack>(subject, request, deadline).await {
            Ok(ack) => Ok(Fenced::Done(ack.seq)),
            Err(RequestError::Refused { code, .. }) if WRONG_SEQUENCE.contains(&code) => {
                Ok(Fenced::Moved)
            }
            Err(failed) => Err(failed),
        }
    }

    /// Deletes a record, unless it is gone or was replaced.
    pub(super) async fn delete(
        &self,
        stream: &str,
        sequence: u64,
    ) -> Result<Fenced<()>, RequestError> {
        let subject = format!("STREAM.MSG.DELETE.{stream}");
        let query = json!({ "seq": sequence, "no_erase": true });
        match self.api::<Deleted>(&subject, &query).await {
            Ok(Deleted { success: true }) => Ok(Fenced::Done(())),
            Ok(_) => Ok(Fenced::Moved),
            Err(RequestError::Refused { code, .. }) if DELETE_FAILED.contains(&code) => {
                Ok(Fenced::Moved)
            }
            Err(failed) => Err(failed),
        }
    }

    /// The record with this sequence.
    pub(super) async fn get(
        &self,
        stream: &str,
        sequence: u64,
    ) -> Result<Option<StreamMessage>, RequestError> {
        self.read(stream, &json!({ "seq": sequence })).await
    }

    /// The record of this subject.
    pub(super) async fn last(
        &self,
        stream: &str,
        subject: &str,
    ) -> Result<Option<StreamMessage>, RequestError> {
        self.read(stream, &json!({ "last_by_subj": subject })).await
    }

    /// Reads a subject's record from a server that has caught up to `known`, an earlier sequence of that record. A
    /// newly elected or deposed leader may be behind.
    pub(super) async fn last_since(
        &self,
        stream: &str,
        subject: &str,
        known: u64,
    ) -> Result<Option<StreamMessage>, RequestError> {
        let last = self.last(stream, subject).await?;
        if last.as_ref().is_some_and(|last| last.sequence >= known) {
            return Ok(last);
        }
        let info = self.stream(stream).await?.unwrap_or_default();
        // A single server is never behind.
        let replicas = info["cluster"]["replicas"].as_array();
        let is_alone = replicas.is_none_or(Vec::is_empty);
        if is_alone || info["state"]["last_seq"].as_u64() >= Some(known) {
            return self.last(stream, subject).await;
        }
        Err(RequestError::Unavailable(format!(
            "{}: the server that answers for {stream} has not caught up",
            self.servers
        )))
    }

    /// The first record from this sequence on.
    pub(super) async fn next(
        &self,
        stream: &str,
        subject: &str,
        from: u64,
    ) -> Result<Option<StreamMessage>, RequestError> {
        let query = json!({ "next_by_subj": subject, "seq": from });
        self.read(stream, &query).await
    }

    /// The settings and the state of a stream; `None` when there is none.
    pub(super) async fn stream(&self, stream: &str) -> Result<Option<Value>, RequestError> {
        const NO_STREAM: u64 = 10_059;
        match self
            .api(&format!("STREAM.INFO.{stream}"), &Value::Null)
            .await
        {
            Ok(info) => Ok(Some(info)),
            Err(RequestError::Refused {
                code: NO_STREAM, ..
            }) => Ok(None),
            Err(failed) => Err(failed),
        }
    }

    /// Creates a stream with these settings, or updates it.
    pub(super) async fn configure(
        &self,
        stream: &str,
        exists: bool,
        config: &Value,
    ) -> Result<(), RequestError> {
        let action = if exists { "UPDATE" } else { "CREATE" };
        let subject = format!("STREAM.{action}.{stream}");
        self.api::<Value>(&subject, config).await.map(|_| ())
    }

    /// Calls `each` for the heads of all records of a stream, or of those whose subject matches `filter`, oldest first.
    ///
    /// Never pass a filter that matches the whole stream. NATS compares it with every subject before it reads the next
    /// request of this connection, which delays this node's heartbeats if the backlog is large.
    pub(super) async fn heads(
        &self,
        stream: &str,
        filter: Option<&str>,
        each: impl FnMut(Head) + Send,
    ) -> Result<(), RequestError> {
        // The server removes the consumer after this time, in case it is not deleted below.
        const IDLE_NANOS: u64 = 30_000_000_000;
        let mut config = json!({
            "stream_name": stream,
            "config": {
                "deliver_policy": "all", "ack_policy": "none", "headers_only": true,
                "inactive_threshold": IDLE_NANOS, "mem_storage": true, "num_replicas": 1,
            },
        });
        if let Some(filter) = filter {
            config["config"]["filter_subject"] = filter.into();
        }
        let create = format!("CONSUMER.CREATE.{stream}");
        let Consumer { name } = self.api(&create, &config).await?;
        let result = self.pull(stream, &name, each).await;
        let delete = format!("CONSUMER.DELETE.{stream}.{name}");
        if let Err(failed) = self.api::<Value>(&delete, &Value::Null).await {
            tracing::debug!(error = %failed, "deleting a consumer failed, the server removes it later");
        }
        result
    }

    async fn pull(
        &self,
        stream: &str,
        consumer: &str,
        mut each: impl FnMut(Head) + Send,
    ) -> Result<(), RequestError> {
        let inbox = self.client.new_inbox();
        let subscribed = self.client.subscribe(inbox.clone()).await;
        let mut messages =
            subscribed.map_err(|error| RequestError::Unavailable(error.to_string()))?;
        let next = format!("$JS.API.CONSUMER.MSG.NEXT.{stream}.{consumer}");
        let more = json!({ "batch": HEADS, "no_wait": true }).to_string();
        let mut pending = 0;
        loop {
            if pending == 0 {
                let next = next.clone();
                let inbox = inbox.clone();
                let more = more.clone();
                let published = self.client.publish_with_reply(next, inbox, more.into());
                published
                    .await
                    .map_err(|error| RequestError::Unavailable(error.to_string()))?;
                pending = HEADS;
            }
            let message = timeout_at(self.deadline(), messages.next()).await;
            let Ok(Some(message)) = message else {
                return Err(self.silent());
            };
            match message.status.map(|status| status.as_u16()) {
                None => {}
                // No more records.
                Some(404 | 408) => return Ok(()),
                Some(status) => {
                    let why = message.description.unwrap_or_default();
                    return Err(RequestError::Unknown(format!(
                        "{stream} ended early: {status} {why}"
                    )));
                }
            }
            pending -= 1;
            let place = message.reply.as_deref().and_then(stream_sequence);
            let header = |name| {
                let headers = message.headers.as_ref()?;
                Some(headers.get(name)?.as_str().to_owned())
            };
            if let Some(sequence) = place {
                each(Head {
                    sequence,
                    subject: message.subject.to_string(),
                    owner: header(OWNER).unwrap_or_default(),
                    deliveries: header(DELIVERIES),
                    stores_starts: header(STARTS).is_some(),
                });
            }
        }
    }

    async fn read(
        &self,
        stream: &str,
        query: &Value,
    ) -> Result<Option<StreamMessage>, RequestError> {
        let subject = format!("STREAM.MSG.GET.{stream}");
        match self.api::<GetResponse>(&subject, query).await {
            Ok(GetResponse { message }) => message.stored().map(Some),
            Err(RequestError::Refused {
                code: NOT_FOUND, ..
            }) => Ok(None),
            Err(failed) => Err(failed),
        }
    }

    async fn api<T: DeserializeOwned>(
        &self,
        subject: &str,
        query: &Value,
    ) -> Result<T, RequestError> {
        let body = match query {
            Value::Null => Bytes::new(),
            query => Bytes::from(query.to_string()),
        };
        let request = Request::new().payload(body);
        let subject = format!("$JS.API.{subject}");
        self.request(&subject, request, self.deadline()).await
    }

    async fn request<T: DeserializeOwned>(
        &self,
        subject: &str,
        request: Request,
        deadline: Instant,
    ) -> Result<T, RequestError> {
        // This function applies the deadline, so that it also holds while the client cannot accept a request.
        let request = request.timeout(None);
        let response = self.client.send_request(subject.to_owned(), request);
        let message = match timeout_at(deadline, response).await {
            Ok(Ok(message)) => message,
            Ok(Err(error)) => {
                return Err(match error.kind() {
                    RequestErrorKind::NoResponders => RequestError::Unavailable(format!(
                        "nothing answers for {subject} at {}: is JetStream on, and may this user use it?",
                        self.servers
                    )),
                    RequestErrorKind::InvalidSubject | RequestErrorKind::MaxPayloadExceeded => {
                        RequestError::Refused {
                            code: 0,
                            why: error.to_string(),
                        }
                    }
                    _ => RequestError::Unknown(format!("{}: {error}", self.servers)),
                });
            }
            Err(_) => return Err(self.silent()),
        };
        let answer: Answer<T> = serde_json::from_slice(&message.payload).map_err(|error| {
            RequestError::Unknown(format!(
                "{} sent an answer that cannot be decoded: {error}",
                self.servers
            ))
        })?;
        match (answer.error, answer.answer) {
            (Some(refusal), _) => Err(refusal.failed(&self.servers)),
            (None, Some(answer)) => Ok(answer),
            (None, None) => Err(RequestError::Unknown(format!(
                "{} answered {subject} without a result",
                self.servers
            ))),
        }
    }

    fn silent(&self) -> RequestError {
        RequestError::Unknown(format!(
            "{} did not answer within {:?} (queue.jetstream.operation_timeout)",
            self.servers, self.timeout
        ))
    }
}

impl Refusal {
    fn failed(self, servers: &str) -> RequestError {
        if NO_LEADER.contains(&self.err_code) {
            RequestError::Unknown(format!("{servers}: {}", self.description))
        } else {
            RequestError::Refused {
                code: self.err_code,
                why: self.description,
            }
        }
    }
}

impl Message {
    fn stored(self) -> Result<StreamMessage, RequestError> {
        let decode = |text: &str| {
            BASE64_STANDARD.decode(text).map_err(|error| {
                RequestError::Unknown(format!("record {} is damaged: {error}", self.seq))
            })
        };
        let headers = decode(&self.hdrs)?;
        let headers = String::from_utf8_lossy(&headers);
        let owner = headers
            .lines()
            .find_map(|line| line.strip_prefix(OWNER)?.strip_prefix(':'));
        Ok(StreamMessage {
            sequence: self.seq,
            owner: owner.unwrap_or_default().trim().to_owned(),
            body: Bytes::from(decode(&self.data)?),
            subject: self.subject,
        })
    }
}

impl RequestError {
    /// Whether the write failed because the stream is full.
    pub(super) fn is_full(&self) -> bool {
        let words = ["exceeded", "insufficient"];
        matches!(self, Self::Refused { why, .. } if words.iter().any(|word| why.contains(word)))
    }
}

impl fmt::Display for RequestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unavailable(why) | Self::Unknown(why) => f.write_str(why),
            Self::Refused { code, why } => write!(f, "JetStream refused it: {why} ({code})"),
        }
    }
}

/// The stream sequence of a message that a consumer delivers, from its reply subject:
/// `$JS.ACK.<stream>.<consumer>.<delivered>.<stream sequence>.…`, with two more tokens before the stream from 2.11 on in some set-ups.
fn stream_sequence(reply: &str) -> Option<u64> {
    let tokens: Vec<&str> = reply.split('.').collect();
    let index = match tokens.len() {
        9 => 5,
        11.. => 7,
        _ => return None,
    };
    tokens[index].parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_without_a_leader_has_an_unknown_result() {
        let check = |err_code, is_open| {
            let description = "no".to_owned();
            let failed = Refusal {
                err_code,
                description,
            };
            let failed = failed.failed("NATS");
            assert_eq!(
                matches!(failed, RequestError::Unknown(_)),
                is_open,
                "{failed:?}"
            );
        };
        check(10_008, true);
        check(10_009, true);
        check(10_057, false);
        check(10_077, false);
    }

    #[test]
    fn reply_subject_has_the_stream_sequence() {
        let check = |reply, place| assert_eq!(stream_sequence(reply), place, "{reply}");
        check("$JS.ACK.Q.abc.1.17.1.1795819908188036571.1999", Some(17));
        check(
            "$JS.ACK.domain.hash.Q.abc.1.17.1.1795819908188036571.1999",
            Some(17),
        );
        check(
            "$JS.ACK.domain.hash.Q.abc.1.17.1.1795819908188036571.1999.x",
            Some(17),
        );
        check("$JS.ACK.Q.abc", None);
        check("_INBOX.abc", None);
    }

    #[test]
    fn owner_is_read_from_the_headers() {
        let headers =
            "NATS/1.0\r\nHearth-Owner: n1-abc\r\nNats-Expected-Last-Subject-Sequence: 0\r\n\r\n";
        let message = Message {
            seq: 7,
            subject: "a".into(),
            hdrs: BASE64_STANDARD.encode(headers),
            data: BASE64_STANDARD.encode("body"),
        };
        let stored = message.stored().unwrap();
        assert_eq!((stored.sequence, stored.owner.as_str()), (7, "n1-abc"));
        assert_eq!(stored.body, "body");
    }
}
