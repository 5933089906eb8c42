//! Reports open sign-up and privileged records, which may grant more access than an admin expects.

use std::sync::Arc;

use accounts::Accounts;
use axum::extract::State;
use catalog::access::Finding;
use gateway_core::{Error, GatewayState};
use protocol::{Function, FunctionId, Space, Version};
use serde::Serialize;
use utoipa::ToSchema;

use super::JsonLine;

/// What needs the attention of an admin.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct Attention {
    /// The nodes on which anyone can sign up from another machine.
    open_sign_up: Vec<String>,
    /// The nodes that are down or did not respond, so that sign-up may be open on them too.
    unchecked_nodes: Vec<String>,
    /// Stored records that a member could not store today. They keep working.
    records: Vec<AttentionRecord>,
    /// The number of images whose lookup failed or timed out. A later request retries them.
    unchecked_images: usize,
}

/// A stored record that needs attention.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct AttentionRecord {
    /// What is wrong.
    reason: AttentionReason,
    /// The capability, the image reference or the event type.
    value: String,
    /// The space of the record.
    space: Space,
    /// The function, or the subscription's function.
    function_id: FunctionId,
    /// The published version, if the record is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<Version>,
    /// The subscription, if the record is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    subscription_id: Option<String>,
}

/// `capability`: a function in a space with members has a capability that only admins grant. `image`: the space of a function may
/// not use its image. `system_events`: a subscription in a space with members gets the events of all spaces.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum AttentionReason {
    Capability,
    Image,
    SystemEvents,
}

impl From<Finding> for AttentionRecord {
    fn from(finding: Finding) -> Self {
        let of_function = |reason, function: &Function, value| Self {
            reason,
            value,
            space: function.space.clone(),
            function_id: function.function_id.clone(),
            version: function.version,
            subscription_id: None,
        };
        match finding {
            Finding::Capability(function, name) => {
                of_function(AttentionReason::Capability, &function, name)
            }
            Finding::Image(function, image) => {
                of_function(AttentionReason::Image, &function, image)
            }
            Finding::SystemEvents(subscription) => Self {
                reason: AttentionReason::SystemEvents,
                value: subscription.event.as_str().to_owned(),
                space: subscription.space.clone(),
                function_id: subscription.function_id.clone(),
                version: None,
                subscription_id: Some(subscription.subscription_id.to_string()),
            },
        }
    }
}

/// List nodes with open sign-up, and stored records that a member could not store today.
#[utoipa::path(
    get,
    path = "/v1/cluster/attention",
    operation_id = "list_attention",
    tag = "config",
    responses((status = 200, description = "What needs attention", body = Attention)),
)]
pub(super) async fn list(
    State(shared): State<Arc<GatewayState>>,
) -> Result<JsonLine<Attention>, Error> {
    let accounts = shared.accounts();
    let member_spaces = accounts.map(Accounts::member_spaces).unwrap_or_default();
    let (audit, sign_up) = tokio::join!(
        shared.catalog().audit(&member_spaces),
        shared.node.sign_up_exposure(),
    );
    let audit = audit?;
    Ok(JsonLine(Attention {
        open_sign_up: sign_up.open,
        unchecked_nodes: sign_up.unchecked,
        records: audit.findings.into_iter().map(Into::into).collect(),
        unchecked_images: audit.unchecked_images,
    }))
}
