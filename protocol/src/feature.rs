//! Feature gates for mixed-version clusters. Nodes gossip the features that they support, and a record may start using
//! one only when all nodes do. See docs/adr/0056.

/// Something in a record that a node of an earlier version would ignore or misread.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Feature {
    /// A function limits its containers' disk usage.
    DiskLimit,
    /// The cluster stores container images as blobs.
    StoredImages,
    /// A function sets a custom hop limit for event loops.
    LoopLimit,
    /// An access key carries its secret, since it was imported from a cluster with another data key.
    ImportedAccessKey,
    /// A function or subscription lists additional statuses to retry.
    RetryOn,
    /// A node confirms a forwarded job with the sender before starting it.
    JobStart,
    /// A record has an event type with `:` or `/`.
    EventTypeSeparators,
    /// A webhook has custom headers.
    WebhookHeaders,
    /// A schedule skips slots while its previous run is in progress.
    ScheduleOverlap,
    /// A zip archive contains a symbolic link that points outside it.
    OutsideLinks,
    /// A function names the user of its containers.
    SandboxUser,
    /// A function has its own limit of processes and threads.
    ThreadLimit,
    /// An alias stands for `$LATEST`.
    LatestAlias,
    /// A function notifies an SQS queue or an SNS topic.
    ArnDestinations,
    /// A version or an alias has attempts and destinations of its own.
    QualifiedDelivery,
    /// A function runs only on nodes with certain labels.
    Placement,
    /// The store marks a node as drained.
    NodeDrain,
    /// The cluster takes backups on a schedule.
    ScheduledBackups,
    /// The backup schedule keeps daily or weekly backups.
    BackupRetention,
    /// Backups are encrypted under the recovery key.
    EncryptedBackups,
    /// A volume's backups are read from a location other than the scheduled destination.
    RestoreSource,
    /// A subscription, a schedule or a destination calls an alias.
    AliasTargets,
    /// A host name is routed to a function.
    Domains,
    /// The store has certificates for domains.
    Certificates,
    /// Records belong to an application, which changes by releases.
    Applications,
    /// A space has read-only members.
    Viewers,
    /// A node accepts streamed requests and WebSockets from its peers.
    StreamedRequests,
    /// A function is durable.
    Workflows,
    /// The data key was rotated, and its record includes the previous keys.
    KeyRotation,
    /// A function sets its own start timeout.
    StartTimeout,
    /// A function sets its own stop timeout.
    StopTimeout,
    /// An application lists the versions of its releases, and workflows name their release.
    ReleaseVersions,
    /// A managed etcd accepts the transactions of large releases.
    LargeReleases,
    /// A function has a health check.
    Health,
    /// A function uses sticky sessions.
    Affinity,
    /// A function is a worker.
    Workers,
    /// A node starts an instance for one command, or to check new secrets, when a peer asks.
    OneOffInstances,
    /// A finished workflow is reduced to a summary, and failed ones are indexed.
    WorkflowSummaries,
    /// A failed workflow is resumed, or a workflow moves to another version.
    WorkflowResume,
    /// A function's destinations are notified when its workflow finishes.
    WorkflowDestinations,
    /// Executions are indexed by time, and delayed ones wait in the store.
    ExecutionTimers,
    /// A function's background work is paused.
    Pause,
    /// A function sets its own retry backoff.
    Backoff,
    /// The work of a group runs in order.
    Groups,
    /// Routes, CI jobs or people use the tokens of an identity provider.
    Oidc,
    /// A function says whether its containers have a user namespace.
    UserNamespace,
    /// A function keeps data in a volume.
    Volumes,
    /// Nodes relay connections to `NAME.internal`, and a function names the workers that it needs.
    PrivateNames,
    /// The cluster posts its findings to alert targets.
    Alerts,
    /// An alert target has a filter, or the format of Discord, Google Chat, Teams or ntfy.
    AlertOptions,
    /// The store has silences, which mute alerts.
    AlertSilences,
    /// A function has more than four volumes, or one below another.
    ComplexVolumes,
    /// A variable or an argument contains a secret.
    SecretTemplates,
    /// A command checks a function's health.
    HealthCommand,
    /// A node runs a command inside a running instance when a peer asks.
    Exec,
    /// A function sets the size of `/dev/shm`.
    ShmSize,
    /// The program of an image runs as PID 1.
    OwnInit,
    /// A function lists its private ports.
    Ports,
    /// A function's containers resolve private names without `.internal`.
    ShortNames,
    /// Several functions mount one volume.
    SharedVolumes,
    /// The standard output of a `stdio` function also goes to its logs.
    LogOutput,
    /// A JWT requirement has claims, origins, a key URL or another source of the token.
    JwtOptions,
    /// A domain redirects, compresses, has public paths or asks for a password.
    DomainOptions,
    /// A trust rule limits the triggers or the workflow of CI jobs.
    TrustTriggers,
    /// A node counts the work in groups, holds groups during a cancellation, and ends a job's backoff on request.
    GroupBacklog,
    /// A node starts the instances of a change before the change is stored.
    Standby,
    /// A release checks a version by starting an instance without calling it.
    StartCheck,
    /// A domain says whether it buffers, and what its function's timeout covers.
    DomainBuffer,
    /// A function says when its failures become a finding.
    Alerting,
    /// All ports of a function are private ports.
    AllPorts,
    /// A function has further private names.
    Aliases,
    /// A container gets no `$PORT`.
    PortVariable,
    /// A secret file has a path of its own, or is made from a template.
    SecretPaths,
    /// A new volume starts with uploaded files.
    VolumeSeeds,
    /// A release command has templates, or is passed to the image's entry point.
    ReleaseArguments,
    /// A change that names many secrets moves one guard for all secrets of the space.
    MergedSecretGuards,
}

