//! The lines `START`, `END` and `REPORT` of each invocation, and the same facts as telemetry events.
//!
//! Output is read a little later than the answer that follows it. So the end of an invocation is reported after a short delay,
//! or before the next one starts.

use std::collections::VecDeque;
use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use protocol::InvocationId;
use serde_json::json;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::InstanceAccess;
use super::shared::Shared;

const OUTPUT_DELAY: Duration = Duration::from_millis(10);
/// The buffer capacity for a typical `REPORT` line.
const REPORT_BYTES: usize = 192;

/// The ended invocations of an instance that are not reported yet.
#[derive(Debug, Default)]
pub(super) struct Reports {
    pending: Mutex<Pending>,
    added: Notify,
}

#[derive(Debug, Default)]
struct Pending {
    runs: VecDeque<EndedRun>,
    /// Taken by the first report.
    init_duration: Option<Duration>,
    memory_peak_mb: Option<u64>,
    last_status: Option<Status>,
}

#[derive(Debug)]
struct EndedRun {
    id: InvocationId,
    began: Instant,
    ended: Instant,
    status: Status,
    produced_bytes: usize,
    /// Whether `platform.runtimeDone` was sent. Extensions may wait for it before they finish.
    is_announced: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Status {
    Success,
    /// The function raised an error.
    Error,
    /// The runtime did not answer.
    Failure,
    Timeout,
}

/// A running invocation. Dropping it reports its end.
#[derive(Debug)]
pub(super) struct Report {
    shared: Arc<Shared>,
    id: InvocationId,
    began: Instant,
    until: Instant,
    pub(super) status: Status,
    pub(super) produced_bytes: usize,
}

impl Report {
    pub(super) fn start(
        shared: &Arc<Shared>,
        id: &InvocationId,
        trace_id: &str,
        until: Instant,
    ) -> Self {
        shared.flush_reports();
        let version = &shared.version;
        let line = ["START RequestId: ", id.as_str(), " Version: ", version];
        shared.log_line(id, &line.concat());
        shared.telemetry.publish("platform.start", || {
            json!({"requestId": id, "version": version, "tracing": super::next::tracing(trace_id)})
        });
        Self {
            shared: Arc::clone(shared),
            id: id.clone(),
            began: Instant::now(),
            until,
            status: Status::Failure,
            produced_bytes: 0,
        }
    }
}

impl Drop for Report {
    fn drop(&mut self) {
        let ended = Instant::now();
        let status = match self.status {
            Status::Failure if ended >= self.until => Status::Timeout,
            status => status,
        };
        let mut pending = self.shared.reports.pending.lock();
        pending.last_status = Some(status);
        pending.runs.push_back(EndedRun {
            id: self.id.clone(),
            began: self.began,
            ended,
            status,
            produced_bytes: self.produced_bytes,
            is_announced: false,
        });
        drop(pending);
        if self.shared.closed.is_cancelled() {
            self.shared.flush_reports();
        } else {
            self.shared.reports.added.notify_one();
        }
    }
}

impl Reports {
    /// Whether an invocation has ended that is not reported yet.
    pub(super) fn has_pending(&self) -> bool {
        !self.pending.lock().runs.is_empty()
    }

    pub(super) fn last_status(&self) -> Option<Status> {
        self.pending.lock().last_status
    }
}

impl Shared {
    pub(super) fn report_init_start(&self) {
        self.telemetry.publish("platform.initStart", || {
            json!({"initializationType": self.lambda.initialization_type, "phase": "init", "functionName": self.name, "functionVersion": self.version})
        });
    }

    pub(super) fn report_init(&self) {
        let duration = self.created_at.elapsed();
        self.reports.pending.lock().init_duration = Some(duration);
        self.measure_memory();
        let mut record = json!({"initializationType": self.lambda.initialization_type, "phase": "init", "status": Status::Success});
        self.telemetry
            .publish("platform.initRuntimeDone", || record.clone());
        for extension in self.extensions.end_init() {
            self.telemetry.publish("platform.extension", || extension);
        }
        record["metrics"] = json!({"durationMs": millis(duration)});
        self.telemetry.publish("platform.initReport", || record);
        self.telemetry.end_init();
    }

