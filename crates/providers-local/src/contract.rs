//! The contracts `http`, `stdio` and `lambda`: how an instance gets invocations and answers them.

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
