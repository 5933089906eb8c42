//! The services of a node that the APIs use, in addition to [`Node`](crate::Node).

use std::fmt;
use std::sync::Arc;

use alerts::Alerts;
use background::sources::SqsApi;
use backups::Backups;
use cluster::MemberList;
use doctor::Doctor;
use monitor::Monitor;
use volumes::Volumes;

use crate::machines::Machines;

/// The services of a node. A service is optional only if a running node can lack it.
pub struct Services {
    /// Reports what the cluster is doing.
    pub monitor: Arc<Monitor>,
    /// The cluster version, and the members of a cluster that was set up by hand.
    pub member_list: Arc<MemberList>,
    /// Runs the checks of `hearth doctor`.
    pub doctor: Arc<Doctor>,
    /// Posts findings to alert targets, for as long as the edge serves clients.
    pub alerts: Arc<Alerts>,
    /// Backs up, restores, moves and deletes volumes.
    pub volumes: Arc<Volumes>,
    /// Checks the queues of event source mappings.
    pub sqs: Arc<dyn SqsApi>,
    /// Schedules backups. A node started for a restore drill takes none.
    pub backups: Option<Backups>,
    /// The machines of a cluster created by `hearth cluster init`. The node then accepts their admin token too.
    pub machines: Option<Arc<dyn Machines>>,
}

impl fmt::Debug for Services {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Services").finish_non_exhaustive()
    }
}
