//! Follows the output of one function, and reconnects when the node restarts.

use std::collections::HashMap;
use std::time::Duration;

use protocol::Reason;
use protocol::log_replay::ReplayFilter;
use support::Backoff;
use tokio::time::Instant;

use super::{Line, LineReader, LogsArgs};
use crate::api::Api;
use crate::failure::{Exit, Failure};
use crate::options::Options;

/// How long the node may be unavailable. This allows for a reboot of its machine.
const OUTAGE_MAX: Duration = Duration::from_mins(5);

/// What a follower has to print.
pub(super) enum Item {
    Line(String),
    Warning(String),
}

pub(super) struct Follower<'a> {
    api: &'a Api,
    options: &'a Options,
    pub(super) args: LogsArgs,
    /// `None` while there is no connection.
    reader: Option<LineReader<'a>>,
    /// A filter for each node, by name.
    replays: HashMap<String, ReplayFilter>,
    backoff: Backoff,
    /// When the first attempt to reconnect failed.
    failing_since: Option<Instant>,
}

impl<'a> Follower<'a> {
    /// Connects, and will skip the `stored` lines, which the caller has read already.
    pub(super) async fn open(
        api: &'a Api,
        options: &'a Options,
        args: LogsArgs,
        stored: &[String],
    ) -> Result<Self, Failure> {
        let mut follower = Self {
            api,
            options,
            args,
            reader: None,
            replays: HashMap::new(),
            backoff: Backoff::capped(Duration::from_millis(100), Duration::from_secs(2)),
            failing_since: None,
        };
        for line in stored {
            follower.accept(line.clone());
        }
        follower.connect().await?;
        Ok(follower)
    }

    /// Waits for the next line or warning. Returns `None` once the function is deleted.
    ///
    /// # Errors
    /// When the caller has lost access, or the node stays unavailable.
    pub(super) async fn next(&mut self) -> Result<Option<Item>, Failure> {
        loop {
            while let Some(reader) = &mut self.reader {
                if let Some(warning) = reader.warnings.pop() {
                    return Ok(Some(Item::Warning(warning)));
                }
                // The next request reveals why the stream has ended.
                let Ok(Some(line)) = reader.next().await else {
                    break;
                };
                if let Some(item) = self.accept(line) {
                    self.backoff.reset();
                    return Ok(Some(item));
                }
            }
            self.reader = None;
            self.backoff.sleep().await;
            let warning = match (self.connect().await, self.failing_since) {
                (Ok(()), None) => continue,
                (Ok(()), Some(_)) => {
                    self.failing_since = None;
                    "reconnected".to_owned()
                }
                (Err(failure), _) if failure.has_reason(Reason::RecordNotFound) => return Ok(None),
                (Err(failure), _) if failure.exit == Exit::Unauthorised => return Err(failure),
                (Err(failure), Some(since)) if since.elapsed() > OUTAGE_MAX => return Err(failure),
                (Err(_), Some(_)) => continue,
                (Err(failure), None) => {
                    self.failing_since = Some(Instant::now());
                    format!("{}; reconnecting", failure.message)
                }
            };
            return Ok(Some(Item::Warning(warning)));
        }
    }

    async fn connect(&mut self) -> Result<(), Failure> {
        let query = self.args.query(None);
        self.reader = Some(LineReader::open(self.api, self.options, &self.args, &query).await?);
        self.replays.values_mut().for_each(ReplayFilter::restart);
        Ok(())
    }

    /// Returns `None` for a line that an earlier response had too.
    fn accept(&mut self, text: String) -> Option<Item> {
        let Ok(line) = serde_json::from_str::<Line>(&text) else {
            return Some(Item::Line(text));
        };
        if line.connected.is_some() {
            return Some(Item::Warning(line.text));
        }
        let replay = self.replays.entry(line.node).or_default();
        replay.is_new(line.at_ms).then_some(Item::Line(text))
    }
}
