//! Clients of functions that run elsewhere: webhooks, and functions, streams and queues of other clouds.

use std::sync::Arc;

use actors::Remotes;
use providers::{AnswerLimits, Remote};
use providers_remote::aws::Aws;
use providers_remote::http::Webhook;
use providers_remote::openwhisk::OpenWhisk;
use providers_remote::{azure, gcloud};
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
    ) -> Result<Remotes, StartError> {
        let settings = self.settings;
        let policy = || self.outbound.clone();
        let webhook = Webhook::new(&settings.http, limits, policy()).map_err(cluster_error)?;
        let cloud_settings = (&settings.http, &settings.cloud);
        let aws = Aws::new(cloud_settings, &self.aws, limits, policy()).map_err(cluster_error)?;
        let gcloud =
            gcloud::new_webhook(cloud_settings, limits, policy()).map_err(cluster_error)?;
        let azure = azure::new_webhook(cloud_settings, limits, policy()).map_err(cluster_error)?;
        let openwhisk = OpenWhisk::new(cloud_settings, limits, policy()).map_err(cluster_error)?;
        Ok(Remotes {
            http: remote(webhook.with_idle_sweeper(tracker, stop.clone())),
            aws: remote(aws),
            gcloud: remote(gcloud),
            azure: remote(azure),
            openwhisk: remote(openwhisk),
        })
    }
}

fn remote(remote: impl Remote) -> Option<Arc<dyn Remote>> {
    Some(Arc::new(remote))
}
