//! The stored lines, by function, with a limit per function and one in total.

use std::collections::VecDeque;

use bytes::Bytes;
use foldhash::{HashMap, HashMapExt};
use protocol::{FunctionId, Space};
use tokio::sync::watch;

/// All lines stored on this node.
#[derive(Debug)]
pub(super) struct OutputStore {
    functions: HashMap<(Space, FunctionId), FunctionOutput>,
    bytes: usize,
    function_bytes_max: usize,
    total_bytes_max: usize,
    /// Counts functions, so that each has an epoch of its own.
    epochs: u64,
    /// Counts reads, to find the output that was unread the longest.
    reads: u64,
}

/// The lines of one function.
#[derive(Debug)]
struct FunctionOutput {
    epoch: Epoch,
    lines: VecDeque<Bytes>,
    bytes: usize,
    read_at: u64,
    /// The position after the last line.
    added: u64,
    /// Whether lines from before the node's start still belong in front of these.
    lacks_earlier: bool,
    /// Wakes the followers, if there are any.
    live: Option<watch::Sender<()>>,
}

/// A reader's position in the output of a function. It holds no lines, so a slow one costs no memory.
#[derive(Debug)]
pub(super) struct Follower {
    key: (Space, FunctionId),
    epoch: Epoch,
    /// The position of its next line.
    position: u64,
    /// Changes with each line, and is closed when the function is forgotten.
    pub(super) live: watch::Receiver<()>,
}

/// The next item delivered to a follower.
#[derive(Debug)]
pub(super) enum Next {
    Line(Bytes),
    /// The number of lines that were evicted before the follower read them.
    Missed(u64),
}

/// Distinguishes a function from a forgotten one of the same name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Epoch(u64);

/// The memory that a line takes besides its text.
const LINE_OVERHEAD_BYTES: usize = 48;
/// How much is dropped at a time when the total is over its limit, so that the search for the output to shorten is rare.
const DROP_BYTES: usize = 64 * 1024;
/// The position of the first line that is added. Restored lines get those before it.
const FIRST_POSITION: u64 = 1 << 32;

impl OutputStore {
    pub(super) fn new(function_bytes_max: usize, total_bytes_max: usize) -> Self {
        Self {
            functions: HashMap::new(),
            bytes: 0,
            function_bytes_max,
            total_bytes_max,
            epochs: 0,
            reads: 0,
        }
    }

    pub(super) fn open(&mut self, space: &Space, function_id: &FunctionId) -> Epoch {
        self.output((space.clone(), function_id.clone())).epoch
    }

    /// The epoch of an output that [`Self::prepend`] would add to.
    pub(super) fn lacks_earlier(
        &mut self,
        space: &Space,
        function_id: &FunctionId,
    ) -> Option<Epoch> {
        let output = self.output((space.clone(), function_id.clone()));
        output.lacks_earlier.then_some(output.epoch)
    }

    /// Adds the last of these lines in front of the others.
    pub(super) fn prepend(
        &mut self,
        space: &Space,
        function_id: &FunctionId,
        epoch: Epoch,
        lines: Vec<Bytes>,
    ) {
        let key = (space.clone(), function_id.clone());
        let output = self.functions.get_mut(&key);
        let Some(output) = output.filter(|output| output.epoch == epoch && output.lacks_earlier)
        else {
            return;
        };
        self.reads += 1;
        (output.lacks_earlier, output.read_at) = (false, self.reads);
        for line in lines.into_iter().rev() {
            let bytes = cost(&line);
            if output.bytes + bytes > self.function_bytes_max {
                break;
            }
            output.lines.push_front(line);
            output.bytes += bytes;
            self.bytes += bytes;
        }
        while self.bytes > self.total_bytes_max {
            self.shrink();
        }
    }

    /// Returns false if the function was forgotten.
    pub(super) fn push(
        &mut self,
        space: &Space,
        function_id: &FunctionId,
        epoch: Epoch,
        line: Bytes,
    ) -> bool {
        let key = (space.clone(), function_id.clone());
        let Some(output) = (self.functions.get_mut(&key)).filter(|output| output.epoch == epoch)
        else {
            return false;
        };
        if let Some(live) = &output.live
            && live.send(()).is_err()
        {
            output.live = None;
        }
        let bytes = cost(&line);
        output.lines.push_back(line);
        output.added += 1;
        output.bytes += bytes;
        self.bytes += bytes;
        while output.bytes > self.function_bytes_max {
            self.bytes -= output.drop_oldest();
        }
        while self.bytes > self.total_bytes_max {
            self.shrink();
        }
        true
    }

