//! The JSON that plugins and subscribers of system events receive about an event.

use base64::Engine;
use bytes::Bytes;
use protocol::{FunctionId, Space};

/// The content of a system event, besides the event that it is about.
#[derive(Debug)]
pub enum SystemEventDetails<'a> {
    /// An event was received.
    Received {
        path: &'a str,
        /// The headers, flattened.
        headers: Vec<(String, String)>,
    },
    /// A function is called for an event.
    Call {
        space: &'a Space,
        function_id: &'a FunctionId,
        outcome: Outcome<'a>,
    },
}

/// The outcome of a call.
#[derive(Debug, Clone, Copy)]
pub enum Outcome<'a> {
    /// The call has not finished.
    Open,
    /// The function's response.
    Answered(&'a Bytes),
    /// The error message.
    Failed(&'a str),
}

impl<'a> SystemEventDetails<'a> {
    /// The content of the event before a function is called.
    pub fn invoking(space: &'a Space, function_id: &'a FunctionId) -> Self {
        Self::Call {
            space,
            function_id,
            outcome: Outcome::Open,
        }
    }

    /// Encodes the details as a JSON object. `envelope` is the event in the recipient's format.
    pub fn write(&self, envelope: &[u8]) -> Bytes {
        let mut json = Vec::with_capacity(envelope.len() + 256);
        match self {
            Self::Received { path, headers } => {
                json.extend_from_slice(br#"{"path":"#);
                write_text(path, &mut json);
                json.extend_from_slice(br#","event":"#);
                json.extend_from_slice(envelope);
                json.extend_from_slice(br#","headers":{"#);
                for (index, (name, value)) in headers.iter().enumerate() {
                    if index > 0 {
                        json.push(b',');
                    }
                    write_text(name, &mut json);
                    json.push(b':');
                    write_text(value, &mut json);
                }
                json.push(b'}');
            }
            Self::Call {
                space,
                function_id,
                outcome,
            } => {
                json.extend_from_slice(br#"{"space":"#);
                write_text(space.as_str(), &mut json);
                json.extend_from_slice(br#","functionId":"#);
                write_text(function_id.as_str(), &mut json);
                json.extend_from_slice(br#","event":"#);
                json.extend_from_slice(envelope);
                match outcome {
                    Outcome::Open => {}
                    Outcome::Answered(result) => {
                        json.extend_from_slice(br#","result":"#);
                        let result = base64::engine::general_purpose::STANDARD.encode(result);
                        write_text(&result, &mut json);
                    }
                    Outcome::Failed(why) => {
                        json.extend_from_slice(br#","error":"#);
                        write_text(why, &mut json);
                    }
                }
            }
        }
        json.push(b'}');
        json.into()
    }
}

fn write_text(text: &str, json: &mut Vec<u8>) {
    serde_json::to_writer(json, text).expect("a string can be serialized");
}
