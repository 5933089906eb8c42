//! A provider for the tests of other crates: it starts nothing and follows a script.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use boxed_async::boxed_async;
use bytes::Bytes;
use futures_util::stream;
use parking_lot::Mutex;
use protocol::image::Blob;
use protocol::invocation::{Body, BodyStream};
use protocol::one_off::{CommandExit, RunOutput};
use protocol::package::Digest;
use protocol::{
    Failure, Function, FunctionId, Generation, InstanceId, Invocation, Phases, Reply, Space,
};
use sha2::{Digest as _, Sha256};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use crate::headers::timeout_error;
use crate::{
    BuildLimit, BuildStep, BuiltLayer, Error, ExecSpec, FoundInstance, Invoke, Launch, LaunchSpec,
    LaunchedInstance, ProviderEvent, Remote, Session, StartActivity, StartObserver, StepOutcome,
};

/// A scripted provider, of pooled types and of remote ones. Clones share the script and the counts.
#[derive(Debug, Clone)]
pub struct FakeProvider {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    generation: Generation,
    script: Mutex<Script>,
    /// Whether invocations wait before they answer.
    held: watch::Sender<bool>,
}

#[derive(Debug)]
struct Script {
    is_available: bool,
    is_silent: bool,
    reports_listening: bool,
    start_delay: Duration,
    start_activity: Option<StartActivity>,
    prefetched: Vec<FunctionId>,
    run_delay: Duration,
    stop_delay: Option<Duration>,
    signal_delay: Option<Duration>,
    start_failures: VecDeque<Error>,
    run_failures: VecDeque<Error>,
    statuses: VecDeque<u16>,
    streams: VecDeque<mpsc::UnboundedReceiver<Result<Bytes, Failure>>>,
    stop_failures: VecDeque<Error>,
    freezer: FreezerScript,
    command: CommandScript,
    build_steps: Vec<BuildStep>,
    up: BTreeMap<InstanceId, RunningInstance>,
    watcher: Option<mpsc::Sender<ProviderEvent>>,
    counts: Counts,
}

/// How freezes, thaws and reclaims behave.
#[derive(Debug, Clone, Copy, Default)]
pub struct FreezerScript {
    /// How long each of them takes.
    pub delay: Duration,
    /// Whether freezes fail.
    pub fails_freeze: bool,
    /// Whether thaws fail.
    pub fails_thaw: bool,
    /// The bytes that an instance uses after a reclaim; `None` if nothing can be reclaimed.
    pub resident_bytes: Option<u64>,
    /// The bytes that a sleeping instance uses; `None` if a connection prevents sleep.
    pub sleeping_bytes: Option<u64>,
}

/// How build steps and commands inside instances behave.
#[derive(Debug, Clone, Default)]
pub struct CommandScript {
    /// What each command prints first.
    pub output: Bytes,
    /// How long it then runs.
    pub delay: Duration,
    /// Its exit code.
    pub code: i64,
}

/// What happened so far.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Requested starts, failed ones included.
    pub starts: u32,
    /// Starts under way now.
    pub starting: u32,
    /// The most starts that were under way at once.
    pub starting_max: u32,
    /// Requested stops.
    pub stops: u32,
    /// Requested freezes.
    pub freezes: u32,
    /// Requested thaws.
    pub thaws: u32,
    /// Invocations that were sent, runs of the `stdio` contract included.
    pub invocations: u32,
    /// Invocations in flight now.
    pub in_flight: u32,
    /// The most invocations that were in flight on one instance at once.
    pub in_flight_max: u32,
}

#[derive(Debug, Clone)]
struct RunningInstance {
    found: FoundInstance,
    is_frozen: bool,
    in_flight: u32,
    death: CancellationToken,
}

