//! Classifies errors of the etcd client for retry decisions.

use std::error::Error as _;

use tonic::{Code, Status};

/// Why an attempt failed.
#[derive(Debug)]
pub struct Fault {
    /// The classification that decides whether to retry.
    pub kind: FaultKind,
    /// What went wrong.
    pub why: String,
}

/// Whether a failed attempt may have written anything, and whether a retry can help.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultKind {
    /// The connection failed, so nothing was written.
    Unconnected,
    /// Nothing was written; another member may succeed.
    NotDone,
    /// Nothing was written; a new token may help.
    Token,
    /// A write may have happened.
    Unknown,
    /// Nothing was written: etcd does not accept the user or its password, or denies it access.
    Denied,
    /// Nothing was written: etcd is out of space, and only accepts deletions.
    OutOfSpace,
    /// Nothing was written: the request is larger than etcd accepts.
    TooLarge,
    /// Nothing was written, and every member would return the same error.
    Final,
}

impl FaultKind {
    /// Whether every member would return the same error.
    pub fn is_final(self) -> bool {
        matches!(
            self,
            Self::Denied | Self::OutOfSpace | Self::TooLarge | Self::Final
        )
    }
}

impl Fault {
    /// Classifies an error of the etcd client.
    pub fn of(error: &etcd_client::Error) -> Self {
        let etcd_client::Error::GRpcStatus(status) = error else {
            return Self {
                kind: FaultKind::Unknown,
                why: error.to_string(),
            };
        };
        let mut why = status.message().to_owned();
        let mut connected = true;
        let mut cause = status.source();
        while let Some(error) = cause {
            connected &= !error.is::<tonic::ConnectError>();
            cause = error.source();
            if cause.is_none() && !why.contains(&error.to_string()) {
                why = format!("{why}: {error}");
            }
        }
        // The request was never sent, because no connection was ready.
        let kind = if !connected || status.message().starts_with("Service was not ready") {
            FaultKind::Unconnected
        } else {
            kind(status)
        };
        if let Some(advice) = advice(status.message()) {
            why = format!("{why} ({advice})");
        }
        Self { kind, why }
    }
}

fn kind(status: &Status) -> FaultKind {
    let says = |text| status.message().contains(text);
    match status.code() {
        Code::Unauthenticated => FaultKind::Token,
        Code::InvalidArgument if says("auth store is old") || says("user name is empty") => {
            FaultKind::Token
        }
        Code::PermissionDenied => FaultKind::Denied,
        Code::InvalidArgument if says("authentication failed") => FaultKind::Denied,
        Code::Unavailable if status.message() == "etcdserver: no leader" => FaultKind::NotDone,
        // etcd has not yet applied the requests that it accepted earlier.
        Code::ResourceExhausted if says("too many requests") => FaultKind::NotDone,
        Code::ResourceExhausted if says("space exceeded") => FaultKind::OutOfSpace,
        // The first message comes from the transport, whose limit is slightly higher than etcd's.
        Code::ResourceExhausted if says("message larger than max") => FaultKind::TooLarge,
        Code::InvalidArgument if says("request is too large") => FaultKind::TooLarge,
        Code::InvalidArgument
        | Code::FailedPrecondition
        | Code::ResourceExhausted
        | Code::OutOfRange
        | Code::NotFound
        | Code::Unimplemented => FaultKind::Final,
        _ => FaultKind::Unknown,
    }
}

/// Returns a hint for operators if the error is a known one.
fn advice(message: &str) -> Option<&'static str> {
    let known = [
        (
            "authentication failed",
            "set store.etcd.user and store.etcd.password to a user that etcd knows",
        ),
        (
            "user name is empty",
            "etcd asks for a user: set store.etcd.user and store.etcd.password",
        ),
        (
            "permission denied",
            "the user of store.etcd.user must be allowed to read and write all keys below store.etcd.prefix and cluster.id",
        ),
        (
            "space exceeded",
            "etcd is out of space: see docs/operate/troubleshooting.md",
        ),
    ];
    let entry = known.iter().find(|(text, _)| message.contains(text));
    entry.map(|(_, advice)| *advice)
}

/// Whether this client rejected a response because it exceeds the size limit.
pub(super) fn is_answer_too_large(error: &etcd_client::Error) -> bool {
    let etcd_client::Error::GRpcStatus(status) = error else {
        return false;
    };
    status.code() == Code::OutOfRange && status.message().contains("message length too large")
}

/// Whether the revision of a read does not exist: it was compacted, or belongs to another history.
pub(crate) fn is_revision_gone(error: &etcd_client::Error) -> bool {
    let etcd_client::Error::GRpcStatus(status) = error else {
        return false;
    };
    let says = |text| status.message().contains(text);
    status.code() == Code::OutOfRange && (says("compacted") || says("future revision"))
}

/// Whether etcd rejected a write that would have kept the value of a missing key.
pub(crate) fn is_key_missing(error: &etcd_client::Error) -> bool {
    let etcd_client::Error::GRpcStatus(status) = error else {
        return false;
    };
    status.code() == Code::InvalidArgument && status.message().contains("key not found")
}

/// Whether authentication is off in etcd.
pub(super) fn is_authentication_off(error: &etcd_client::Error) -> bool {
    let etcd_client::Error::GRpcStatus(status) = error else {
        return false;
    };
    status.message().contains("authentication is not enabled")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_etcd_are_told_apart() {
        let check = |code: Code, message: &str, kind: FaultKind| {
            let fault = Fault::of(&Status::new(code, message).into());
            assert_eq!(fault.kind, kind, "{message}");
            assert!(fault.why.starts_with(message), "{}", fault.why);
        };
        // As in etcd's api/v3rpc/rpctypes/error.go.
        check(
            Code::InvalidArgument,
            "etcdserver: request is too large",
            FaultKind::TooLarge,
        );
        check(
            Code::ResourceExhausted,
            "grpc: received message larger than max (2 vs. 1)",
            FaultKind::TooLarge,
        );
        check(
            Code::ResourceExhausted,
            "etcdserver: mvcc: database space exceeded",
            FaultKind::OutOfSpace,
        );
        check(
            Code::ResourceExhausted,
            "etcdserver: too many requests",
            FaultKind::NotDone,
        );
        check(
            Code::Unavailable,
            "etcdserver: no leader",
            FaultKind::NotDone,
        );
        check(
            Code::Unavailable,
            "etcdserver: leader changed",
            FaultKind::Unknown,
        );
        check(
            Code::Unavailable,
            "etcdserver: request timed out",
            FaultKind::Unknown,
        );
        check(
            Code::Unauthenticated,
            "etcdserver: invalid auth token",
            FaultKind::Token,
        );
        check(
            Code::InvalidArgument,
            "etcdserver: user name is empty",
            FaultKind::Token,
        );
        check(
            Code::PermissionDenied,
            "etcdserver: permission denied",
            FaultKind::Denied,
        );
        check(
            Code::InvalidArgument,
            "etcdserver: authentication failed, invalid user ID or password",
            FaultKind::Denied,
        );
        check(
            Code::InvalidArgument,
            "etcdserver: duplicate key given in txn request",
            FaultKind::Final,
        );
    }
}
