//! `needs`, and the port at which a worker accepts connections from its space.

use super::{Function, Invalid, Provider};

const NEEDS_MAX: usize = 16;

impl Function {
    /// The port on which the function is reachable as `NAME.internal`. Only container workers have one.
    pub fn private_port(&self) -> Option<u16> {
        match &self.provider {
            Provider::Container(container) if self.worker => container.port,
            _ => None,
        }
    }

    /// `provider.ports`. Empty for other types than `container`.
    pub fn ports(&self) -> &[u16] {
        match &self.provider {
            Provider::Container(container) => &container.ports,
            _ => &[],
        }
    }

    pub(super) fn check_needs(&self) -> Result<(), Invalid> {
        let id = &self.function_id;
        let count = self.needs.len();
        if count > NEEDS_MAX {
            return Err(Invalid(format!(
                "needs has {count} entries, expected at most {NEEDS_MAX}"
            )));
        }
        if self.needs.contains(id) {
            return Err(Invalid(format!(
                "needs has \"{id}\", but a function cannot depend on itself"
            )));
        }
        Ok(())
    }
}