impl FakeProvider {
    /// Makes a provider that answers everything at once, an invocation with its payload.
    pub fn new(generation: Generation) -> Self {
        let script = Script {
            is_available: true,
            is_silent: false,
            reports_listening: false,
            start_delay: Duration::ZERO,
            start_activity: None,
            prefetched: Vec::new(),
            run_delay: Duration::ZERO,
            stop_delay: None,
            signal_delay: None,
            start_failures: VecDeque::new(),
            run_failures: VecDeque::new(),
            statuses: VecDeque::new(),
            streams: VecDeque::new(),
            stop_failures: VecDeque::new(),
            freezer: FreezerScript::default(),
            command: CommandScript::default(),
            build_steps: Vec::new(),
            up: BTreeMap::new(),
            watcher: None,
            counts: Counts::default(),
        };
        Self {
            shared: Arc::new(Shared {
                generation,
                script: Mutex::new(script),
                held: watch::Sender::new(false),
            }),
        }
    }

    /// Sets how every later command behaves.
    pub fn set_command(&self, command: CommandScript) {
        self.script().command = command;
    }

    /// Returns the build steps that were requested since the last call.
    pub fn take_build_steps(&self) -> Vec<BuildStep> {
        std::mem::take(&mut self.script().build_steps)
    }

    /// Makes every later start take `delay`.
    pub fn delay_starts(&self, delay: Duration) {
        self.script().start_delay = delay;
    }

    /// Makes the provider's starts CPU-bound, and every later one report this activity.
    pub fn report_start_activity(&self, activity: StartActivity) {
        self.script().start_activity = Some(activity);
    }

    /// Returns the functions whose images were requested ahead of a start since the last call.
    pub fn take_prefetched(&self) -> Vec<FunctionId> {
        std::mem::take(&mut self.script().prefetched)
    }

    /// Makes every later start fail at its deadline, like that of a program that never listens.
    pub fn hang_starts(&self) {
        self.script().is_silent = true;
    }

    /// Makes running instances report that they listen, so that a failed health check of a new one is repeated.
    pub fn report_listening(&self) {
        self.script().reports_listening = true;
    }

    /// Makes every later invocation take `delay`.
    pub fn delay_runs(&self, delay: Duration) {
        self.script().run_delay = delay;
    }

    /// Makes every later stop take `delay`.
    pub fn delay_stops(&self, delay: Duration) {
        self.script().stop_delay = Some(delay);
    }

    /// Makes the next start fail, after its delay; several calls fail several starts.
    pub fn fail_next_start(&self, error: Error) {
        self.script().start_failures.push_back(error);
    }

    /// Makes the next invocation fail, after its delay.
    pub fn fail_next_run(&self, error: Error) {
        self.script().run_failures.push_back(error);
    }

    /// Sets the status of the next response; several calls set those of several responses.
    pub fn respond_next_with(&self, status: u16) {
        self.script().statuses.push_back(status);
    }

    /// Streams the pieces that are sent as the answer to the next invocation; the sender closes when the stream is dropped.
    pub fn stream_next_run(&self) -> mpsc::UnboundedSender<Result<Bytes, Failure>> {
        let (sender, receiver) = mpsc::unbounded_channel();
        self.script().streams.push_back(receiver);
        sender
    }

    /// Makes the next stop fail and leaves the instance up.
    pub fn fail_next_stop(&self, error: Error) {
        self.script().stop_failures.push_back(error);
    }

    /// Sets how later freezes, thaws and reclaims behave.
    pub fn set_freezer(&self, freezer: FreezerScript) {
        self.script().freezer = freezer;
    }

    /// The frozen instances.
    pub fn frozen(&self) -> Vec<InstanceId> {
        let script = self.script();
        let frozen = script.up.iter().filter(|(_, up)| up.is_frozen);
        frozen.map(|(id, _)| id.clone()).collect()
    }

    /// Keeps invocations from answering, those in flight included.
    pub fn hold_runs(&self) {
        self.shared.held.send_replace(true);
    }

    /// Lets invocations answer again.
    pub fn release_runs(&self) {
        self.shared.held.send_replace(false);
    }

    /// Adds an instance that an earlier generation left behind.
    pub fn add_leftover(&self, found: FoundInstance) {
        self.script().up.insert(
            found.id.clone(),
            RunningInstance {
                found,
                is_frozen: false,
                in_flight: 0,
                death: CancellationToken::new(),
            },
        );
    }