impl Feature {
    /// The features of this version.
    pub const ALL: [Self; 76] = [
        Self::DiskLimit,
        Self::StoredImages,
        Self::LoopLimit,
        Self::ImportedAccessKey,
        Self::RetryOn,
        Self::JobStart,
        Self::EventTypeSeparators,
        Self::WebhookHeaders,
        Self::ScheduleOverlap,
        Self::OutsideLinks,
        Self::SandboxUser,
        Self::ThreadLimit,
        Self::LatestAlias,
        Self::ArnDestinations,
        Self::QualifiedDelivery,
        Self::Placement,
        Self::NodeDrain,
        Self::ScheduledBackups,
        Self::BackupRetention,
        Self::EncryptedBackups,
        Self::RestoreSource,
        Self::AliasTargets,
        Self::Domains,
        Self::Certificates,
        Self::Applications,
        Self::Viewers,
        Self::StreamedRequests,
        Self::Workflows,
        Self::KeyRotation,
        Self::StartTimeout,
        Self::StopTimeout,
        Self::ReleaseVersions,
        Self::LargeReleases,
        Self::Health,
        Self::Affinity,
        Self::Workers,
        Self::OneOffInstances,
        Self::WorkflowSummaries,
        Self::WorkflowResume,
        Self::WorkflowDestinations,
        Self::ExecutionTimers,
        Self::Pause,
        Self::Backoff,
        Self::Groups,
        Self::Oidc,
        Self::UserNamespace,
        Self::Volumes,
        Self::PrivateNames,
        Self::Alerts,
        Self::AlertOptions,
        Self::AlertSilences,
        Self::ComplexVolumes,
        Self::SecretTemplates,
        Self::HealthCommand,
        Self::Exec,
        Self::ShmSize,
        Self::OwnInit,
        Self::Ports,
        Self::ShortNames,
        Self::SharedVolumes,
        Self::LogOutput,
        Self::JwtOptions,
        Self::DomainOptions,
        Self::TrustTriggers,
        Self::GroupBacklog,
        Self::Standby,
        Self::StartCheck,
        Self::DomainBuffer,
        Self::Alerting,
        Self::AllPorts,
        Self::Aliases,
        Self::PortVariable,
        Self::SecretPaths,
        Self::VolumeSeeds,
        Self::ReleaseArguments,
        Self::MergedSecretGuards,
    ];

