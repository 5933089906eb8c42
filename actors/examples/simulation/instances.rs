//! Simulated instances: a start takes a fixed time, and a call does the work that its payload describes.

use std::sync::Arc;
use std::time::Duration;

use boxed_async::boxed_async;
use bytes::{Buf, Bytes};
use protocol::{Function, Generation, InstanceId, Invocation, Phases, Reply};
use providers::fake::FakeProvider;
use providers::{
    Error, FoundInstance, Invoke, Launch, LaunchSpec, LaunchedInstance, ProviderEvent,
};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::processors::Processors;

/// The same start time as in `hearth simulate`.
const START_TIME: Duration = Duration::from_millis(250);

/// The provider of one node.
#[derive(Debug)]
pub(crate) struct Instances {
    /// Keeps the list of instances.
    provider: FakeProvider,
    processors: Arc<Processors>,
}

#[derive(Debug)]
struct Instance(Arc<Processors>);

/// What a call does.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Work {
    /// The CPU time slices that the call needs.
    pub(crate) slices: u32,
    /// A fixed duration, after which the call returns even if slices remain. If unset, the call returns after its last
    /// slice.
    pub(crate) duration_ms: Option<u32>,
}

impl Work {
    pub(crate) fn to_payload(self) -> Bytes {
        let numbers = std::iter::once(self.slices).chain(self.duration_ms);
        numbers.flat_map(u32::to_be_bytes).collect()
    }

    fn from_payload(mut payload: &[u8]) -> Self {
        Self {
            slices: payload.get_u32(),
            duration_ms: payload.has_remaining().then(|| payload.get_u32()),
        }
    }
}

impl Instances {
    pub(crate) fn new(generation: Generation, processors: Arc<Processors>) -> Self {
        let provider = FakeProvider::new(generation);
        provider.delay_starts(START_TIME);
        Self {
            provider,
            processors,
        }
    }

    /// How many instances were started so far.
    pub(crate) fn starts(&self) -> u32 {
        self.provider.counts().starts
    }

    fn instance(&self) -> Arc<dyn Invoke> {
        Arc::new(Instance(Arc::clone(&self.processors)))
    }
}

#[boxed_async]
impl Launch for Instances {
    async fn start(&self, spec: LaunchSpec) -> Result<LaunchedInstance, Error> {
        let mut launched = self.provider.start(spec).await?;
        launched.invoke = self.instance();
        Ok(launched)
    }

    async fn run(
        &self,
        spec: LaunchSpec,
        invocation: &Invocation,
    ) -> (Phases, Result<Reply, Error>) {
        self.provider.run(spec, invocation).await
    }

    async fn stop(&self, id: &InstanceId) -> Result<(), Error> {
        self.provider.stop(id).await
    }

    async fn list(&self) -> Result<Vec<FoundInstance>, Error> {
        self.provider.list().await
    }

    async fn adopt(
        &self,
        found: &FoundInstance,
        function: Arc<Function>,
    ) -> Result<Arc<dyn Invoke>, Error> {
        self.provider.adopt(found, function).await?;
        Ok(self.instance())
    }

    fn watch(&self) -> mpsc::Receiver<ProviderEvent> {
        self.provider.watch()
    }

    fn images(&self) -> Arc<Vec<String>> {
        self.provider.images()
    }

    fn is_available(&self) -> bool {
        self.provider.is_available()
    }

    async fn resolve_present(&self, image: &str) -> Result<Option<String>, Error> {
        self.provider.resolve_present(image).await
    }

    async fn resolve_remote(&self, image: &str) -> Result<String, Error> {
        self.provider.resolve_remote(image).await
    }
}

#[boxed_async]
impl Invoke for Instance {
    async fn invoke(&self, _: &Function, invocation: &Invocation) -> Result<Reply, Error> {
        let work = Work::from_payload(&invocation.payload);
        if let Some(duration_ms) = work.duration_ms {
            let end = Instant::now() + Duration::from_millis(u64::from(duration_ms));
            let _ = timeout_at(end, self.0.compute(work.slices)).await;
            sleep_until(end).await;
        } else {
            self.0.compute(work.slices).await;
        }
        Ok(Reply {
            status: 200,
            ..Reply::default()
        })
    }
}
