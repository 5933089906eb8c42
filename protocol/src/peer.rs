//! Messages between nodes: their layout, and their heads as msgpack maps.
//!
//! A message is `u32 head length (big endian) | head | raw payload`. Unknown fields of a head are ignored and missing ones have
//! defaults, so a node of one version understands a node of the next.

use std::sync::Arc;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::code::Failure;
use crate::id::{FunctionId, InstanceKey, InvocationId, NodeId, Space};
use crate::invocation::{Call, Headers, Phases, RunExit, StartKind, TraceContext};
use crate::version::Version;

/// The version in the path of every peer request. It changes only when old heads can no longer be read.
pub const PROTOCOL_VERSION: u32 = 1;

/// Maximum size of a head, which holds IDs, numbers and up to 64 KiB of HTTP headers.
pub const HEAD_BYTES_MAX: usize = 128 * 1024;

/// Enough for a head without headers.
const USUAL_HEAD_BYTES: usize = 384;

/// The head of a forwarded invocation; the payload follows it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct InvokeHead {
    /// The invocation.
    pub invocation: InvocationId,
    /// The function's space.
    pub space: Space,
    /// The function.
    pub function_id: FunctionId,
    /// The function's version, if one was selected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<Version>,
    /// The sender's instance key. A receiver that computes a different key rejects the call, because one of the two
    /// registries is outdated.
    pub instance_key: InstanceKey,
    /// The forwarding node.
    pub from: NodeId,
    /// Milliseconds until the caller's deadline.
    pub remaining_ms: u64,
    /// The payload's media type.
    #[serde(default)]
    pub content_type: String,
    /// How the function is called, where that differs from `POST /invoke`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub call: Option<Arc<Call>>,
    /// Whether the receiver may start an instance or queue the invocation; otherwise it only uses a free slot.
    #[serde(default)]
    pub may_start: bool,
    /// Whether the receiver may hand a waiting invocation back, once another node has a free slot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_return: bool,
    /// Milliseconds since the invocation entered the cluster, which decide its place in the receiver's queue. Set with
    /// `may_start`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waited_ms: Option<u64>,
    /// Whether the receiver may reject the invocation if it has more calls to the function than its CPUs can serve.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_decline: bool,
    /// W3C trace context.
    #[serde(default)]
    pub trace: TraceContext,
    /// Milliseconds until the parent call's deadline, if a function made this call.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub caller_remaining_ms: Option<u64>,
    /// Set for a queued event or invocation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<JobHead>,
}

/// What the receiver of a job needs to know. A draining receiver starts no job, and lets those that run finish.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobHead {
    /// Set if the sender has not yet recorded the job's start. Once the receiver has a slot, it presents this ticket to
    /// have the start recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ticket: Option<u64>,
    /// Whether the job must have an instance to itself.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_isolated: bool,
    /// Whether the sender waits beyond the deadline, until a run that timed out or was cancelled has really ended.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_end: bool,
}

/// The head of the response to a forwarded invocation. The function's body follows it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ReplyHead {
    /// How the invocation ended.
    pub outcome: ReplyOutcome,
    /// Free slots for this instance key on the responding node.
    #[serde(default)]
    pub free_slots: u32,
    /// Running instances of this key on the responding node.
    #[serde(default)]
    pub instances: u32,
    /// Running and waiting calls for this key on the responding node.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub busy: u32,
    /// The phase timings measured by the responding node.
    #[serde(default)]
    pub phases: Phases,
    /// Set when the body is streamed, which only happens for a call that [may stream](Call::may_stream).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stream: Option<StreamHead>,
}

fn is_zero(count: &u32) -> bool {
    *count == 0
}

/// Metadata that precedes a streamed body.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamHead {
    /// The length that the function declared, if any.
    #[serde(default)]
    pub length: Option<u64>,
    /// Milliseconds until the run's deadline.
    #[serde(default)]
    pub remaining_ms: u64,
}