    /// Reports invocations that no other one follows at once; it never returns.
    pub(super) async fn write_reports(&self) {
        loop {
            self.reports.added.notified().await;
            let ended_by = Instant::now();
            sleep(OUTPUT_DELAY).await;
            for run in self
                .reports
                .pending
                .lock()
                .runs
                .iter_mut()
                .filter(|run| run.ended <= ended_by)
            {
                self.announce(run);
            }
            tokio::select! {
                biased;
                () = self.extensions.wait_until_idle() => {}
                // The extensions are working on a later invocation, and may be waiting for its announcement.
                () = self.reports.added.notified() => {
                    self.reports.added.notify_one();
                    continue;
                }
            }
            self.measure_memory();
            self.report_while(|run| run.is_announced);
        }
    }

    pub(super) fn flush_reports(&self) {
        self.report_while(|_| true);
    }

    fn report_while(&self, is_due: impl Fn(&EndedRun) -> bool) {
        let mut pending = self.reports.pending.lock();
        while let Some(mut run) = pending.runs.pop_front_if(|run| is_due(run)) {
            self.announce(&mut run);
            self.report(&run, pending.init_duration.take(), pending.memory_peak_mb);
        }
    }

    fn announce(&self, run: &mut EndedRun) {
        if !std::mem::replace(&mut run.is_announced, true) {
            self.telemetry.publish("platform.runtimeDone", || {
                let metrics = json!({"durationMs": millis(run.ended - run.began), "producedBytes": run.produced_bytes});
                json!({"requestId": run.id, "status": run.status, "metrics": metrics})
            });
        }
    }

    fn report(&self, run: &EndedRun, init: Option<Duration>, used_mb: Option<u64>) {
        let id = &run.id;
        let size_mb = self.memory_mb;
        let ended = self
            .extensions
            .finished_at()
            .map_or(run.ended, |at| at.max(run.ended));
        let duration = ended - run.began;
        let duration_ms = millis(duration);
        let billed_ms = (duration + init.unwrap_or_default())
            .as_micros()
            .div_ceil(1000);
        let mut line = String::with_capacity(REPORT_BYTES);
        // Writing to a `String` cannot fail.
        let _ = write!(
            line,
            "REPORT RequestId: {id}\tDuration: {duration_ms:.2} ms\tBilled Duration: {billed_ms} ms\tMemory Size: {size_mb} MB\t"
        );
        if let Some(mb) = used_mb {
            let _ = write!(line, "Max Memory Used: {mb} MB\t");
        }
        if let Some(init) = init {
            let _ = write!(line, "Init Duration: {:.2} ms\t", millis(init));
        }
        line.push_str(match run.status {
            Status::Success | Status::Error => "",
            Status::Failure => "Status: error",
            Status::Timeout => "Status: timeout",
        });
        self.log_line(id, &["END RequestId: ", id.as_str()].concat());
        self.log_line(id, &line);
        self.telemetry
            .publish("platform.end", || json!({"requestId": id}));
        self.telemetry.publish("platform.report", || {
            let mut metrics = json!({
                "durationMs": duration_ms,
                "billedDurationMs": billed_ms,
                "memorySizeMB": size_mb,
                "maxMemoryUsedMB": used_mb.unwrap_or(0),
            });
            if let Some(init) = init {
                metrics["initDurationMs"] = json!(millis(init));
            }
            json!({"requestId": id, "status": run.status, "metrics": metrics})
        });
    }

    fn measure_memory(&self) {
        if let Some(mb) = self.access.get().and_then(InstanceAccess::memory_peak_mb) {
            self.reports.pending.lock().memory_peak_mb = Some(mb);
        }
    }

    fn log_line(&self, id: &InvocationId, text: &str) {
        if let Some(access) = self.access.get() {
            access.log.add_platform_line(id, text);
        }
    }
}

fn millis(duration: Duration) -> f64 {
    (duration.as_secs_f64() * 1e6).round() / 1e3
}
