//! Simulated instances: a start takes a fixed time, and a call takes as many slices of its node's processors as its payload says.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use protocol::{Function, Generation, InstanceId, Invocation, Phases, Reply};
use providers::fake::FakeProvider;
use providers::{Error, FoundInstance, Invoke, Launch, LaunchSpec, Launched, ProviderEvent};
use tokio::sync::mpsc;

use crate::processors::Processors;

/// As in `hearth simulate`.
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

impl Instances {
    pub(crate) fn new(generation: Generation, processors: Arc<Processors>) -> Self {
        let provider = FakeProvider::new(generation);
        provider.delay_starts(START_TIME);
        Self {
            provider,
            processors,
        }
    }

    fn instance(&self) -> Arc<dyn Invoke> {
        Arc::new(Instance(Arc::clone(&self.processors)))
    }
}

#[async_trait]
impl Launch for Instances {
    async fn start(&self, spec: LaunchSpec) -> Result<Launched, Error> {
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

#[async_trait]
impl Invoke for Instance {
    async fn invoke(&self, _: &Function, invocation: &Invocation) -> Result<Reply, Error> {
        let slices = invocation.payload.first().copied().unwrap_or(0);
        self.0.compute(slices).await;
        Ok(Reply {
            status: 200,
            ..Reply::default()
        })
    }
}
