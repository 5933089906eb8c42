//! Why an instance stops.

/// Why an instance stops. [`StopReason::as_str`] explains it in the scaling history and in logs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopReason {
    Shutdown,
    RecordChanged,
    CallFailed,
    Unhealthy,
    FreezeUnfinished,
    ThawFailed,
    SecretReplaced,
    SecretOverdue,
    StuckCall,
    Restarted,
    Idle,
    CallUnlikely,
    SleptTooLong,
    SleepTurnedOff,
    SleepsBelowMin,
    CannotWake,
    SleepsWithOldSecret,
    MemoryExceeded,
    AboveMax,
    ClusterAboveMax,
    Superseded,
    ReleaseNeedsMax,
    NextVersionRunsAlone,
    VolumesReassigned,
    ReplacementDoesNotFit,
    NodeDrained,
    HandedOver,
    WorkerMoves,
    LabelMissing,
    MinSpreads,
    CpuShortage,
    LeastValuable,
    AboveShare,
    ForProtected,
    ForNeighbour,
    ForNestedCalls,
    /// A command, a move or a restore holds the volumes. The clause says which.
    VolumesHeld(&'static str),
}

impl StopReason {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Shutdown => "the node shuts down",
            Self::RecordChanged => "the function was replaced or deleted",
            Self::CallFailed => "a call on the instance failed or was cancelled",
            Self::Unhealthy => "it fails its health check",
            Self::FreezeUnfinished => {
                "freezing the instance or reclaiming its memory did not finish"
            }
            Self::ThawFailed => "the instance could not be thawed",
            Self::SecretReplaced => "an instance with the new value of a secret is ready",
            Self::SecretOverdue => "a secret changed, and no replacement was ready in time",
            Self::StuckCall => "a call that timed out or was cancelled may still be running on it",
            Self::Restarted => "the function was restarted",
            Self::Idle => "idle for scaling.idleSeconds",
            Self::CallUnlikely => "another call is too unlikely to justify the memory",
            Self::SleptTooLong => "idle for executor.sleep_max",
            Self::SleepTurnedOff => "it sleeps, and scaling.sleep no longer applies",
            Self::SleepsBelowMin => "it sleeps, and scaling.min needs a running instance",
            Self::CannotWake => "it sleeps, and the node has no memory to wake it",
            Self::SleepsWithOldSecret => "it sleeps, and a secret has a new value",
            Self::MemoryExceeded => "the node's instances exceed executor.memory_max",
            Self::AboveMax => "more instances than scaling.max",
            Self::ClusterAboveMax => "the nodes together have more instances than scaling.max",
            Self::Superseded => "its release is no longer in service",
            Self::ReleaseNeedsMax => "scaling.max is reached, and calls wait for another release",
            Self::NextVersionRunsAlone => "a release starts its next version, which must run alone",
            Self::VolumesReassigned => "another version needs its volumes",
            Self::ReplacementDoesNotFit => "its replacement does not fit beside it",
            Self::NodeDrained => "the node is drained",
            Self::HandedOver => "the node is leaving, and other nodes have enough instances",
            Self::WorkerMoves => "the node is leaving, and the worker must run alone",
            Self::LabelMissing => "the node lacks a label of the function's placement",
            Self::MinSpreads => "scaling.min spreads to another node",
            Self::CpuShortage => {
                "this node is short of CPU, so another node takes over its share of scaling.max"
            }
            Self::LeastValuable => {
                "the node is short of capacity, and this idle instance was the least valuable"
            }
            Self::AboveShare => {
                "the node is short of capacity, and this space has more than its share"
            }
            Self::ForProtected => {
                "the node is short of capacity, and a function with volumes or scaling.min has no instance"
            }
            Self::ForNeighbour => {
                "the node is short of capacity, and another function or version in the space needs its first instance"
            }
            Self::ForNestedCalls => "the functions that it calls need its memory",
            Self::VolumesHeld(clause) => clause,
        }
    }
}
