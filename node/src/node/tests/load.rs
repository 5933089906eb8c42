//! Checks slow, large, bursty, overloaded and buggy workloads against every planned change and fault.
//!
//! Each cell is checked on two paths: through the node that runs the instances, and through its peer. Workloads that leave
//! memory free run side by side in one cluster, and the others get their own.

mod change_service;
mod deployment;
mod planned_changes;
mod traffic;

use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::time::{Instant, sleep};

use self::Expected::{GracePeriod, KeepsCapacity, LosesRunning, RejectsJobs, Served};
use self::deployment::Deployment;
use self::traffic::{Entry, Observation, Traffic};
use super::cluster::Cluster;
use super::link::LinkState;

const NODE_MEMORY_MB: u32 = 4096;

/// How long the traffic runs before and after an event.
const LEAD_TIME: Duration = Duration::from_secs(5);
const TAIL_TIME: Duration = Duration::from_secs(25);

/// How long a peer may keep sending calls to a node that is lost, and how long such a call may hang.
const DETECTION_TIME: Duration = Duration::from_secs(15);

/// How long after the loss of a node an instance may be missing, because it starts after those of the other workloads.
const RESTART_TIME: Duration = Duration::from_secs(45);

/// The default of `limits.websocket_grace`.
const WEBSOCKET_GRACE: Duration = Duration::from_secs(10);

/// Defines three tests for each row of the table.
macro_rules! table {
    ($workloads:tt $($module:ident: $event:ident $expected:tt)*) => {$(
        mod $module {
            use super::Workload::*;
            use super::*;

            #[tokio::test(start_paused = true)]
            async fn with_free_memory() {
                check(Event::$event, $workloads, $expected, |workload| !matches!(workload, Backlog | FanOut)).await;
            }

            #[tokio::test(start_paused = true)]
            async fn with_backlog() {
                check(Event::$event, $workloads, $expected, |workload| workload == Backlog).await;
            }

            #[tokio::test(start_paused = true)]
            async fn with_fan_out() {
                check(Event::$event, $workloads, $expected, |workload| workload == FanOut).await;
            }
        }
    )*};
}

table! {
                                [LongCall,     SlowStart,    Burst,        Download,     WebSocket,    Backlog,      FanOut,       Crashes,      Overload]
    deploy:        Deploy       [Served,       Served,       Served,       Served,       GracePeriod,  Served,       Served,       Served,       KeepsCapacity]
    update:        Update       [Served,       Served,       Served,       Served,       GracePeriod,  Served,       Served,       Served,       KeepsCapacity]
    rollback:      Rollback     [Served,       Served,       Served,       Served,       GracePeriod,  Served,       Served,       Served,       KeepsCapacity]
    alias_switch:  AliasSwitch  [Served,       Served,       Served,       Served,       GracePeriod,  Served,       Served,       Served,       KeepsCapacity]
    secret_change: SecretChange [Served,       Served,       Served,       Served,       GracePeriod,  Served,       Served,       Served,       KeepsCapacity]
    restart:       Restart      [Served,       Served,       Served,       Served,       GracePeriod,  Served,       Served,       Served,       KeepsCapacity]
    drain:         Drain        [Served,       Served,       Served,       Served,       GracePeriod,  Served,       Served,       Served,       KeepsCapacity]
    join:          Join         [Served,       Served,       Served,       Served,       Served,       Served,       Served,       Served,       KeepsCapacity]
    kill:          Kill         [LosesRunning, LosesRunning, LosesRunning, LosesRunning, LosesRunning, LosesRunning, LosesRunning, LosesRunning, LosesRunning]
    silent_loss:   SilentLoss   [LosesRunning, LosesRunning, LosesRunning, LosesRunning, LosesRunning, LosesRunning, LosesRunning, LosesRunning, LosesRunning]
    store_outage:  StoreOutage  [Served,       Served,       Served,       Served,       Served,       Served,       Served,       RejectsJobs,  KeepsCapacity]
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Workload {
    /// A call of two minutes, beside short ones.
    LongCall,
    /// Two 1 ms calls a second to a function that needs 1 GiB and takes one call at a time.
    SlowStart,
    Burst,
    /// A response that streams for a minute and a half.
    Download,
    WebSocket,
    /// More calls than fit in memory, and a small function in the same space that scales to zero.
    Backlog,
    /// More parents than fit in memory, each of which waits for three calls of a child.
    FanOut,
    /// Batches of jobs, one of which crashes the instance.
    Crashes,
    /// Twice the calls that the only instance can serve, from clients that give up.
    Overload,
}

/// What happens to the functions, or to the node that runs their instances.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Event {
    /// Releases an application.
    Deploy,
    /// Replaces single functions, as `hearth up` does.
    Update,
    Rollback,
    AliasSwitch,
    SecretChange,
    Restart,
    Drain,
    /// Starts a third node.
    Join,
    Kill,
    SilentLoss,
    StoreOutage,
}