/// How a forwarded invocation ended.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplyOutcome {
    /// The function responded. Its body follows the head.
    Replied {
        /// The HTTP status of the response.
        status: u16,
        /// The media type of the body.
        content_type: Option<String>,
        /// The remaining headers, if the call requested them.
        #[serde(default, skip_serializing_if = "Headers::is_empty")]
        headers: Headers,
        /// Whether the invocation used a warm instance.
        start: StartKind,
        /// The exit status, if the call requested the entire output.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        ended: Option<Box<RunExit>>,
    },
    /// The function did not respond. The failure says whether it may have run.
    Failed(Failure),
}

/// Why a message could not be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The message is truncated within its head.
    #[error("peer message is truncated: its head is incomplete after {bytes} bytes")]
    Short {
        /// Bytes received.
        bytes: usize,
    },
    /// The head is longer than [`HEAD_BYTES_MAX`].
    #[error("peer message has a head of {bytes} bytes, at most {HEAD_BYTES_MAX} are read")]
    HeadTooLong {
        /// The length that was announced.
        bytes: usize,
    },
    /// The head is not a map of the expected shape.
    #[error("peer message has a head that cannot be read: {0}")]
    Head(String),
}

/// Encodes head and payload as one message.
pub fn encode<T: Serialize>(head: &T, payload: &[u8]) -> Bytes {
    let mut message = Vec::with_capacity(USUAL_HEAD_BYTES + payload.len());
    message.extend_from_slice(&[0; 4]);
    rmp_serde::encode::write_named(&mut message, head)
        .expect("heads have string keys and no maps of other keys");
    let length = u32::try_from(message.len() - 4).expect("a head has at most HEAD_BYTES_MAX bytes");
    message[..4].copy_from_slice(&length.to_be_bytes());
    message.extend_from_slice(payload);
    message.into()
}

