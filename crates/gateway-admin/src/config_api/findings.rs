//! The findings of `hearth doctor`, for the API and for alerts.

use std::sync::Arc;

use axum::extract::State;
use boxed_async::boxed_async;
use gateway_core::{Error, GatewayState, PathParams, Services};
use protocol::Space;
use protocol::api::Findings;

use super::{JsonLine, issuers, trust_rules};

/// Check all nodes and the cluster, and list the problems with their remedies.
#[utoipa::path(
    get,
    path = "/v1/cluster/findings",
    operation_id = "list_findings",
    tag = "config",
    responses((status = 200, description = "The checks that ran, and what they found", body = Findings)),
)]
pub(super) async fn list(
    State(shared): State<Arc<GatewayState>>,
) -> Result<JsonLine<Findings>, Error> {
    collect(&shared).await.map(JsonLine)
}

/// Posts the findings to the cluster's alert targets, until the future is dropped.
#[boxed_async]
pub async fn send_alerts(shared: Arc<GatewayState>) {
    if let Some(Services { alerts, .. }) = &shared.services {
        alerts.run(&ClusterChecks(&shared)).await;
    }
}

struct ClusterChecks<'a>(&'a GatewayState);

#[boxed_async]
impl alerts::Checks for ClusterChecks<'_> {
    async fn run(&self) -> Findings {
        let mut report = collect(self.0).await.unwrap_or_default();
        // These findings name whichever node ran the check, but an alert must keep its identity when the sender changes.
        for finding in &mut report.findings {
            if finding.check == issuers::CHECK {
                finding.node = None;
            }
        }
        report
    }
}

pub(super) async fn collect(shared: &GatewayState) -> Result<Findings, Error> {
    let services = shared.services()?;
    let mut report = services.doctor.findings().await;
    issuers::add_findings(shared, &mut report).await;
    trust_rules::add_findings(shared, &mut report).await;
    services.volumes.add_findings(&mut report).await;
    services.alerts.add_findings(&mut report);
    services.alerts.mark_silenced(&mut report);
    Ok(report)
}

/// List the functions and schedules of a space that are down or keep failing.
#[utoipa::path(
    get,
    path = "/v1/spaces/{space}/findings",
    operation_id = "list_space_findings",
    tag = "config",
    params(("space" = Space, Path, description = "The space")),
    responses((status = 200, description = "The findings of the checks `workloads`, `calls`, `background_work`, `resources` and `schedules`", body = Findings)),
)]
pub(super) async fn list_of_space(
    State(shared): State<Arc<GatewayState>>,
    PathParams(space): PathParams<Space>,
) -> Result<JsonLine<Findings>, Error> {
    let services = shared.services()?;
    let mut report = services.doctor.space_findings(&space).await;
    services.alerts.mark_silenced(&mut report);
    Ok(JsonLine(report))
}
