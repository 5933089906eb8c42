//! Captures each function's stdout and stderr in a bounded buffer that can be followed live. The node adds lines that
//! explain why an instance or invocation stopped. Recent lines stay in memory, and all lines go to the log store.

mod call_mark;
mod crashes;
mod instance_log;
mod pace;
mod pipes;
mod running;
mod store;
mod writer;

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use config::settings::LogsSettings;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use log_store::{Filter, FoundLine, LogStore};
use parking_lot::Mutex;
use protocol::{Function, FunctionId, InstanceId, InvocationId, Space};
use serde::{Deserialize, Serialize};

use self::crashes::CrashTable;
pub(crate) use self::crashes::with_last_output;
pub use self::crashes::{CRASH_WINDOW, Crashes, VersionKey};
pub use self::instance_log::{InstanceLog, LineObserver};
use self::pace::Paces;
pub use self::pace::Pause;
pub use self::pipes::Pipes;
pub use self::running::{OwnedRun, Run, RunningInvocations, now_us};
use self::store::{Epoch, Follower, Next, OutputStore};
pub use self::writer::{Stream, Writer};

/// One line of output.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Line {
    /// When it was read, in milliseconds since 1970.
    pub at_ms: u64,
    /// The node's name.
    pub node: String,
    /// `stdout` or `stderr`; `hearth` for a message of the node itself, such as why an instance ended. The `lambda` contract adds
    /// `platform` and `extension`.
    pub stream: String,
    /// The instance that wrote it.
    pub instance: String,
    /// The invocation that wrote it, if the program marked the line. Otherwise, all that were running on the instance.
    pub invocations: Vec<String>,
    /// The text, without its line end.
    pub text: String,
}

/// The output of all functions on this node. Clones share it.
#[derive(Debug, Clone)]
pub struct Outputs {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    node: String,
    line_bytes_max: usize,
    function_bytes_max: usize,
    paces: Paces,
    store: Mutex<OutputStore>,
    crashes: Mutex<CrashTable>,
    /// The instances that left service without a crash: they became unhealthy, or exited with code 0.
    lapses: Mutex<CrashTable>,
    disk: LogStore,
}

/// A [`Line`] that borrows its parts, to be stored.
#[derive(Debug, Serialize)]
struct Entry<'a, Id> {
    at_ms: u64,
    node: &'a str,
    stream: &'a str,
    instance: &'a str,
    invocations: &'a [Id],
    text: &'a str,
}

/// The usual size of a line as JSON, without its text.
const ENVELOPE_BYTES: usize = 176;
/// How long a reader waits for the lines from before the node's start.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(3);

impl Outputs {
    /// Makes an empty store with the limits of the settings; `node` is the node's name.
    pub fn new(settings: &LogsSettings, node: &str) -> Self {
        Self::with_disk(settings, node, LogStore::default())
    }

    /// Like [`Self::new`], and also keeps the lines on the disk.
    pub fn with_disk(settings: &LogsSettings, node: &str, disk: LogStore) -> Self {
        let bytes = |size: bytesize::ByteSize| usize::try_from(size.as_u64()).unwrap_or(usize::MAX);
        let function_bytes_max = bytes(settings.function_max);
        Self {
            shared: Arc::new(Shared {
                node: node.to_owned(),
                line_bytes_max: bytes(settings.line_max).max(1),
                function_bytes_max,
                paces: Paces::new(settings.space_rate.as_u64()),
                store: Mutex::new(OutputStore::new(
                    function_bytes_max,
                    bytes(settings.total_max),
                )),
                crashes: Mutex::default(),
                lapses: Mutex::default(),
                disk,
            }),
        }
    }

    /// The node's log store.
    pub fn disk(&self) -> &LogStore {
        &self.shared.disk
    }

    /// Puts a function's last lines from before the node's start in front of those in memory, once and as far as they fit. If the
    /// disk cannot be read now, the next call tries again.
    pub async fn restore(&self, space: &Space, function_id: &FunctionId) {
        let epoch = self.shared.store.lock().lacks_earlier(space, function_id);
        let Some(epoch) = epoch else { return };
        let limit = self.shared.function_bytes_max / ENVELOPE_BYTES + 1;
        let filter = Filter {
            function: Some(function_id.clone()),
            ..Filter::new(space.clone(), limit)
        };
        let reading = self.shared.disk.earlier_lines(filter);
        if let Ok(Ok(found)) = tokio::time::timeout(RESTORE_TIMEOUT, reading).await {
            let lines = found.iter().map(render_found).collect();
            let mut store = self.shared.store.lock();
            store.prepend(space, function_id, epoch, lines);
        }
    }

    /// Opens a function's output for a writer.
    fn open(&self, space: &Space, function_id: &FunctionId) -> Epoch {
        self.shared.store.lock().open(space, function_id)
    }

    /// Adds a line to a function's output and drops the oldest ones over the limits. A writer that was opened before the function
    /// was forgotten adds nothing. Returns the size of the line as JSON.
    fn append(
        &self,
        space: &Space,
        function_id: &FunctionId,
        epoch: Epoch,
        entry: &Entry<'_, impl Serialize>,
    ) -> usize {
        let line = render(entry);
        let bytes = line.len();
        // Locked until the disk has the line too, so that a function is forgotten in both places at once.
        let mut store = self.shared.store.lock();
        if store.push(space, function_id, epoch, line) {
            let line = log_store::Line {
                at_ms: entry.at_ms,
                stream: entry.stream,
                instance: entry.instance,
                invocations: entry.invocations,
                text: entry.text,
            };
            let function = (space.clone(), function_id.clone());
            self.shared.disk.add_line(function, &line);
        }
        bytes
    }