/// The promise that a cell checks, or the exception that applies.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Expected {
    /// No call fails or waits for a slow start, and no function has more instances than it needs.
    Served,
    /// As [`Served`], but a WebSocket may be closed after its grace period.
    GracePeriod,
    /// Only the calls that were sent to or through the lost node fail, and soon. The others may wait for a start.
    LosesRunning,
    /// New jobs are rejected, because they cannot be stored.
    RejectsJobs,
    /// Clients give up or get 429, but nearly as many calls succeed as the function can serve.
    KeepsCapacity,
}

impl Workload {
    /// How long a call may take beyond its own work.
    fn wait_max(self) -> Duration {
        Duration::from_secs(match self {
            Self::LongCall
            | Self::SlowStart
            | Self::Burst
            | Self::Download
            | Self::WebSocket
            | Self::Overload => 3,
            // These calls queue for instances even without an event.
            Self::Backlog | Self::FanOut => 20,
            Self::Crashes => 90,
        })
    }
}

async fn check<const N: usize>(
    event: Event,
    workloads: [Workload; N],
    expected: [Expected; N],
    is_selected: fn(Workload) -> bool,
) {
    let mut cells: Vec<_> = workloads.into_iter().zip(expected).collect();
    cells.retain(|(workload, _)| is_selected(*workload));
    let workloads: Vec<_> = cells.iter().map(|(workload, _)| *workload).collect();
    let mut cluster = Cluster::new(
        NODE_MEMORY_MB,
        matches!(event, Event::Kill | Event::SilentLoss),
    );
    // The peer starts later, so that the first node has all instances.
    cluster.start_node(0).await;
    let deployment = Deployment::create(&cluster.client(0), event, &workloads)
        .await
        .unwrap();
    cluster.start_node(1).await;
    sleep(LEAD_TIME).await;

    let local = Entry::with_fallback(cluster.client(0), cluster.client(1));
    let forwarded = Entry::new(cluster.client(1));
    let mut traffic = Traffic::new(&cluster.instances, &deployment);
    for workload in &workloads {
        traffic.start(*workload, "local", &local);
    }
    // Otherwise the calls of the two paths would always collide.
    sleep(Duration::from_millis(250)).await;
    for workload in &workloads {
        traffic.start(*workload, "forwarded", &forwarded);
    }
    sleep(LEAD_TIME).await;
    let event_at = Instant::now();
    let outcome = Box::pin(perform(&mut cluster, event, &deployment, &local)).await;
    let outcome = match outcome {
        Ok(()) => deployment.check_effect(&cluster.client(1)).await,
        error => error,
    };
    sleep(TAIL_TIME).await;

    let mut failures = Vec::new();
    let results = traffic.finish().await;
    for &(workload, path, ref observations) in &results {
        let (_, expected) = cells.iter().find(|cell| cell.0 == workload).unwrap();
        let verdict = judge(workload, *expected, observations, event_at).and_then(|()| {
            if workload == Workload::Overload {
                // The two paths compete for one slot, so only their sum is promised.
                let paths = results.iter().filter(|result| result.0 == workload);
                let calls: Vec<_> = paths.flat_map(|result| &result.2).collect();
                check_capacity(*expected, &calls, event_at)
            } else {
                check_late_success(observations, event_at)
            }
        });
        let peak = cluster.instances.peak(workload.function());
        if let Err(error) = &outcome {
            failures.push(format!("{event:?}/{workload:?}/{path}: {error:#}"));
        } else if let Err(error) = verdict.and_then(|()| judge_peak(workload, peak)) {
            failures.push(format!("{event:?}/{workload:?}/{path}: {error:#}"));
        }
    }
    assert!(
        failures.is_empty(),
        "{}\n\n{}",
        cluster.instances.timeline(),
        failures.join("\n")
    );
}

