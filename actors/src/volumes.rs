//! Decides whether an instance may start on this node's volumes. See docs/adr/0085.

mod confirm;
mod hold;
mod report;

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use catalog::Reader;
use parking_lot::Mutex;
use peer_requests::Peers;
use protocol::{FunctionId, NodeId, Space};
use providers::Disks;
use store::Store;

pub use self::hold::VolumeHold;
use crate::condition::Condition;
use crate::instances::Pools;

/// The volumes of this node; cheap to clone.
#[derive(Debug, Clone)]
pub struct LocalVolumes {
    parts: Arc<Parts>,
    /// The functions whose instance must stay stopped, each with the reason.
    holds: Arc<Mutex<HashMap<(Space, FunctionId), &'static str>>>,
    is_kept_running: Arc<AtomicBool>,
}

#[derive(Debug)]
pub(crate) struct Parts {
    pub(crate) node_id: NodeId,
    pub(crate) node_name: Arc<str>,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) condition: Condition,
    pub(crate) disks: Option<Arc<dyn Disks>>,
    pub(crate) store: Arc<dyn Store>,
    /// Contains a file for each disk whose ownership the store has confirmed, holding the boot ID at that time.
    pub(crate) confirmations_dir: PathBuf,
    pub(crate) pools: Reader<Pools>,
    pub(crate) peers: Peers,
}

impl LocalVolumes {
    pub(crate) fn new(parts: Parts) -> Self {
        Self {
            parts: Arc::new(parts),
            holds: Arc::default(),
            is_kept_running: Arc::default(),
        }
    }

    /// The disks of this node; `None` if it runs no containers.
    pub fn disks(&self) -> Option<Arc<dyn Disks>> {
        self.parts.disks.clone()
    }

    /// Leaves instances with volumes running when the node stops, for its next run to adopt.
    pub fn keep_running(&self) {
        self.is_kept_running.store(true, Ordering::Release);
    }

    /// Whether [`LocalVolumes::keep_running`] was called.
    pub fn is_kept_running(&self) -> bool {
        self.is_kept_running.load(Ordering::Acquire)
    }
}
