//! Providers that call remote functions: webhooks (`http.rs`), and the functions, streams and queues of other clouds
//! (such as `aws.rs`). This crate manages no instances.
//!
//! # Invariants
//! - Errors show only the origin of a URL, because the rest may contain credentials.
//! - An invocation is retried here only if another cloud did not accept it, because it may otherwise run twice. The
//!   node's own S3 requests are safe to repeat, and are retried after any transient failure.
//! - AWS credentials are loaded at the first request, after its space is authorised, so a node that does not use AWS
//!   never looks for them. The credential chain reads the `AWS_*` variables itself, so that it behaves like other AWS
//!   programs (ADR 0040).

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