    /// The name used in gossip and messages. A released name must never change.
    pub const fn name(self) -> &'static str {
        match self {
            Self::DiskLimit => "limits.diskMb",
            Self::StoredImages => "images.stored",
            Self::LoopLimit => "delivery.hopsMax",
            Self::ImportedAccessKey => "keys.sealedSecret",
            Self::RetryOn => "delivery.retryOn",
            Self::JobStart => "jobs.start",
            Self::EventTypeSeparators => "eventType.separators",
            Self::WebhookHeaders => "provider.headers",
            Self::ScheduleOverlap => "schedule.overlap",
            Self::OutsideLinks => "package.outsideLinks",
            Self::SandboxUser => "sandbox.user",
            Self::ThreadLimit => "limits.threads",
            Self::LatestAlias => "alias.latest",
            Self::ArnDestinations => "delivery.arn",
            Self::QualifiedDelivery => "delivery.qualifier",
            Self::Placement => "placement",
            Self::NodeDrain => "node.drain",
            Self::ScheduledBackups => "backups.schedule",
            Self::BackupRetention => "backups.retention",
            Self::EncryptedBackups => "backups.encrypted",
            Self::RestoreSource => "backups.from",
            Self::AliasTargets => "targets.alias",
            Self::Domains => "domains",
            Self::Certificates => "certificates",
            Self::Applications => "applications",
            Self::Viewers => "spaces.viewers",
            Self::StreamedRequests => "requests.streamed",
            Self::Workflows => "durable",
            Self::KeyRotation => "keys.rotation",
            Self::StartTimeout => "limits.startTimeoutSeconds",
            Self::StopTimeout => "limits.stopTimeoutSeconds",
            Self::ReleaseVersions => "applications.releases",
            Self::LargeReleases => "applications.large",
            Self::Health => "health",
            Self::Affinity => "affinity",
            Self::Workers => "worker",
            Self::OneOffInstances => "instances.oneOff",
            Self::WorkflowSummaries => "workflows.summaries",
            Self::WorkflowResume => "workflows.resume",
            Self::WorkflowDestinations => "workflows.destinations",
            Self::ExecutionTimers => "executions.timers",
            Self::Pause => "paused",
            Self::Backoff => "delivery.backoff",
            Self::Oidc => "oidc",
            Self::Groups => "delivery.concurrentPerGroup",
            Self::UserNamespace => "sandbox.userNamespace",
            Self::Volumes => "volumes",
            Self::PrivateNames => "needs",
            Self::Alerts => "alerts",
            Self::AlertOptions => "alerts.options",
            Self::AlertSilences => "alerts.silences",
            Self::ComplexVolumes => "volumes.complex",
            Self::SecretTemplates => "provider.templates",
            Self::HealthCommand => "healthCommand",
            Self::Exec => "instances.exec",
            Self::ShmSize => "limits.shmMb",
            Self::OwnInit => "sandbox.init",
            Self::Ports => "provider.ports",
            Self::ShortNames => "sandbox.shortNames",
            Self::SharedVolumes => "volumes.shared",
            Self::LogOutput => "logOutput",
            Self::JwtOptions => "jwt.options",
            Self::DomainOptions => "domains.options",
            Self::TrustTriggers => "trust.triggers",
            Self::GroupBacklog => "groups.backlog",
            Self::Standby => "instances.standby",
            Self::StartCheck => "applications.startCheck",
            Self::DomainBuffer => "domains.buffer",
            Self::Alerting => "alerting",
            Self::AllPorts => "provider.allPorts",
            Self::Aliases => "provider.aliases",
            Self::PortVariable => "provider.portVariable",
            Self::SecretPaths => "secrets.paths",
            Self::VolumeSeeds => "volumes.seed",
            Self::ReleaseArguments => "applications.releaseArguments",
            Self::MergedSecretGuards => "secrets.mergedGuards",
        }
    }

    /// The names that a node of this version gossips.
    pub fn supported() -> Vec<String> {
        Self::ALL.map(|feature| feature.name().to_owned()).into()
    }
}