    /// Adds a line of the node about a start or an invocation that it ended. `instance` is where the invocation ran, if anywhere.
    /// The function must exist: nothing would remove the output of a deleted one.
    pub fn add_notice(
        &self,
        function: &Function,
        instance: Option<&InstanceId>,
        invocation: Option<&InvocationId>,
        text: &str,
    ) {
        let space = &function.space;
        let function_id = &function.function_id;
        let entry = Entry {
            at_ms: support::clock::now_ms(),
            node: &self.shared.node,
            stream: Stream::Hearth.as_str(),
            instance: instance.map_or("", short_id),
            invocations: invocation.as_slice(),
            text: &self.one_line(text),
        };
        self.append(space, function_id, self.open(space, function_id), &entry);
    }

    /// Reads the stored output of a function, oldest first, as one JSON object a line ([`Line`]); with `follow`, new lines
    /// follow. A reader that is too slow gets a line with the number of lines it missed.
    pub fn read(
        &self,
        space: &Space,
        function_id: &FunctionId,
        follow: bool,
    ) -> BoxStream<'static, io::Result<Bytes>> {
        let (stored, live) = self.shared.store.lock().read(space, function_id, follow);
        let stored = stream::iter(stored).map(Ok);
        let Some(live) = live else {
            return stored.boxed();
        };
        let outputs = self.clone();
        let live = stream::unfold((live, outputs), |(mut live, outputs)| async move {
            let line = next_line(&mut live, &outputs).await?;
            Some((Ok(line), (live, outputs)))
        });
        stored.chain(live).boxed()
    }

    /// Returns the crashes on this node within the last [`CRASH_WINDOW`].
    pub fn recent_crashes(&self) -> HashMap<VersionKey, Crashes> {
        self.shared.crashes.lock().recent()
    }

    /// Records that an instance has left service without a crash.
    pub fn report_lapse(&self, key: VersionKey, cause: String) {
        self.shared.lapses.lock().add(key, cause);
    }

    /// Returns the lapses on this node within the last [`CRASH_WINDOW`].
    pub fn recent_lapses(&self) -> HashMap<VersionKey, Crashes> {
        self.shared.lapses.lock().recent()
    }

    /// Drops the stored output and calls of a function, and all that its instances write from now on; followers end.
    pub fn forget(&self, space: &Space, function_id: &FunctionId) {
        self.shared.crashes.lock().forget(space, function_id);
        self.shared.lapses.lock().forget(space, function_id);
        let mut store = self.shared.store.lock();
        store.forget(space, function_id);
        self.shared.disk.forget(space, function_id);
    }

    /// Like [`Self::forget`], but leaves what is on the disk.
    pub fn forget_in_memory(&self, space: &Space, function_id: &FunctionId) {
        self.shared.crashes.lock().forget(space, function_id);
        self.shared.lapses.lock().forget(space, function_id);
        self.shared.store.lock().forget(space, function_id);
    }

    /// The text without line ends, and cut at the limit of a line.
    fn one_line(&self, text: &str) -> String {
        let mut line = text.split_whitespace().collect::<Vec<_>>().join(" ");
        if line.len() > self.shared.line_bytes_max {
            line.truncate(line.floor_char_boundary(self.shared.line_bytes_max));
            line.push_str(" [cut]");
        }
        line
    }

    fn notice(&self, text: &str) -> Bytes {
        render(&Entry::<&str> {
            at_ms: support::clock::now_ms(),
            node: &self.shared.node,
            stream: Stream::Hearth.as_str(),
            instance: "",
            invocations: &[],
            text,
        })
    }
}

/// The name of an instance in lines: of a container's id, the first 12 digits, as engines show it.
fn short_id(id: &InstanceId) -> &str {
    let id = id.as_str();
    let is_container = id.len() == 64 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    if is_container { &id[..12] } else { id }
}

async fn next_line(follower: &mut Follower, outputs: &Outputs) -> Option<Bytes> {
    // A follower that always finds a line would never let other tasks run.
    tokio::task::coop::consume_budget().await;
    loop {
        let next = outputs.shared.store.lock().next(follower);
        match next {
            Some(Next::Line(line)) => return Some(line),
            Some(Next::Missed(lines)) => {
                let text = format!("{lines} lines are missing, the reader was too slow");
                return Some(outputs.notice(&text));
            }
            None => follower.live.changed().await.ok()?,
        }
    }
}

fn render_found(line: &FoundLine) -> Bytes {
    render(&Entry {
        at_ms: line.at_ms,
        node: &line.node,
        stream: &line.stream,
        instance: &line.instance,
        invocations: line.invocations.as_slice(),
        text: &line.text,
    })
}

fn render(entry: &Entry<'_, impl Serialize>) -> Bytes {
    let mut text = Vec::with_capacity(entry.text.len() + ENVELOPE_BYTES);
    serde_json::to_writer(&mut text, entry).expect("a line holds only texts and numbers");
    text.push(b'\n');
    Bytes::from(text)
}

#[cfg(test)]
mod tests;
