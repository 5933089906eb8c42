//! Counts the allocations and system calls between one request and the next.

use std::alloc::System;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, RawFd};
use std::process::Command;
use std::sync::mpsc;
use std::time::Duration;

use nix::sys::signal::Signal;
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};
use test_servers::process::Process;
use test_servers::wait::eventually;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_util::task::TaskTracker;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

const CALLS: usize = 100;

/// Which call to report when sorted by cost. Other threads and periodic work that was already running inflate some
/// calls.
const RANK: usize = 3;

const WITHIN: Duration = Duration::from_secs(30);

/// Excludes machine-dependent system calls: waits, clock reads outside the vDSO, and writes to the journal of busy
/// instances, which happen per call only while calls are slow or rare.
const TRACED: &str = "--trace=!/^(epoll_p?wait|clock_gettime|pwrite64)";

/// The number of allocations and system calls in one call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Cost {
    pub(super) allocations: usize,
    pub(super) system_calls: usize,
}

/// The measured allocations and traced system calls of one call.
pub(super) struct Measurement {
    allocations: usize,
    system_calls: Vec<String>,
}

impl Measurement {
    /// Asserts that the cost equals the budget. A lower cost fails too, because slack would hide later regressions.
    #[track_caller]
    pub(super) fn assert_cost(&self, budget: Cost) {
        let cost = Cost {
            allocations: self.allocations,
            system_calls: self.system_calls.len(),
        };
        let trace = self.system_calls.join("\n");
        assert!(
            cost == budget,
            "a call has {cost:?}, and its budget is {budget:?}\n{trace}"
        );
    }
}

/// Waits until a request succeeds, and then measures repetitions of it. The nodes must run on this thread.
pub(super) async fn count(address: SocketAddr, request: String) -> Measurement {
    // Run in a task, because waking the test's own future costs a system call.
    let task = TaskTracker::new().spawn(async move {
        let connect = || async {
            let mut stream = TcpStream::connect(address).await.unwrap();
            call(&mut stream, &request).await.map(|()| stream)
        };
        let mut stream = eventually("the function answers", WITHIN, connect).await;
        Measurement {
            allocations: allocations(&mut stream, &request).await,
            system_calls: system_calls(&mut stream, &request).await,
        }
    });
    task.await.unwrap()
}

async fn allocations(stream: &mut TcpStream, request: &str) -> usize {
    let mut counts = [0; CALLS];
    without_timers(async {
        for count in &mut counts {
            let before = ALLOCATOR.stats();
            call(stream, request).await.unwrap();
            let added = ALLOCATOR.stats() - before;
            *count = added.allocations + added.reallocations;
        }
    })
    .await;
    counts.sort_unstable();
    println!("allocations of each call: {counts:?}");
    counts[RANK]
}

/// Sends a head and then `length` bytes, twice, and counts the system calls of the second time, including the client's.
/// Work on the threads that wait for the disk counts only by its hand-over.
pub(super) async fn count_transfer(address: SocketAddr, head: String, length: usize) -> usize {
    let task = TaskTracker::new().spawn(async move {
        let bytes = vec![0; length];
        let transfer = async || {
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream.write_all(head.as_bytes()).await.unwrap();
            stream.write_all(&bytes).await.unwrap();
            let mut received = Vec::new();
            while !received.ends_with(b"{}")
                && !received.windows(4).any(|part| part == b"\x81\x02{}")
            {
                let count = stream.read_buf(&mut received).await.unwrap();
                assert_ne!(count, 0, "{}", String::from_utf8_lossy(&received));
            }
        };
        // The first transfer starts the instance.
        tokio::time::timeout(WITHIN, transfer()).await.unwrap();
        trace(transfer()).await.lines().count()
    });
    task.await.unwrap()
}

/// Returns the system calls that this thread makes during `work`, one on each line.
async fn trace(work: impl Future<Output = ()>) -> String {
    let dir = tempfile::tempdir().unwrap();
    let mut command = Command::new("strace");
    command.args([TRACED, &format!("--attach={}", nix::unistd::gettid())]);
    // Keep the trace out of strace's log. Reading the log is itself traced, so the read would never finish.
    let trace = dir.path().join("trace");
    command.arg("--output").arg(&trace);
    let strace = Process::spawn("strace", command, &dir.path().join("log"));
    eventually("strace attaches", WITHIN, || async {
        let log = strace.log();
        log.contains(" attached").ok_or(log)
    })
    .await;
    without_timers(work).await;
    strace.signal(Signal::SIGINT);
    strace.exited(WITHIN).await;
    std::fs::read_to_string(trace).unwrap()
}

async fn system_calls(stream: &mut TcpStream, request: &str) -> Vec<String> {
    let trace = trace(async {
        for _ in 0..=CALLS {
            call(stream, request).await.unwrap();
        }
    })
    .await;
    let mut calls = split_trace(&trace, stream.as_raw_fd());
    assert_eq!(calls.len(), CALLS, "requests in the trace");
    calls.sort_by_key(Vec::len);
    let counts: Vec<_> = calls.iter().map(Vec::len).collect();
    println!("system calls of each call: {counts:?}");
    calls.swap_remove(RANK)
}

/// Runs `calls` with the clock paused. On a busy machine, gossip and other periodic work would otherwise add to every
/// call.
async fn without_timers(calls: impl Future<Output = ()>) {
    tokio::time::pause();
    // An idle runtime advances a paused clock, unless a blocking task runs.
    let (release, released) = mpsc::channel::<()>();
    let hold = TaskTracker::new().spawn_blocking(move || released.recv_timeout(WITHIN));
    tokio::select! {
        () = calls => {}
        _ = hold => panic!("the calls took more than {WITHIN:?}"),
    }
    tokio::time::resume();
    drop(release);
}

/// Splits the trace at each client request, and drops the client's own system calls.
fn split_trace(trace: &str, client: RawFd) -> Vec<Vec<String>> {
    let send = format!("\nsendto({client},");
    let receive = format!("recvfrom({client},");
    let lines_of_nodes = |part: &str| {
        let lines = part.lines().skip(1);
        let lines = lines.filter(|line| !line.starts_with(&receive));
        lines.map(str::to_owned).collect()
    };
    let mut calls: Vec<_> = trace.split(&send).skip(1).map(lines_of_nodes).collect();
    calls.pop();
    calls
}

/// Makes one call, which allocates only if it fails.
async fn call(stream: &mut TcpStream, request: &str) -> Result<(), String> {
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut buffer = [0; 2048];
    let mut len = 0;
    loop {
        let read = stream.read(&mut buffer[len..]).await.unwrap();
        len += read;
        let answer = &buffer[..len];
        if read == 0 || !answer.starts_with(b"HTTP/1.1 200") {
            return Err(String::from_utf8_lossy(answer).into_owned());
        }
        if answer.trim_ascii_end().ends_with(b"}") {
            return Ok(());
        }
    }
}
