//! The requests for one node's part of the checks.

use protocol::api::Findings;

use crate::gather::ProbeResponse;
use crate::results::{Results, Selection, Suspects};
use crate::workloads::WorkloadReport;

peer_requests::requests! {
    RunChecks -> Findings;
    Probe -> ProbeResponse;
    ReadWorkloads -> WorkloadReport;
    ReadSuspects -> Suspects;
    ReadResults(Selection) -> Results;
}
