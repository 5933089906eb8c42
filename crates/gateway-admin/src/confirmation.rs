//! The query parameter with which a client allows a change that destroys or exposes something.

use serde::Deserialize;
use utoipa::IntoParams;

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct Confirmation {
    /// Makes the change even if it would be rejected with the reason `confirmation_required`.
    #[serde(default)]
    pub(crate) confirm: bool,
}
