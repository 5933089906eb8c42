//! One plugin: its current module, its permits, and the outcomes of its calls.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use config::settings::{OnFailure, PluginSettings, PluginsSettings};
use parking_lot::Mutex;
use plugins::{Mode, PluginRejection, Stage, Subject};
use strum::IntoStaticStr;
use support::failure_log::FailureLog;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use crate::answer::Answer;
use crate::call::{Compiler, Failure};
use crate::module::{self, LoadedModule};
use crate::observe_queue::ObserveQueue;

/// A plugin of this node.
pub(crate) struct Plugin {
    pub(crate) name: Arc<str>,
    pub(crate) path: PathBuf,
    /// The messages that wait for it.
    pub(crate) queue: ObserveQueue,
    compiler: Compiler,
    file_bytes_max: u64,
    timeout: Duration,
    on_failure: OnFailure,
    /// The plugin's options, as a JSON object.
    options: String,
    loaded: ArcSwap<LoadedModule>,
    /// Limits concurrent calls.
    pub(crate) permits: Semaphore,
    /// Throttled separately per outcome, so that one kind of failure does not hide another.
    failures: Mutex<BTreeMap<&'static str, FailureLog>>,
}

/// How a call ended, as it is counted.
#[derive(Debug, Clone, Copy, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
enum Outcome {
    Passed,
    Changed,
    Vetoed,
    Failed,
    TimedOut,
    Busy,
    Dropped,
}

/// The effect of a plugin's answer.
enum AppliedAnswer {
    Passed,
    Changed,
    Vetoed(String),
}

impl Plugin {
    /// Loads the plugin of these settings.
    pub(crate) async fn load(
        compiler: &Compiler,
        settings: &PluginsSettings,
        entry: &PluginSettings,
    ) -> Result<Self, module::Error> {
        let name: Arc<str> = entry.name.as_str().into();
        let file_bytes_max = settings.file_max.0;
        let timeout = settings.timeout;
        let loaded =
            LoadedModule::load(compiler, &entry.path, file_bytes_max, &name, timeout).await?;
        let observe_bytes_max = usize::try_from(settings.observe_bytes_max.0);
        tracing::info!(target: "plugins::wasm::plugin", plugin = &*name, path = %entry.path.display(), "plugin loaded");
        Ok(Self {
            name,
            path: entry.path.clone(),
            queue: ObserveQueue::new(
                settings.observe_len_max,
                observe_bytes_max.unwrap_or(usize::MAX),
            ),
            compiler: compiler.clone(),
            file_bytes_max,
            timeout,
            on_failure: entry.on_failure,
            options: entry.settings.to_json(),
            loaded: ArcSwap::from_pointee(loaded),
            permits: Semaphore::new(settings.concurrency.min(Semaphore::MAX_PERMITS)),
            failures: Mutex::default(),
        })
    }

    /// Loads its file again; keeps the current module if that fails.
    pub(crate) async fn reload(&self) -> Result<(), module::Error> {
        let loading = LoadedModule::load(
            &self.compiler,
            &self.path,
            self.file_bytes_max,
            &self.name,
            self.timeout,
        );
        self.loaded.store(Arc::new(loading.await?));
        Ok(())
    }

    /// Returns the plugin's mode for a stage, or `None` if it has no hook there.
    pub(crate) fn mode(&self, stage: Stage) -> Option<Mode> {
        self.loaded.load().mode(stage)
    }

    /// Calls the plugin and applies its response to the subject.
    ///
    /// # Errors
    /// Fails if the event is rejected.
    pub(crate) async fn call_sync(
        &self,
        stage: Stage,
        subject: &mut dyn Subject,
    ) -> Result<(), PluginRejection> {
        let deadline = Instant::now() + self.timeout;
        let permit = timeout_at(deadline, self.permits.acquire()).await;
        // Recheck the deadline: a permit freed by another call's timeout may arrive when this call has no time left
        // either.
        let Some(permit) = permit.ok().filter(|_| Instant::now() < deadline) else {
            let why =
                "no permit was free within plugins.timeout; plugins.concurrency limits the permits";
            self.record_problem(stage, Outcome::Busy, why);
            return self.apply_failure_policy(PluginRejection::Busy {
                plugin: self.name.to_string(),
                stage,
            });
        };
        let answer = self.call(stage, subject.to_json(), deadline).await;
        drop(permit);
        let plugin = self.name.to_string();
        match answer.and_then(|answer| apply_answer(&answer, subject)) {
            Ok(AppliedAnswer::Passed) => self.count(stage, Outcome::Passed),
            Ok(AppliedAnswer::Changed) => self.count(stage, Outcome::Changed),
            Ok(AppliedAnswer::Vetoed(text)) => {
                self.count(stage, Outcome::Vetoed);
                return Err(PluginRejection::Vetoed { plugin, text });
            }
            Err(failure) => {
                self.record_failure(stage, &failure);
                return self.apply_failure_policy(PluginRejection::Failed { plugin, stage });
            }
        }
        Ok(())
    }

