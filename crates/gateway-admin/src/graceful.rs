//! The query parameter that chooses how a change is applied.

use axum::extract::Query;
use gateway_core::Error;
use http::Uri;
use releases::ChangeMode;
use serde::Deserialize;
use utoipa::IntoParams;

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct GracefulOption {
    /// By default, running instances are replaced before the change takes effect, and nothing changes if the new ones fail to
    /// start. `false` makes the change at once. `true` also cancels the change if the client disconnects, unless it is a release.
    graceful: Option<bool>,
}

/// The mode that a request asks for.
pub(crate) fn mode(uri: &Uri) -> Result<ChangeMode, Error> {
    let option = Query::<GracefulOption>::try_from_uri(uri);
    let option =
        option.map_err(|_| Error::invalid("graceful is not valid, expected true or false"))?;
    Ok(match option.graceful {
        None => ChangeMode::Graceful,
        Some(true) => ChangeMode::Cancellable,
        Some(false) => ChangeMode::Immediate,
    })
}
