//! The `http`, `stdio` and `lambda` contracts, which define how an instance receives invocations and responds.

pub(crate) mod exit;
pub(crate) mod http;
pub(crate) mod lambda;
pub(crate) mod ready;
pub(crate) mod session;
pub(crate) mod stdio;
mod stop_notice;
pub(crate) mod worker;

pub(crate) use exit::InstanceExit;
pub(crate) use http::HttpInstance;
use providers::headers;
