//! A node's remote providers, by the type of function.

use std::sync::Arc;

use boxed_async::boxed_async;
use catalog::{Reader, Registry};
use protocol::function::Provider;
use protocol::{Function, FunctionId, Invocation, Reply, Space};
use providers::{Error, Remote, RemoteStartGate};

use crate::secrets::SecretResolver;

/// The remote providers of a node; none for types that it was built without.
#[derive(Debug, Clone, Default)]
pub struct RemoteProviders {
    /// Calls functions of type `http`.
    pub http: Option<Arc<dyn Remote>>,
    /// Calls `http` functions whose headers contain secrets. The supervisor derives this from `http`.
    pub http_with_secrets: Option<Arc<dyn Remote>>,
    /// Calls functions of the AWS types.
    pub aws: Option<Arc<dyn Remote>>,
    /// Calls functions of type `gcloudfunction`.
    pub gcloud: Option<Arc<dyn Remote>>,
    /// Calls functions of type `azurefunction`.
    pub azure: Option<Arc<dyn Remote>>,
    /// Calls functions of type `openwhisk`.
    pub openwhisk: Option<Arc<dyn Remote>>,
}

/// Decrypts a webhook's header secrets for each call, so that a new value applies at once.
#[derive(Debug)]
struct WithSecrets {
    remote: Arc<dyn Remote>,
    secrets: SecretResolver,
    registry: Reader<Registry>,
}

impl RemoteProviders {
    /// Adds the provider for webhooks whose headers have secrets.
    pub(crate) fn with_secrets(self, secrets: SecretResolver, registry: Reader<Registry>) -> Self {
        let http_with_secrets = self.http.clone().map(|remote| {
            let remote = WithSecrets {
                remote,
                secrets,
                registry,
            };
            Arc::new(remote) as Arc<dyn Remote>
        });
        Self {
            http_with_secrets,
            ..self
        }
    }

    /// The provider that calls functions of this type.
    pub(crate) fn of(&self, provider: &Provider) -> Option<&dyn Remote> {
        let remote = match provider {
            Provider::Container(_) | Provider::Process(_) => &None,
            Provider::Http(webhook) if webhook.secrets().next().is_some() => {
                &self.http_with_secrets
            }
            Provider::Http(_) => &self.http,
            Provider::AwsLambda(_)
            | Provider::AwsKinesis(_)
            | Provider::AwsFirehose(_)
            | Provider::AwsSqs(_) => &self.aws,
            Provider::GcloudFunction(_) => &self.gcloud,
            Provider::AzureFunction(_) => &self.azure,
            Provider::OpenWhisk(_) => &self.openwhisk,
        };
        remote.as_deref()
    }

    /// Drops the providers' state for a function that was deleted or replaced.
    pub(crate) fn forget(&self, space: &Space, function_id: &FunctionId) {
        let all = [
            &self.http,
            &self.aws,
            &self.gcloud,
            &self.azure,
            &self.openwhisk,
        ];
        for remote in all.into_iter().flatten() {
            remote.forget(space, function_id);
        }
    }
}

#[boxed_async]
impl Remote for WithSecrets {
    async fn invoke_after(
        &self,
        start: Option<RemoteStartGate<'_>>,
        function: &Function,
        invocation: &Invocation,
    ) -> Result<Reply, Error> {
        let registry = self.registry.get();
        let secrets = self.secrets.open_headers(function, &registry).await?;
        drop(registry);
        let call = self
            .remote
            .invoke_with_secrets(&secrets, start, function, invocation);
        call.await
    }

    fn forget(&self, space: &Space, function_id: &FunctionId) {
        self.remote.forget(space, function_id);
    }
}

#[cfg(test)]
mod tests {
    use catalog::testing::{TestCatalog, vault};
    use protocol::{Deadline, Hop, InvocationId, SecretName};
    use providers::HeaderSecrets;
    use serde_json::json;
    use store::{MemoryStore, Store};

    use super::*;

    /// Responds with the value of the first secret.
    #[derive(Debug)]
    struct EchoSecret;

    #[boxed_async]
    impl Remote for EchoSecret {
        async fn invoke_after(
            &self,
            _: Option<RemoteStartGate<'_>>,
            _: &Function,
            _: &Invocation,
        ) -> Result<Reply, Error> {
            Ok(Reply::default())
        }

        async fn invoke_with_secrets(
            &self,
            secrets: &HeaderSecrets,
            _: Option<RemoteStartGate<'_>>,
            _: &Function,
            _: &Invocation,
        ) -> Result<Reply, Error> {
            let value = bytes::Bytes::copy_from_slice(secrets.0[0].1.expose());
            Ok(Reply {
                body: value.into(),
                ..Reply::default()
            })
        }

        fn forget(&self, _: &Space, _: &FunctionId) {}
    }

    #[tokio::test]
    async fn webhook_is_called_with_the_current_value_of_its_secret() {
        let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
        let node = TestCatalog::start(Arc::clone(&store));
        let remotes = RemoteProviders {
            http: Some(Arc::new(EchoSecret)),
            ..RemoteProviders::default()
        };
        let secrets = SecretResolver::new(vault(&store), Arc::clone(&store));
        let remotes = remotes.with_secrets(secrets, node.registry.clone());
        let provider = json!({"url": "http://a.example/", "headers": {"X-Key": {"secret": "s"}}});
        let body = json!({"type": "http", "provider": provider}).to_string();
        let function = Function::parse("default", Some("f"), body.as_bytes()).unwrap();
        let invocation = Invocation {
            id: InvocationId::random(),
            space: function.space.clone(),
            function_id: function.function_id.clone(),
            payload: bytes::Bytes::new(),
            content_type: String::new(),
            call: None,
            deadline: Deadline::at(tokio::time::Instant::now().into_std()),
            hop: Hop::Direct,
            trace: protocol::invocation::TraceContext::default(),
        };
        let remote = remotes.of(&function.provider).unwrap();
        let missing = remote.invoke(&function, &invocation).await.unwrap_err();
        assert!(
            missing.to_string().contains("hearth secret set"),
            "{missing}"
        );
        let name: SecretName = "s".parse().unwrap();
        for value in ["1", "2"] {
            let plain = vault::Plaintext::from(value.as_bytes().to_vec());
            node.catalog
                .set_secret(&function.space, &name, &plain)
                .await
                .unwrap();
            let reply = remote.invoke(&function, &invocation).await.unwrap();
            assert_eq!(reply.body.expect_whole(), value);
        }
    }
}