/// Splits a message into head and payload, without copying the payload.
///
/// # Errors
/// Fails if the message is truncated, or its head is too long or malformed.
pub fn decode<T: DeserializeOwned>(mut message: Bytes) -> Result<(T, Bytes), FrameError> {
    let bytes = message.len();
    let length: [u8; 4] = message
        .get(..4)
        .and_then(|length| length.try_into().ok())
        .ok_or(FrameError::Short { bytes })?;
    let length = u32::from_be_bytes(length) as usize;
    if length > HEAD_BYTES_MAX {
        return Err(FrameError::HeadTooLong { bytes: length });
    }
    if bytes < 4 + length {
        return Err(FrameError::Short { bytes });
    }
    let payload = message.split_off(4 + length);
    let head = rmp_serde::from_slice(&message[4..])
        .map_err(|error| FrameError::Head(error.to_string()))?;
    Ok((head, payload))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use proptest::prelude::*;

    use super::*;
    use crate::code::{Component, Effect, ErrorCode};
    use crate::invocation::{AnswerRule, Outcome, RedirectRule};

    fn invoke_heads() -> impl Strategy<Value = InvokeHead> {
        let ids = (
            "[a-zA-Z0-9._-]{1,64}",
            "[a-zA-Z0-9._-]{3,20}",
            "[a-zA-Z0-9._-]{1,100}",
            "[a-zA-Z0-9._-]{1,64}",
        );
        let rest = (
            any::<Vec<u8>>(),
            any::<u64>(),
            ".{0,40}",
            any::<bool>(),
            any::<Option<String>>(),
            any::<Option<String>>(),
            proptest::option::of(calls()),
            any::<u32>(),
        );
        (ids, rest).prop_map(
            |(
                (invocation, space, function_id, from),
                (key, remaining_ms, content_type, may_start, parent, state, call, version),
            )| {
                InvokeHead {
                    invocation: invocation.parse().unwrap(),
                    space: space.parse().unwrap(),
                    function_id: function_id.parse().unwrap(),
                    version: Version::new(version),
                    instance_key: InstanceKey::hash([key.as_slice()]),
                    from: from.parse().unwrap(),
                    remaining_ms,
                    content_type,
                    call: call.map(Arc::new),
                    may_start,
                    may_return: may_start,
                    waited_ms: may_start.then_some(remaining_ms),
                    may_decline: !may_start,
                    trace: TraceContext {
                        parent,
                        state,
                        chain: None,
                    },
                    caller_remaining_ms: may_start.then_some(remaining_ms),
                    job: may_start.then_some(JobHead {
                        ticket: Some(remaining_ms),
                        is_isolated: remaining_ms % 2 == 0,
                        awaits_end: remaining_ms % 3 == 0,
                    }),
                }
            },
        )
    }

    fn headers() -> impl Strategy<Value = Headers> {
        let header = ("[a-z-]{1,20}", any::<Vec<u8>>());
        proptest::collection::vec(header, 0..4).prop_map(Headers::from_iter)
    }

    fn calls() -> impl Strategy<Value = Call> {
        let parts = (
            any::<String>(),
            any::<String>(),
            headers(),
            any::<[bool; 2]>(),
        );
        parts.prop_map(|(method, target, headers, [may_stream, repeats])| Call {
            is_visit: repeats,
            is_body_untimed: may_stream,
            one_off: None,
            method,
            target,
            headers,
            answer: AnswerRule::Whole,
            may_stream,
            redirects: repeats.then_some(RedirectRule::Repeat),
            stream: None,
        })
    }

    fn ended() -> impl Strategy<Value = RunExit> {
        let parts = any::<(bool, Option<i64>, Option<String>, u64)>();
        parts.prop_map(|(is_over, exit_code, why, cut_bytes)| RunExit {
            outcome: if is_over {
                Outcome::Timeout
            } else {
                Outcome::Failed
            },
            exit_code,
            why,
            cut_bytes,
        })
    }

    fn reply_heads() -> impl Strategy<Value = ReplyHead> {
        let outcomes = prop_oneof![
            (
                any::<u16>(),
                any::<Option<String>>(),
                headers(),
                any::<bool>(),
                proptest::option::of(ended())
            )
                .prop_map(|(status, content_type, headers, is_warm, ended)| {
                    let start = if is_warm {
                        StartKind::Warm
                    } else {
                        StartKind::Cold
                    };
                    ReplyOutcome::Replied {
                        status,
                        content_type,
                        headers,
                        start,
                        ended: ended.map(Box::new),
                    }
                }),
            any::<(String, Option<u64>)>().prop_map(|(message, retry_after_ms)| {
                let failure = Failure::new(
                    ErrorCode::FunctionBusy,
                    Component::Peer,
                    Effect::Refused,
                    message,
                );
                ReplyOutcome::Failed(Failure {
                    retry_after_ms,
                    ..failure.at_node("n1")
                })
            }),
        ];
        let rest = any::<(
            u32,
            u32,
            Option<u64>,
            Option<u64>,
            Option<(Option<u64>, u64)>,
        )>();
        (outcomes, rest).prop_map(|(outcome, (free_slots, instances, queue, run, stream))| {
            ReplyHead {
                outcome,
                free_slots,
                instances,
                busy: instances,
                phases: Phases {
                    queue,
                    run,
                    ..Phases::default()
                },
                stream: stream.map(|(length, remaining_ms)| StreamHead {
                    length,
                    remaining_ms,
                }),
            }
        })
    }

    /// The head of a later version: all present fields, and two unknown ones.
    #[derive(Serialize)]
    struct Later<'a, T> {
        priority: Vec<u32>,
        #[serde(flatten)]
        known: &'a T,
        zone: &'static str,
    }

    /// The head of an invocation from a version with only the required fields.
    #[derive(Serialize)]
    struct EarlierInvokeHead<'a> {
        remaining_ms: u64,
        from: &'a NodeId,
        instance_key: InstanceKey,
        function_id: &'a FunctionId,
        space: &'a Space,
        invocation: &'a InvocationId,
    }

    #[derive(Serialize)]
    struct EarlierReplyHead<'a> {
        outcome: &'a ReplyOutcome,
    }

    proptest! {
           #[test]
           fn messages_survive_the_wire(invoke in invoke_heads(), reply in reply_heads(), payload: Vec<u8>) {
               let (head, rest) = decode::<InvokeHead>(encode(&invoke, &payload)).unwrap();
               prop_assert_eq!((head, &rest[..]), (invoke, &payload[..]));
               let (head, rest) = decode::<ReplyHead>(encode(&reply, &payload)).unwrap();
               prop_assert_eq!((head, &rest[..]), (reply, &payload[..]));
           }

           #[test]
           fn fields_of_a_later_version_are_passed_over(invoke in invoke_heads(), reply in reply_heads()) {
               let later = encode(&Later { priority: vec![1, 2], known: &invoke, zone: "west" }, b"payload");
               prop_assert_eq!(decode::<InvokeHead>(later).unwrap(), (invoke, Bytes::from_static(b"payload")));
               let later = encode(&Later { priority: vec![], known: &reply, zone: "" }, b"");
               prop_assert_eq!(decode::<ReplyHead>(later).unwrap().0, reply);
           }

           #[test]
           fn fields_an_earlier_version_lacks_have_defaults(invoke in invoke_heads(), reply in reply_heads()) {
               let earlier = EarlierInvokeHead {
                   remaining_ms: invoke.remaining_ms,
                   from: &invoke.from,
                   instance_key: invoke.instance_key,
                   function_id: &invoke.function_id,
                   space: &invoke.space,
                   invocation: &invoke.invocation,
               };
               let expected = InvokeHead {
                   version: None,
                   content_type: String::new(),
                   call: None,
                   may_start: false,
                   may_return: false,
                   waited_ms: None,
                   may_decline: false,
                   trace: TraceContext::default(),
                   caller_remaining_ms: None,
    job: None,
                   ..invoke.clone()
               };
               prop_assert_eq!(decode::<InvokeHead>(encode(&earlier, b"")).unwrap().0, expected);
               let read = decode::<ReplyHead>(encode(&EarlierReplyHead { outcome: &reply.outcome }, b"")).unwrap().0;
               let expected = ReplyHead { free_slots: 0, instances: 0, busy: 0, phases: Phases::default(), stream: None, ..reply };
               prop_assert_eq!(read, expected);
           }

           #[test]
           fn truncated_or_altered_message_does_not_panic(
               invoke in invoke_heads(), cut: prop::sample::Index, position: prop::sample::Index, change: u8,
           ) {
               let message = encode(&invoke, b"");
               let short = message.slice(..cut.index(message.len()));
               prop_assert!(decode::<InvokeHead>(short).is_err());
               let mut altered = message.to_vec();
               let position = position.index(altered.len());
               altered[position] ^= change;
               let _ = decode::<InvokeHead>(altered.clone().into());
               let _ = decode::<ReplyHead>(altered.into());
           }

           #[test]
           fn any_bytes_are_read_without_a_panic(bytes: Vec<u8>) {
               let _ = decode::<InvokeHead>(bytes.clone().into());
               let _ = decode::<ReplyHead>(bytes.into());
           }
       }

    #[test]
    fn unreadable_message_names_the_reason() {
        let check = |bytes: &'static [u8], expected: FrameError| {
            assert_eq!(
                decode::<ReplyHead>(Bytes::from_static(bytes)).unwrap_err(),
                expected
            );
        };
        check(b"", FrameError::Short { bytes: 0 });
        check(b"\x00\x00\x00", FrameError::Short { bytes: 3 });
        check(b"\x00\x00\x00\x05abcd", FrameError::Short { bytes: 8 });
        check(
            b"\x00\x02\x00\x01",
            FrameError::HeadTooLong {
                bytes: HEAD_BYTES_MAX + 1,
            },
        );
        assert_matches!(
            decode::<ReplyHead>(Bytes::from_static(b"\x00\x00\x00\x01\xc1")),
            Err(FrameError::Head(_))
        );
    }
}