    /// Kills an instance that nobody asked to stop: its invocations are interrupted, and the watcher is notified.
    pub fn kill(&self, id: &InstanceId) {
        // In a statement of its own, because notifying takes the lock again.
        let removed = self.script().up.remove(id);
        if let Some(instance) = removed {
            instance.death.cancel();
            self.notify_watcher(ProviderEvent::Gone(id.clone()));
        }
    }

    /// Makes the provider unavailable. Running instances go on.
    pub fn make_unavailable(&self) {
        self.script().is_available = false;
        self.notify_watcher(ProviderEvent::Lost);
    }

    /// What happened so far.
    pub fn counts(&self) -> Counts {
        self.script().counts
    }

    /// The running instances.
    pub fn up(&self) -> Vec<InstanceId> {
        self.script().up.keys().cloned().collect()
    }

    async fn set_frozen(&self, id: &InstanceId, is_frozen: bool) -> Result<(), Error> {
        let freezer = self.script().freezer;
        tokio::time::sleep(freezer.delay).await;
        let fails = if is_frozen {
            freezer.fails_freeze
        } else {
            freezer.fails_thaw
        };
        let mut script = self.script();
        let up = script.up.get_mut(id).filter(|_| !fails);
        let up = up.ok_or_else(|| Error::unreachable("the freezer failed"))?;
        up.is_frozen = is_frozen;
        Ok(())
    }

    fn notify_watcher(&self, event: ProviderEvent) {
        let watcher = self.script().watcher.clone();
        if let Some(watcher) = watcher {
            watcher
                .try_send(event)
                .expect("a test's watcher reads, or there are few events");
        }
    }

    fn check_available(&self) -> Result<(), Error> {
        if self.script().is_available {
            Ok(())
        } else {
            Err(Error::EngineUnavailable {
                why: "the fake provider is unavailable".into(),
            })
        }
    }

    /// Makes instances understand the stop signal. A job then runs until it gets the signal, and responds `delay` later.
    pub fn obey_stop_signals(&self, delay: Duration) {
        self.script().signal_delay = Some(delay);
    }

    fn instance(&self, id: &InstanceId, death: CancellationToken) -> Arc<dyn Invoke> {
        Arc::new(FakeInstance {
            provider: self.clone(),
            id: id.clone(),
            death,
        })
    }

    /// Waits as the script says, and answers with the payload.
    async fn answer(&self, invocation: &Invocation) -> Result<Reply, Error> {
        let (delay, failure, stream) = {
            let mut script = self.script();
            let failure = script.run_failures.pop_front();
            (script.run_delay, failure, script.streams.pop_front())
        };
        tokio::time::sleep(delay).await;
        let mut held = self.shared.held.subscribe();
        // The sender lives in `self`.
        let _ = held.wait_for(|is_held| !*is_held).await;
        match (failure, stream) {
            (Some(error), _) => Err(error),
            (None, None) => Ok(Reply {
                status: self.script().statuses.pop_front().unwrap_or(200),
                ..reply(invocation.payload.clone().into())
            }),
            (None, Some(pieces)) => {
                let pieces = stream::unfold(pieces, |mut pieces| async move {
                    let piece = pieces.recv().await?;
                    Some((piece, pieces))
                });
                let stream = BodyStream::new(None, invocation.deadline, pieces);
                let is_websocket =
                    (invocation.request_stream()).is_some_and(|stream| stream.is_websocket());
                Ok(Reply {
                    status: if is_websocket { 101 } else { 200 },
                    ..reply(Body::Stream(stream))
                })
            }
        }
    }

    fn script(&self) -> parking_lot::MutexGuard<'_, Script> {
        self.shared.script.lock()
    }
}

fn reply(body: Body) -> Reply {
    Reply {
        status: 200,
        content_type: Some("application/json".into()),
        body,
        ..Reply::default()
    }
}

