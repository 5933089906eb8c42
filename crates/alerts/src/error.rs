//! The errors of managing alert targets and silences.

use std::fmt::Debug;

use protocol::{AlertTargetName, Component, Effect, ErrorCode, Failure, SilenceId};

use crate::message::truncate;
use crate::silences::SILENCES_MAX;
use crate::targets::TARGETS_MAX;

/// Why an operation on targets or silences fails.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Holds the reason, which does not quote the URL.
    #[error("url is invalid: {0}; expected a URL such as https://example.com/hook")]
    InvalidUrl(String),
    #[error("alert target {0} already exists: remove it first, or choose another name")]
    NameTaken(AlertTargetName),
    #[error("alert target {0} already has this URL")]
    UrlTaken(AlertTargetName),
    #[error("the cluster has {TARGETS_MAX} alert targets, which is the limit: remove one first")]
    TooManyTargets,
    #[error("alert target {0} does not exist")]
    NotFound(AlertTargetName),
    #[error("{field} is {value}, expected {expected}")]
    InvalidField {
        field: &'static str,
        value: String,
        expected: String,
    },
    #[error("the cluster has {SILENCES_MAX} silences, which is the limit: remove one first")]
    TooManySilences,
    #[error("silence {0} does not exist")]
    SilenceNotFound(SilenceId),
    #[error("this node was started for a restore drill, and sends no alerts")]
    Drill,
    #[error(transparent)]
    Store(#[from] store::Error),
    #[error(transparent)]
    Vault(#[from] vault::Error),
}

impl Error {
    pub(crate) fn invalid(
        field: &'static str,
        value: impl Debug,
        expected: impl Into<String>,
    ) -> Self {
        let mut value = format!("{value:?}");
        truncate(&mut value, 100);
        Self::InvalidField {
            field,
            value,
            expected: expected.into(),
        }
    }

    pub fn code(&self) -> ErrorCode {
        match self {
            Self::InvalidUrl(_) | Self::InvalidField { .. } | Self::Drill => {
                ErrorCode::InvalidRequest
            }
            Self::NameTaken(_)
            | Self::UrlTaken(_)
            | Self::TooManyTargets
            | Self::TooManySilences => ErrorCode::Conflict,
            Self::NotFound(_) | Self::SilenceNotFound(_) => ErrorCode::NotFound,
            Self::Store(error) => error.code(),
            Self::Vault(error) => error.code(),
        }
    }

    /// Whether a change may have been stored.
    pub fn effect(&self) -> Effect {
        match self {
            Self::Store(error) => error.effect(),
            _ => Effect::Refused,
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let component = match error {
            Error::Store(_) | Error::Vault(_) => Component::Store,
            _ => Component::Gateway,
        };
        Self::new(error.code(), component, error.effect(), error.to_string())
    }
}