    pub(super) fn read(
        &mut self,
        space: &Space,
        function_id: &FunctionId,
        follow: bool,
    ) -> (Vec<Bytes>, Option<Follower>) {
        self.reads += 1;
        let key = (space.clone(), function_id.clone());
        if !follow {
            let Some(output) = self.functions.get_mut(&key) else {
                return (Vec::new(), None);
            };
            output.read_at = self.reads;
            return (output.lines.iter().cloned().collect(), None);
        }
        let reads = self.reads;
        let output = self.output(key.clone());
        output.read_at = reads;
        let follower = Follower {
            key,
            epoch: output.epoch,
            position: output.added,
            live: output.live.get_or_insert_default().subscribe(),
        };
        (output.lines.iter().cloned().collect(), Some(follower))
    }

    /// Returns up to `count` of a function's newest lines, oldest first.
    pub(super) fn tail(&self, key: &(Space, FunctionId), count: usize) -> Vec<Bytes> {
        self.functions.get(key).map_or_else(Vec::new, |output| {
            let start = output.lines.len().saturating_sub(count);
            output.lines.range(start..).cloned().collect()
        })
    }

    /// Advances a follower; `None` if it has read all.
    pub(super) fn next(&mut self, follower: &mut Follower) -> Option<Next> {
        let output = self.functions.get_mut(&follower.key);
        let output = output.filter(|output| output.epoch == follower.epoch)?;
        output.read_at = self.reads;
        let removed = output.added - output.lines.len() as u64;
        let Some(index) = follower.position.checked_sub(removed) else {
            let missed = removed - std::mem::replace(&mut follower.position, removed);
            return Some(Next::Missed(missed));
        };
        let line = output.lines.get(usize::try_from(index).ok()?)?;
        follower.position += 1;
        Some(Next::Line(line.clone()))
    }

    pub(super) fn forget(&mut self, space: &Space, function_id: &FunctionId) {
        if let Some(output) = self.functions.remove(&(space.clone(), function_id.clone())) {
            self.bytes -= output.bytes;
        }
    }

    fn output(&mut self, key: (Space, FunctionId)) -> &mut FunctionOutput {
        let epochs = &mut self.epochs;
        let read_at = self.reads;
        self.functions.entry(key).or_insert_with(|| {
            *epochs += 1;
            FunctionOutput {
                epoch: Epoch(*epochs),
                lines: VecDeque::new(),
                bytes: 0,
                read_at,
                added: FIRST_POSITION,
                lacks_earlier: true,
                live: None,
            }
        })
    }

    /// Evicts the oldest lines of the least recently read function, in the space that uses the most memory.
    fn shrink(&mut self) {
        let mut spaces: HashMap<&Space, usize> = HashMap::new();
        for ((space, _), output) in self.functions.iter().filter(|(_, output)| output.bytes > 0) {
            *spaces.entry(space).or_default() += output.bytes;
        }
        let largest = spaces.into_iter().max_by_key(|(_, bytes)| *bytes);
        let largest = largest.map(|(space, _)| space.clone());
        let longest_unread = self
            .functions
            .iter_mut()
            .filter(|((space, _), output)| output.bytes > 0 && Some(space) == largest.as_ref())
            .map(|(_, output)| output)
            .min_by_key(|output| output.read_at);
        let Some(output) = longest_unread else { return };
        let mut dropped = 0;
        while dropped < DROP_BYTES && output.bytes > 0 {
            dropped += output.drop_oldest();
        }
        self.bytes -= dropped;
    }
}

impl FunctionOutput {
    fn drop_oldest(&mut self) -> usize {
        self.lacks_earlier = false;
        let bytes = self.lines.pop_front().map_or(0, |line| cost(&line));
        self.bytes -= bytes;
        bytes
    }
}

fn cost(line: &Bytes) -> usize {
    line.len() + LINE_OVERHEAD_BYTES
}
