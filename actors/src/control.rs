//! The services of a node that the HTTP edge uses.

use std::sync::Arc;

use catalog::{Backup, Catalog, Quotas, Reader, Registry};

use crate::availability::Availability;
use crate::calls::CallMeters;
use crate::invoker::Invoker;
use crate::output::ClusterOutput;
use crate::private_names::Tunnels;
use crate::queries::PeerQueries;
use crate::replacement::Replacements;
use crate::scaling_report::ScalingReports;
use crate::view::NodeView;
use crate::volumes::LocalVolumes;

/// The services of a node that the HTTP edge uses; cheap to clone.
#[derive(Debug, Clone)]
pub struct Control {
    pub node_name: Arc<str>,
    /// Runs functions.
    pub invoker: Invoker,
    /// The functions this node knows.
    pub registry: Reader<Registry>,
    /// Reads and changes the cluster's records.
    pub catalog: Catalog,
    /// Exports and imports the whole configuration.
    pub backup: Backup,
    /// Reads the output of functions on every node.
    pub output: ClusterOutput,
    /// Reports how functions are scaled on every node.
    pub scaling: ScalingReports,
    /// Starts the instances of planned changes.
    pub replacements: Replacements,
    /// Reports the functions that lack instances or keep crashing.
    pub availability: Availability,
    /// Rate and concurrency limits; `None` for no limits.
    pub quotas: Option<Quotas>,
    /// Counts the calls of each function.
    pub calls: Arc<CallMeters>,
    /// Connects the monitors of the nodes.
    pub queries: PeerQueries,
    pub volumes: LocalVolumes,
    /// Connects users to private ports.
    pub tunnels: Tunnels,
    /// Status and diagnostics.
    pub view: NodeView,
}