/// A tar archive without entries. Its padding makes its digest depend on `number`.
fn empty_layer(number: u32) -> std::io::Result<BuiltLayer> {
    let size = 1024 * (u64::from(number) + 1);
    let mut hasher = Sha256::new();
    (0..=number).for_each(|_| hasher.update([0_u8; 1024]));
    let sha256 = Digest(hasher.finalize().into());
    let file = tempfile::tempfile()?;
    file.set_len(size)?;
    let blob = Blob { sha256, size };
    Ok(BuiltLayer { file, blob })
}

/// Counts a start for as long as it goes on, also when its future is dropped.
struct Starting(FakeProvider);

impl Starting {
    fn begin(provider: &FakeProvider) -> Self {
        let mut script = provider.script();
        script.counts.starts += 1;
        script.counts.starting += 1;
        script.counts.starting_max = script.counts.starting_max.max(script.counts.starting);
        drop(script);
        Self(provider.clone())
    }
}

impl Drop for Starting {
    fn drop(&mut self) {
        self.0.script().counts.starting -= 1;
    }
}

#[boxed_async]
impl Launch for FakeProvider {
    async fn start(&self, spec: LaunchSpec) -> Result<LaunchedInstance, Error> {
        let starting = Starting::begin(self);
        self.check_available()?;
        let (delay, is_silent) = {
            let script = self.script();
            (script.start_delay, script.is_silent)
        };
        if is_silent {
            tokio::time::sleep_until(spec.deadline.instant().into()).await;
            return Err(Error::StartFailed {
                why: "nothing listened in time".into(),
            });
        }
        tokio::time::sleep(delay).await;
        if let Some(error) = self.script().start_failures.pop_front() {
            return Err(error);
        }
        let mut script = self.script();
        let id: InstanceId = format!("fake-{}-{}", self.shared.generation, script.counts.starts)
            .parse()
            .expect("an instance id of letters, digits and '-'");
        let id = unique(&script.up, id);
        let found = FoundInstance {
            id: id.clone(),
            space: spec.function.space.clone(),
            function_id: spec.function.function_id.clone(),
            key: spec.key,
            generation: self.shared.generation,
            is_adoptable: true,
            created_at: SystemTime::now(),
        };
        let death = CancellationToken::new();
        script.up.insert(
            id.clone(),
            RunningInstance {
                found,
                is_frozen: false,
                in_flight: 0,
                death: death.clone(),
            },
        );
        drop(script);
        drop(starting);
        let phases = Phases {
            start: Some(u64::try_from(delay.as_micros()).unwrap_or(u64::MAX)),
            ..Phases::default()
        };
        Ok(LaunchedInstance {
            invoke: self.instance(&id, death),
            id,
            phases,
        })
    }

    fn has_cpu_bound_starts(&self) -> bool {
        self.script().start_activity.is_some()
    }

    async fn start_observed(
        &self,
        spec: LaunchSpec,
        observer: StartObserver<'_>,
    ) -> Result<LaunchedInstance, Error> {
        let activity = self.script().start_activity;
        activity.into_iter().for_each(observer);
        self.start(spec).await
    }

    async fn prefetch_image(&self, function: &Function) {
        self.script().prefetched.push(function.function_id.clone());
    }

    async fn run(
        &self,
        _spec: LaunchSpec,
        invocation: &Invocation,
    ) -> (Phases, Result<Reply, Error>) {
        let starting = Starting::begin(self);
        if let Err(error) = self.check_available() {
            return (Phases::default(), Err(error));
        }
        let delay = self.script().start_delay;
        tokio::time::sleep(delay).await;
        drop(starting);
        if let Some(error) = self.script().start_failures.pop_front() {
            return (Phases::default(), Err(error));
        }
        self.script().counts.invocations += 1;
        (Phases::default(), self.answer(invocation).await)
    }

