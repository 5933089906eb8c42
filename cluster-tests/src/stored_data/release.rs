//! The releases that have fixtures.

/// A release, named after the kind of data that it introduced. The oldest comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Release {
    /// Records, accounts, executions, queued events and dead letters.
    First,
    /// Zip packages and images.
    Packages,
    /// Applications, logs, workflows and backups of etcd.
    Applications,
    /// Volumes, groups, OIDC and backups of a single node.
    Volumes,
    /// Shared volumes, secret templates and alert targets.
    SharedVolumes,
    /// Passwords and redirects of domains, an export, and records that an upgrade from earlier releases left as they were.
    DomainOptions,
}

/// The commit of each release, which is also the name of its directory.
const COMMITS: [(Release, &str); 6] = [
    (Release::First, "1abd78f"),
    (Release::Packages, "497197d"),
    (Release::Applications, "8e052234"),
    (Release::Volumes, "ba30825d"),
    (Release::SharedVolumes, "10c6c90d"),
    (Release::DomainOptions, "459bf442"),
];

impl Release {
    /// All releases, the oldest first.
    pub fn all() -> impl Iterator<Item = Self> {
        COMMITS.into_iter().map(|(release, _)| release)
    }

    /// Finds the release with this abbreviated commit.
    pub fn from_commit(commit: &str) -> Option<Self> {
        let found = COMMITS.into_iter().find(|(_, known)| *known == commit);
        found.map(|(release, _)| release)
    }

    pub(super) fn commit(self) -> &'static str {
        let found = COMMITS.into_iter().find(|(release, _)| *release == self);
        found.expect("every release has a commit").1
    }
}
