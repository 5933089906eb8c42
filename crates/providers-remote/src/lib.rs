//! The providers that call functions elsewhere: webhooks, and the functions, streams and queues of other clouds.

#![cfg_attr(
    not(all(
        feature = "aws",
        feature = "azure",
        feature = "gcloud",
        feature = "openwhisk"
    )),
    allow(dead_code, reason = "each cloud uses a part of the shared code")
)]

#[cfg(feature = "aws")]
pub mod aws;
#[cfg(feature = "azure")]
pub mod azure;
mod cloud;
#[cfg(feature = "gcloud")]
pub mod gcloud;
pub mod http;
#[cfg(feature = "openwhisk")]
pub mod openwhisk;

use providers::{AnswerLimits, Error, Remote};
