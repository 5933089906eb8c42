//! The settings of one node, read at startup. Each section has its own struct and file.
//!
//! Later sources override earlier ones: defaults, the TOML file, `HEARTH_SECTION__KEY`, flags. Unknown keys are
//! rejected.

mod agreed;
mod auth;
mod aws;
mod builds;
mod cloud;
mod cluster;
mod containers;
mod destinations;
mod docker;
mod domains;
mod duration_text;
mod error;
mod event_sources;
mod executions;
mod executor;
mod field;
mod firewall;
mod http;
mod jetstream;
mod lambda;
mod limits;
mod listen;
mod load;
mod logs;
mod machine;
mod network;
mod node;
mod oidc;
mod outbound;
mod packages;
mod plugins;
mod process;
mod project;
mod queue;
mod quotas;
mod schedules;
mod secret;
mod secrets;
mod store;
mod table;
mod telemetry;
mod tls;
mod versions;
mod workflows;

pub use auth::{AuthMode, AuthSettings, SignUp};
pub use aws::AwsSettings;
pub use builds::BuildsSettings;
pub use cloud::CloudSettings;
pub use cluster::{ClusterSettings, SECRETS_MAX};
pub use containers::{ContainerRuntime, ContainersSettings};
pub use destinations::DestinationsSettings;
pub use docker::{DockerSettings, RegistrySettings};
pub use domains::DomainsSettings;
pub use error::{Error, Origin};
pub use event_sources::EventSourcesSettings;
pub use executions::ExecutionsSettings;
pub use executor::ExecutorSettings;
pub use firewall::FirewallException;
pub use http::HttpSettings;
pub use jetstream::JetStreamSettings;
pub use lambda::LambdaSettings;
pub use limits::LimitsSettings;
pub use listen::ListenSettings;
pub use load::Flags;
pub use logs::{LogFormat, LogsSettings};
pub use machine::MachineSettings;
pub use network::{InvalidNetwork, Network};
pub use node::NodeSettings;
pub use oidc::OidcSettings;
pub use outbound::OutboundSettings;
pub use packages::PackagesSettings;
pub use plugins::{OnFailure, PluginOptions, PluginSettings, PluginsSettings};
pub use process::ProcessSettings;
pub use queue::{QueueBackend, QueueSettings};
pub use quotas::QuotasSettings;
pub use schedules::SchedulesSettings;
pub use secret::Secret;
pub use secrets::SecretsSettings;
pub use store::{EtcdSettings, StoreSettings};
pub use table::table;
pub use telemetry::TelemetrySettings;
pub use tls::{CertificateFiles, CertificateSettings, TlsSettings};
pub use versions::VersionsSettings;
pub use workflows::WorkflowsSettings;

use field::section;

section! {
    /// All settings of one node.
    pub struct Settings {
        /// Identity, data directory, start and shutdown of the node.
        pub node: NodeSettings = NodeSettings::default(),
        /// Listen addresses. Port 0 selects any free port.
        pub listen: ListenSettings = ListenSettings::default(),
        /// TLS certificates of the client listeners. A listener without a certificate uses plain HTTP.
        pub tls: TlsSettings = TlsSettings::default(),
        /// Authentication, accounts, sessions and API keys.
        pub auth: AuthSettings = AuthSettings::default(),
        /// Single sign-on through an OpenID Connect identity provider.
        pub oidc: OidcSettings = OidcSettings::default(),
        /// The config store: etcd if it has endpoints, otherwise the embedded store of this node.
        pub store: StoreSettings = StoreSettings::default(),
        /// Cluster membership, gossip and connections to peers.
        pub cluster: ClusterSettings = ClusterSettings::default(),
        /// Managed etcd, certificates and joining, in a cluster created with `hearth cluster init`.
        pub machine: MachineSettings = MachineSettings::default(),
        /// Limits on requests and connections of clients.
        pub limits: LimitsSettings = LimitsSettings::default(),
        /// Default limits of users and spaces, and how nodes share limits. A limit of 0 means no limit.
        pub quotas: QuotasSettings = QuotasSettings::default(),
        /// Capacity, startup and autoscaling of function instances.
        pub executor: ExecutorSettings = ExecutorSettings::default(),
        /// The runtime of functions of type `container`.
        pub containers: ContainersSettings = ContainersSettings::default(),
        /// The container engine. The settings of the firewall, the process limit, images and registries also apply to the native runtime.
        pub docker: DockerSettings = DockerSettings::default(),
        /// Functions of type `process`.
        pub process: ProcessSettings = ProcessSettings::default(),
        /// Functions with the `lambda` contract, and the AWS Lambda API for clients.
        pub lambda: LambdaSettings = LambdaSettings::default(),
        /// Functions and layers that are deployed as zip archives.
        pub packages: PackagesSettings = PackagesSettings::default(),
        /// Limits and cache of the steps in `image.steps`.
        pub builds: BuildsSettings = BuildsSettings::default(),
        /// Functions of type `http`.
        pub http: HttpSettings = HttpSettings::default(),
        /// Functions of the AWS types, and of types `gcloudfunction`, `azurefunction` and `openwhisk`. The connection and ejection settings of `[http]` also apply to them.
        pub cloud: CloudSettings = CloudSettings::default(),
        /// The node's access to AWS: for event source mappings, code in S3, and functions of the AWS types whose records have no credentials.
        pub aws: AwsSettings = AwsSettings::default(),
        /// The queue of events and asynchronous invocations.
        pub queue: QueueSettings = QueueSettings::default(),
        /// Executions, which are asynchronous invocations, in the config store.
        pub executions: ExecutionsSettings = ExecutionsSettings::default(),
        /// Workflows, which are the executions of durable functions.
        pub workflows: WorkflowsSettings = WorkflowsSettings::default(),
        /// Notifications to callbacks, `onSuccess` and `onFailure` when an execution or delivery finishes.
        pub destinations: DestinationsSettings = DestinationsSettings::default(),
        /// Restrictions on URLs from users: webhooks and their redirects, callbacks, destinations.
        pub outbound: OutboundSettings = OutboundSettings::default(),
        /// Polling of SQS queues for event source mappings.
        pub event_sources: EventSourcesSettings = EventSourcesSettings::default(),
        /// Schedules.
        pub schedules: SchedulesSettings = SchedulesSettings::default(),
        /// Secrets of functions.
        pub secrets: SecretsSettings = SecretsSettings::default(),
        /// Limits on versions and aliases of functions.
        pub versions: VersionsSettings = VersionsSettings::default(),
        /// Limits on domains.
        pub domains: DomainsSettings = DomainsSettings::default(),
        /// Plugins, which are WebAssembly modules that observe, change or reject events.
        pub plugins: PluginsSettings = PluginsSettings::default(),
        /// Logs of the node and output of functions.
        pub logs: LogsSettings = LogsSettings::default(),
        /// Export of traces.
        pub telemetry: TelemetrySettings = TelemetrySettings::default(),
    }
}
