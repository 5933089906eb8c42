//! Limit subjects, limit kinds, and the error for an exceeded limit.

use std::fmt;
use std::time::Duration;

use protocol::{Component, Effect, ErrorCode, Failure, FunctionId, Reason, Space};

use crate::bucket::Rate;
use crate::rate::RateLimitStatus;

/// The user, function or space that a limit applies to.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Subject {
    /// All calls of one user.
    Caller(String),
    /// All calls of one function.
    Function(Space, FunctionId),
    /// All calls of one space.
    Space(Space),
}

/// What is limited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LimitKind {
    /// Calls per second.
    Rate(Rate),
    /// Concurrent calls.
    Concurrent(u32),
    /// Deliveries that wait or run.
    Queued(u32),
}

/// A call that exceeded a limit. Nothing ran.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LimitExceeded {
    /// The subject of the limit.
    pub subject: Subject,
    /// The kind and size of the limit.
    pub what: LimitKind,
    /// The header values, for a rate limit.
    pub rate_limit_status: Option<RateLimitStatus>,
    /// How long to wait before the next attempt, at least.
    pub retry_after: Duration,
}

impl Subject {
    /// The metric label.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Caller(_) => "caller",
            Self::Function(..) => "function",
            Self::Space(_) => "space",
        }
    }

    /// Parses a subject from the suffix of a record key.
    pub(crate) fn of_key(key: &str) -> Option<Self> {
        let (kind, name) = key.split_once('/')?;
        match kind {
            "caller" => Some(Self::Caller(name.to_owned())),
            "function" => {
                let (space, id) = name.split_once('/')?;
                Some(Self::Function(space.parse().ok()?, id.parse().ok()?))
            }
            "space" => Some(Self::Space(name.parse().ok()?)),
            _ => None,
        }
    }

    /// The suffix of the subject's record keys.
    pub(crate) fn key(&self) -> String {
        match self {
            Self::Caller(id) => format!("caller/{id}"),
            Self::Function(space, id) => format!("function/{space}/{id}"),
            Self::Space(space) => format!("space/{space}"),
        }
    }
}

impl LimitKind {
    /// The metric label.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Rate(_) => "rate",
            Self::Concurrent(_) => "concurrent",
            Self::Queued(_) => "queued",
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Caller(id) => write!(f, "user {id}"),
            Self::Function(space, id) => write!(f, "function {id} in space {space}"),
            Self::Space(space) => write!(f, "space {space}"),
        }
    }
}

impl fmt::Display for LimitExceeded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let subject = &self.subject;
        match self.what {
            LimitKind::Rate(Rate { per_second, burst }) => write!(
                f,
                "{subject} is limited to {per_second} calls a second, with bursts of {burst} (limits.rate)"
            ),
            LimitKind::Concurrent(max) => write!(
                f,
                "{subject} may have {max} calls in flight (limits.concurrent)"
            ),
            LimitKind::Queued(max) => write!(
                f,
                "{subject} may have {max} deliveries queued (limits.queued)"
            ),
        }
    }
}

impl std::error::Error for LimitExceeded {}

impl From<&LimitExceeded> for Failure {
    fn from(exceeded: &LimitExceeded) -> Self {
        let limited = ErrorCode::RateLimited;
        let gateway = Component::Gateway;
        let retry_after = exceeded.retry_after.as_millis();
        let owner = match exceeded.subject {
            Subject::Caller(_) => "user",
            Subject::Function(..) => "function",
            Subject::Space(_) => "space",
        };
        let is_zero = matches!(
            exceeded.what,
            LimitKind::Concurrent(0) | LimitKind::Queued(0)
        );
        Self::new(limited, gateway, Effect::Refused, exceeded.to_string())
            .with_reason(is_zero.then_some(Reason::LimitIsZero))
            .with_field(format!("{owner}.limits.{}", exceeded.what.kind()))
            .retry_after_ms(u64::try_from(retry_after).unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subject_key_parses_back() {
        let space = "team".parse::<Space>().unwrap();
        let id = "f-1".parse().unwrap();
        for subject in [
            Subject::Caller("ada".to_owned()),
            Subject::Function(space.clone(), id),
            Subject::Space(space),
        ] {
            assert_eq!(Subject::of_key(&subject.key()), Some(subject));
        }
        for other in ["", "caller", "function/team", "space/a b", "node/x"] {
            assert_eq!(Subject::of_key(other), None, "{other}");
        }
    }
}
