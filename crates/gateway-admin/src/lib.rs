//! The config API and the users' API. Their handlers get only requests that the crate `gateway` has admitted.

pub mod config_api;
pub mod deletion;
mod http_check;
mod ignored_input;
pub mod join_tokens;
pub mod releases;
pub mod users_api;
