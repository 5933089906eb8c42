//! The content of a fixture's `expected.json`.

use std::collections::BTreeMap;
use std::time::SystemTime;

use protocol::time::unix_ms;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::DOWNTIME;
use crate::clock::offset_env;

/// The responses of the old node, and credentials that only its clients got.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Expected {
    /// When the node stopped. The two oldest fixtures lack it, and are opened at the real time.
    pub written_at_ms: Option<u64>,
    /// Responses to `GET` requests of the config API, by their paths.
    pub answers: BTreeMap<String, Value>,
    /// Credentials of a user.
    pub user: Credentials,
    /// An `Idempotency-Key` and its execution, which is queued.
    pub waiting: (String, String),
    /// The queued events, all for the function `collect`.
    pub queued: Vec<Value>,
    /// The first dead letter.
    pub dead_letter: String,
    /// The invocation of the function `fails-loudly`, which is in the logs.
    pub logged_call: String,
    /// A workflow that waits for a callback.
    pub workflow: WaitingWorkflow,
    /// A delayed job and a sleeping workflow, which are due when the data is opened.
    pub delayed: Vec<String>,
    /// The payloads of the jobs and events that wait in one group, in their order.
    pub grouped: Vec<Value>,
    /// A token of the identity provider, which is still valid when the data is opened.
    pub id_token: String,
    /// Another valid token, of a job that a comment started. It has the subject of a trust rule without triggers.
    pub comment_token: String,
}

/// A workflow that has one step left after its callback.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct WaitingWorkflow {
    /// The ID of its execution.
    pub execution: String,
    /// The ID of its callback.
    pub callback: String,
    /// The results of its completed steps. Each names the invocation that ran the step.
    pub steps: Vec<Value>,
}

/// The credentials of a user.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Credentials {
    /// The email address.
    pub email: String,
    /// The password.
    pub password: String,
    /// The refresh token of a session.
    pub refresh_token: String,
    /// An API key.
    pub api_key: String,
    /// The id of an access key.
    pub access_key_id: String,
    /// The secret of the access key.
    pub secret_access_key: String,
    /// The list of the user's keys.
    pub keys: Value,
}

impl Expected {
    /// The environment of a program whose clock starts [`DOWNTIME`] after the old node stopped.
    pub fn clock_env(&self) -> Vec<(String, String)> {
        let Some(written_at_ms) = self.written_at_ms else {
            return Vec::new();
        };
        let start = written_at_ms / 1000 + DOWNTIME.as_secs();
        let now = unix_ms(SystemTime::now()) / 1000;
        let mut env = offset_env(&format!("{:+}", i128::from(start) - i128::from(now)));
        // The unpacked files already have the times at which they were written.
        env.push(("NO_FAKE_STAT".to_owned(), "1".to_owned()));
        env
    }
}