    async fn exec(
        &self,
        id: &InstanceId,
        _spec: ExecSpec,
        session: Session,
    ) -> Result<CommandExit, Error> {
        self.check_available()?;
        let instance = self.script().up.get(id).filter(|up| !up.is_frozen).cloned();
        let instance =
            instance.ok_or_else(|| Error::unreachable("the instance is frozen or gone"))?;
        let command = self.script().command.clone();
        // The reader may have given up.
        let _ = session.output.send(RunOutput::Stdout(command.output)).await;
        let ran = instance
            .death
            .run_until_cancelled(tokio::time::sleep(command.delay));
        Ok(CommandExit {
            code: ran.await.map_or(128 + 9, |()| command.code),
            reason: None,
        })
    }

    fn can_build(&self) -> bool {
        true
    }

    async fn build_step(
        &self,
        step: BuildStep,
        output: mpsc::Sender<Bytes>,
    ) -> Result<StepOutcome, Error> {
        let _starting = Starting::begin(self);
        let number = self.counts().starts;
        let limits = step.limits;
        self.script().build_steps.push(step);
        if let Some(error) = self.script().start_failures.pop_front() {
            return Err(error);
        }
        let command = self.script().command.clone();
        // The reader may have given up.
        let _ = output.send(command.output).await;
        tokio::time::sleep(command.delay.min(limits.timeout)).await;
        Ok(match command.code {
            _ if command.delay > limits.timeout => limits.exceeded(BuildLimit::Time, 128 + 9),
            0 => StepOutcome::Built(empty_layer(number).map_err(Error::node_fault)?),
            code => StepOutcome::Failed {
                code,
                limit: None,
                reason: None,
            },
        })
    }

    async fn stop(&self, id: &InstanceId) -> Result<(), Error> {
        self.script().counts.stops += 1;
        self.check_available()?;
        let delay = self.script().stop_delay;
        if let Some(delay) = delay {
            tokio::time::sleep(delay).await;
        }
        if let Some(error) = self.script().stop_failures.pop_front() {
            return Err(error);
        }
        if let Some(up) = self.script().up.remove(id) {
            up.death.cancel();
        }
        Ok(())
    }

    async fn freeze(&self, id: &InstanceId) -> Result<(), Error> {
        self.script().counts.freezes += 1;
        self.set_frozen(id, true).await
    }

    async fn thaw(&self, id: &InstanceId) -> Result<(), Error> {
        self.script().counts.thaws += 1;
        self.set_frozen(id, false).await
    }

    async fn check_sleep(
        &self,
        _: &InstanceId,
        _: Option<std::net::SocketAddr>,
    ) -> Result<u64, String> {
        let bytes = self.script().freezer.sleeping_bytes;
        bytes.ok_or_else(|| "it has a connection".to_owned())
    }

    async fn reclaim_memory(&self, _: &InstanceId) -> Option<u64> {
        let freezer = self.script().freezer;
        tokio::time::sleep(freezer.delay).await;
        freezer.resident_bytes
    }

    async fn list(&self) -> Result<Vec<FoundInstance>, Error> {
        self.check_available()?;
        Ok(self
            .script()
            .up
            .values()
            .map(|up| up.found.clone())
            .collect())
    }

    async fn adopt(
        &self,
        found: &FoundInstance,
        _function: Arc<Function>,
    ) -> Result<Arc<dyn Invoke>, Error> {
        self.check_available()?;
        let death = self
            .script()
            .up
            .get(&found.id)
            .filter(|up| up.found.is_adoptable)
            .map(|up| up.death.clone());
        match death {
            Some(death) => Ok(self.instance(&found.id, death)),
            None => Err(Error::StartFailed {
                why: format!("{} cannot be adopted", found.id),
            }),
        }
    }

    fn watch(&self) -> mpsc::Receiver<ProviderEvent> {
        let (sender, receiver) = mpsc::channel(256);
        self.script().watcher = Some(sender);
        receiver
    }

    fn images(&self) -> Arc<Vec<String>> {
        Arc::default()
    }

    fn is_available(&self) -> bool {
        self.script().is_available
    }

    async fn resolve_present(&self, _: &str) -> Result<Option<String>, Error> {
        self.check_available()?;
        Ok(None)
    }

