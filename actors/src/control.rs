//! The services of a node that the HTTP edge uses.

use std::sync::Arc;

use catalog::{Backup, Catalog, Quotas, Reader, Registry};
use peer_requests::{Handlers, Peers};

use crate::availability::Availability;
use crate::builds::Builds;
use crate::calls::CallMeters;
use crate::invoker::Invoker;
use crate::output::ClusterOutput;
use crate::private_names::Tunnels;
use crate::replacement::Replacements;
use crate::requests::ExposesSignUp;
use crate::restart::Restarts;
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
    /// Runs the steps of image builds.
    pub builds: Arc<Builds>,
    /// Replaces the instances of a function on every node.
    pub restarts: Restarts,
    /// Reports the functions that lack instances or keep crashing.
    pub availability: Availability,
    /// Rate and concurrency limits; `None` for no limits.
    pub quotas: Option<Quotas>,
    /// Counts the calls of each function.
    pub calls: Arc<CallMeters>,
    /// Sends requests to the other nodes.
    pub peers: Peers,
    /// Handles their requests.
    pub handlers: Handlers,
    /// Whether this node offers sign-up on a non-loopback address.
    pub(crate) exposes_sign_up: bool,
    pub volumes: LocalVolumes,
    /// Connects users to private ports.
    pub tunnels: Tunnels,
    /// Status and diagnostics.
    pub view: NodeView,
}

/// Where anyone can sign up from another machine.
#[derive(Debug, Default)]
pub struct SignUpExposure {
    /// The names of the nodes that offer sign-up on a non-loopback address.
    pub open: Vec<String>,
    /// The names of the nodes that are down or did not respond.
    pub unchecked: Vec<String>,
}

impl Control {
    /// Asks all nodes whether they offer sign-up to other machines.
    pub async fn sign_up_exposure(&self) -> SignUpExposure {
        let mut exposure = SignUpExposure::default();
        if self.exposes_sign_up {
            exposure.open.push(self.node_name.to_string());
        }
        for (node, is_open) in self.peers.ask_all(&ExposesSignUp).await {
            match is_open {
                Ok(true) => exposure.open.push(node.name),
                Ok(false) => {}
                Err(_) => exposure.unchecked.push(node.name),
            }
        }
        exposure.open.sort();
        exposure.unchecked.sort();
        exposure
    }
}
