//! Processes that hold deliveries and are killed, or stopped for longer than they may be silent.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use queue::Outcome;

use super::*;

/// The environment variable that tells the process where NATS is.
const URL: &str = "QUEUE_TEST_NATS";
const OTHER: &str = "jetstream::process::another_process_holds_deliveries";

/// A process that accepts four deliveries, leases them, and settles them on request.
struct Other {
    child: Child,
    stdout: BufReader<ChildStdout>,
    stdin: ChildStdin,
}

impl Other {
    fn start(nats: &Nats) -> Self {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", OTHER, "--nocapture"])
            .env(URL, nats.url())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let stdout = BufReader::new(child.stdout.take().unwrap());
        let stdin = child.stdin.take().unwrap();
        Self {
            child,
            stdout,
            stdin,
        }
    }

    /// Waits for a line that is one of these words, and returns it.
    fn wait_for(&mut self, words: &[&str]) -> String {
        let lines = self.stdout.by_ref().lines();
        let mut lines = lines.map(|line| line.unwrap().trim().to_owned());
        let word = lines.find(|line| words.contains(&line.as_str()));
        word.expect("the process writes it before it ends")
    }

    fn signal(&self, signal: Signal) {
        kill(
            Pid::from_raw(i32::try_from(self.child.id()).unwrap()),
            signal,
        )
        .unwrap();
    }
}

impl Drop for Other {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

async fn taken_over(survivor: &JetStreamQueue) -> Vec<LeasedDelivery> {
    let taken = lease_at_least(survivor, 4).await;
    assert!(taken.iter().all(|leased| leased.attempts == 0), "{taken:?}");
    taken
}

async fn settle_all(survivor: &JetStreamQueue, taken: &[LeasedDelivery]) {
    for leased in taken {
        let settled = survivor.settle(&leased.lease, Outcome::Delivered).await;
        settled.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deliveries_of_a_killed_process_are_taken_over() {
    let nats = Nats::temporary().await;
    let survivor = open(with_short_session(options_of("survivor", &nats.url(), "c"))).await;
    let mut other = Other::start(&nats);
    other.wait_for(&["leased"]);
    let killed = Instant::now();
    other.signal(Signal::SIGKILL);
    let taken = taken_over(&survivor).await;
    assert!(
        killed.elapsed() < 5 * SHORT_SESSION,
        "{:?}",
        killed.elapsed()
    );
    settle_all(&survivor, &taken).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_process_that_was_stopped_for_too_long_settles_nothing() {
    let nats = Nats::temporary().await;
    let survivor = open(with_short_session(options_of("survivor", &nats.url(), "c"))).await;
    let mut other = Other::start(&nats);
    other.wait_for(&["leased"]);
    other.signal(Signal::SIGSTOP);
    let taken = taken_over(&survivor).await;
    writeln!(other.stdin, "settle").unwrap();
    other.signal(Signal::SIGCONT);
    for _ in 0..4 {
        assert_eq!(other.wait_for(&["settled", "lost"]), "lost");
    }
    settle_all(&survivor, &taken).await;
    assert_eq!(survivor.stats().dead, 0);
}

/// The other process: two records with one delivery, and one with two. Does nothing in a normal test run.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_process_holds_deliveries() {
    let Ok(url) = std::env::var(URL) else {
        return;
    };
    let queue = open(with_short_session(options_of("other", &url, "c"))).await;
    for (function, count) in [("a", 1), ("b", 1), ("c", 2)] {
        let batch = conformance::deliveries(function, count);
        queue.enqueue(batch).await.unwrap();
    }
    let leased = lease_at_least(&queue, 4).await;
    assert_eq!(leased.len(), 4);
    report("leased");
    let mut line = String::new();
    std::io::stdin().read_line(&mut line).unwrap();
    for leased in leased {
        let settled = queue.settle(&leased.lease, Outcome::Delivered).await;
        report(if settled.is_ok() { "settled" } else { "lost" });
    }
    std::future::pending::<()>().await;
}

#[expect(clippy::print_stdout, reason = "the test reads it")]
fn report(word: &str) {
    // Starts a new line, as the test harness may have begun one.
    println!("\n{word}");
}
