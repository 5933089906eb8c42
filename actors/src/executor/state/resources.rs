//! The two resources that a node rations.

/// Memory and a number of instances.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Resources {
    pub(super) memory_mb: u64,
    pub(super) instances: u64,
}

impl Resources {
    pub(super) fn of_instance(memory_mb: u64) -> Self {
        Self {
            memory_mb,
            instances: 1,
        }
    }

    pub(super) fn minus(self, other: Self) -> Self {
        Self {
            memory_mb: self.memory_mb.saturating_sub(other.memory_mb),
            instances: self.instances.saturating_sub(other.instances),
        }
    }

    pub(super) fn plus(self, other: Self) -> Self {
        Self {
            memory_mb: self.memory_mb + other.memory_mb,
            instances: self.instances + other.instances,
        }
    }
}