    /// Queues a message, or drops it if the queue is full.
    pub(crate) fn notify_async(&self, stage: Stage, about: Bytes) {
        if !self.queue.push(stage, about) {
            let why =
                "its queue is full; plugins.observe_len_max and plugins.observe_bytes_max bound it";
            self.record_problem(stage, Outcome::Dropped, why);
        }
    }

    /// Delivers the messages of its queue, one after the other, until that is closed.
    pub(crate) async fn observe(self: Arc<Self>) {
        while let Some((stage, about)) = self.queue.pop().await {
            // The plugin may have been reloaded since, without this hook.
            if self.mode(stage).is_none() {
                continue;
            }
            match self.call(stage, about, Instant::now() + self.timeout).await {
                Ok(_) => self.count(stage, Outcome::Passed),
                Err(failure) => self.record_failure(stage, &failure),
            }
        }
    }

    async fn call(
        &self,
        stage: Stage,
        about: Bytes,
        deadline: Instant,
    ) -> Result<Vec<u8>, Failure> {
        let name = stage.name();
        let options = &self.options;
        let head = format!(r#"{{"stage":"{name}","settings":{options},"about":"#);
        let message = [head.into(), about, Bytes::from_static(b"}")];
        let call = self.loaded.load().call(&self.name, stage, message);
        let begun = Instant::now();
        let outcome = call.run(deadline).await;
        let plugin = self.name.to_string();
        metrics::histogram!("hearth_plugin_call_duration_seconds", "plugin" => plugin)
            .record(begun.elapsed());
        outcome
    }

    fn apply_failure_policy(&self, refusal: PluginRejection) -> Result<(), PluginRejection> {
        match self.on_failure {
            OnFailure::Refuse => Err(refusal),
            OnFailure::Continue => Ok(()),
        }
    }

    fn record_failure(&self, stage: Stage, failure: &Failure) {
        let outcome = match failure {
            Failure::TimedOut => Outcome::TimedOut,
            _ => Outcome::Failed,
        };
        self.record_problem(stage, outcome, failure);
    }

    /// Counts a problem, and logs it: at once, and then once a minute while it lasts.
    fn record_problem(&self, stage: Stage, outcome: Outcome, why: impl std::fmt::Display) {
        self.count(stage, outcome);
        let mut failures = self.failures.lock();
        let log = failures.entry(outcome.label()).or_default();
        let due = log.record(Instant::now());
        drop(failures);
        if let Some(due) = due {
            let then = match self.on_failure {
                _ if self.mode(stage) != Some(Mode::Sync) => "the event continued without it",
                OnFailure::Refuse => "the event was refused (on_failure is refuse)",
                OnFailure::Continue => "the event continued without it (on_failure is continue)",
            };
            tracing::warn!(
                target: "plugins::wasm::plugin",
                plugin = &*self.name, %stage, outcome = outcome.label(), %why, then, times = due.times,
                "a plugin failed"
            );
        }
    }

    fn count(&self, stage: Stage, outcome: Outcome) {
        let plugin = self.name.to_string();
        let outcome = outcome.label();
        metrics::counter!("hearth_plugin_calls_total", "plugin" => plugin, "stage" => stage.name(), "outcome" => outcome)
            .increment(1);
    }
}

/// Applies the answer of a plugin.
fn apply_answer(answer: &[u8], subject: &mut dyn Subject) -> Result<AppliedAnswer, Failure> {
    match Answer::parse(answer).map_err(Failure::Malformed)? {
        Answer::Pass => Ok(AppliedAnswer::Passed),
        Answer::Veto(text) => Ok(AppliedAnswer::Vetoed(text)),
        Answer::Change(data) => match subject.replace_data(data) {
            Ok(()) => Ok(AppliedAnswer::Changed),
            Err(why) => Err(Failure::Malformed(format!(
                "its data cannot be used: {why}"
            ))),
        },
    }
}

impl Outcome {
    fn label(self) -> &'static str {
        self.into()
    }
}