    async fn resolve_remote(&self, image: &str) -> Result<String, Error> {
        Err(Error::ImageNotFound {
            image: image.to_owned(),
            why: "the fake provider has no registry".into(),
        })
    }
}

fn unique(up: &BTreeMap<InstanceId, RunningInstance>, id: InstanceId) -> InstanceId {
    let mut candidate = id.clone();
    let mut number = 1;
    while up.contains_key(&candidate) {
        number += 1;
        candidate = format!("{id}-{number}")
            .parse()
            .expect("an instance id of letters, digits and '-'");
    }
    candidate
}

/// An instance of the fake provider.
#[derive(Debug)]
struct FakeInstance {
    provider: FakeProvider,
    id: InstanceId,
    death: CancellationToken,
}

/// Counts an invocation for as long as it is in flight, also when its future is dropped.
struct InFlight<'a>(&'a FakeInstance);

impl<'a> InFlight<'a> {
    fn begin(instance: &'a FakeInstance) -> Self {
        let mut script = instance.provider.script();
        let on_instance = script.up.get_mut(&instance.id).map_or(1, |up| {
            up.in_flight += 1;
            up.in_flight
        });
        script.counts.invocations += 1;
        script.counts.in_flight += 1;
        script.counts.in_flight_max = script.counts.in_flight_max.max(on_instance);
        Self(instance)
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        let mut script = self.0.provider.script();
        script.counts.in_flight -= 1;
        if let Some(up) = script.up.get_mut(&self.0.id) {
            up.in_flight -= 1;
        }
    }
}

#[boxed_async]
impl Invoke for FakeInstance {
    async fn invoke(&self, function: &Function, invocation: &Invocation) -> Result<Reply, Error> {
        if self.death.is_cancelled() {
            return Err(Error::Unreachable {
                why: format!("{} is gone", self.id),
                retry_after_ms: None,
            });
        }
        let _in_flight = InFlight::begin(self);
        let timeout = function.limits().timeout;
        tokio::select! {
            biased;
            () = self.death.cancelled() => Err(Error::Interrupted { why: format!("{} died", self.id) }),
            outcome = tokio::time::timeout(timeout, self.provider.answer(invocation)) => match outcome {
                Ok(_) if self.provider.frozen().contains(&self.id) => Err(timeout_error(timeout)),
                Ok(outcome) => outcome,
                Err(_) => Err(timeout_error(timeout)),
            },
        }
    }

    fn is_listening(&self) -> bool {
        self.provider.script().reports_listening && !self.death.is_cancelled()
    }

    fn stoppable_call(&self) -> Option<Box<dyn crate::StoppableCall>> {
        let delay = self.provider.script().signal_delay?;
        let signal = CancellationToken::new();
        Some(Box::new(FakeStoppableCall { delay, signal }))
    }
}

#[derive(Debug)]
struct FakeStoppableCall {
    delay: Duration,
    signal: CancellationToken,
}

#[boxed_async]
impl crate::StoppableCall for FakeStoppableCall {
    async fn invoke(&self, _function: &Function, _invocation: &Invocation) -> Result<Reply, Error> {
        self.signal.cancelled().await;
        tokio::time::sleep(self.delay).await;
        Ok(reply(Body::default()))
    }

    async fn stop(&self, _cause: crate::StopCause) -> bool {
        self.signal.cancel();
        true
    }
}

#[boxed_async]
impl Remote for FakeProvider {
    async fn invoke_after(
        &self,
        start: Option<crate::RemoteStartGate<'_>>,
        function: &Function,
        invocation: &Invocation,
    ) -> Result<Reply, Error> {
        if let Some(start) = start {
            start.await?;
        }
        self.script().counts.invocations += 1;
        let timeout = function.limits().timeout;
        match tokio::time::timeout(timeout, self.answer(invocation)).await {
            Ok(outcome) => outcome,
            Err(_) => Err(timeout_error(timeout)),
        }
    }

    fn forget(&self, _: &Space, _: &FunctionId) {}
}