async fn perform(
    cluster: &mut Cluster,
    event: Event,
    deployment: &Deployment,
    local: &Entry,
) -> Result<()> {
    let admin = cluster.client(1);
    match event {
        Event::Deploy
        | Event::Update
        | Event::Rollback
        | Event::AliasSwitch
        | Event::SecretChange => deployment.change(&admin).await?,
        Event::Restart => cluster.restart(0).await?,
        Event::Drain => {
            admin.set_drained(0, true).await?;
            let is_empty = || cluster.instances.count_on(0) == 0;
            support::testing::until_within("the node is empty", Duration::from_mins(5), is_empty)
                .await;
        }
        Event::Join => cluster.start_node(2).await,
        Event::Kill | Event::SilentLoss => {
            let links = if event == Event::Kill {
                LinkState::Closed
            } else {
                LinkState::Silent
            };
            local.remove_first();
            cluster.lose(0, links).await;
        }
        Event::StoreOutage => {
            cluster.set_store_down(true);
            sleep(Duration::from_secs(40)).await;
            cluster.set_store_down(false);
        }
    }
    Ok(())
}

fn judge(
    workload: Workload,
    expected: Expected,
    observations: &[Observation],
    event_at: Instant,
) -> Result<()> {
    for observation in observations {
        let began = observation.began.saturating_duration_since(event_at);
        let ended = observation.ended.saturating_duration_since(event_at);
        let is_after_event = observation.ended >= event_at;
        match (&observation.error, expected) {
            (None, LosesRunning) => {}
            (None, _) => ensure!(
                observation.waited <= workload.wait_max(),
                "a call waited {:?}, beginning {began:?} after the event",
                observation.waited
            ),
            (Some(error), GracePeriod) if error == traffic::CLOSED && ended >= WEBSOCKET_GRACE => {}
            (Some(error), RejectsJobs) if error.contains("store_unavailable") && is_after_event => {
            }
            (Some(error), _)
                if workload == Workload::Overload
                    && (error == traffic::GAVE_UP || error.starts_with("429")) => {}
            // The memory queue of this test loses its jobs with its node, which a client cannot notice.
            (Some(_), LosesRunning) if began < DETECTION_TIME && workload == Workload::Crashes => {}
            (Some(_), LosesRunning)
                if began < DETECTION_TIME && is_after_event && ended < began + DETECTION_TIME => {}
            (Some(error), _) => {
                anyhow::bail!("a call from {began:?} to {ended:?} after the event failed: {error}")
            }
        }
    }
    Ok(())
}

/// Checks that three quarters of the overloaded function's capacity went to clients that still waited.
fn check_capacity(expected: Expected, calls: &[&Observation], event_at: Instant) -> Result<()> {
    let from = if expected == LosesRunning {
        event_at + RESTART_TIME
    } else {
        event_at
    };
    let last_began = calls.iter().map(|call| call.began).max().unwrap();
    let period = last_began.saturating_duration_since(from);
    let succeeded = calls
        .iter()
        .filter(|call| call.error.is_none() && call.began >= from)
        .count();
    let capacity = period.div_duration_f64(traffic::OVERLOAD_CALL);
    ensure!(
        succeeded as f64 > capacity * 0.75,
        "{succeeded} calls succeeded in {period:?}, but the function can serve {capacity:.0}"
    );
    Ok(())
}

fn check_late_success(observations: &[Observation], event_at: Instant) -> Result<()> {
    let is_late_success = |observation: &Observation| {
        observation.error.is_none() && observation.ended > event_at + DETECTION_TIME
    };
    ensure!(
        observations.iter().any(is_late_success),
        "no call succeeded after the event"
    );
    Ok(())
}

/// One instance serves the calls of a slow start, and one more may replace it.
fn judge_peak(workload: Workload, peak: usize) -> Result<()> {
    ensure!(
        workload != Workload::SlowStart || peak <= 2,
        "the function had {peak} instances"
    );
    Ok(())
}
