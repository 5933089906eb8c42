//! Creates the clients for remote functions: webhooks, and cloud functions, streams and queues.

use std::sync::Arc;

use actors::RemoteProviders;
use providers::{AnswerLimits, Remote};
use providers_remote::http::Webhook;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::{Backends, cluster_error};
use crate::node::StartError;

impl Backends<'_> {
    pub(super) fn remotes(
        &self,
        limits: AnswerLimits,
        tracker: &TaskTracker,
        stop: &CancellationToken,
    ) -> Result<RemoteProviders, StartError> {
        let settings = self.settings;
        let policy = || self.outbound.clone();
        let webhook = Webhook::new(&settings.http, limits, policy()).map_err(cluster_error)?;
        let remotes = RemoteProviders {
            http: remote(webhook.with_idle_sweeper(tracker, stop.clone())),
            ..RemoteProviders::default()
        };
        #[cfg(feature = "aws")]
        let remotes = {
            let built = providers_remote::aws::Aws::new(
                (&settings.http, &settings.cloud),
                &self.aws,
                limits,
                policy(),
            );
            RemoteProviders {
                aws: remote(built.map_err(cluster_error)?),
                ..remotes
            }
        };
        #[cfg(feature = "gcloud")]
        let remotes = {
            let built = providers_remote::gcloud::new_webhook(
                (&settings.http, &settings.cloud),
                limits,
                policy(),
            );
            RemoteProviders {
                gcloud: remote(built.map_err(cluster_error)?),
                ..remotes
            }
        };
        #[cfg(feature = "azure")]
        let remotes = {
            let built = providers_remote::azure::new_webhook(
                (&settings.http, &settings.cloud),
                limits,
                policy(),
            );
            RemoteProviders {
                azure: remote(built.map_err(cluster_error)?),
                ..remotes
            }
        };
        #[cfg(feature = "openwhisk")]
        let remotes = {
            let built = providers_remote::openwhisk::OpenWhisk::new(
                (&settings.http, &settings.cloud),
                limits,
                policy(),
            );
            RemoteProviders {
                openwhisk: remote(built.map_err(cluster_error)?),
                ..remotes
            }
        };
        Ok(remotes)
    }
}

fn remote(remote: impl Remote) -> Option<Arc<dyn Remote>> {
    Some(Arc::new(remote))
}
