//! Fault injection points at which a test can make the process kill itself. They are compiled only into this crate's
//! tests, and no feature enables them elsewhere.

/// Marks a point. A test kills a process at each of them: `faults/tests.rs` reads their names from the sources.
macro_rules! fault_point {
    ($name:literal) => {
        #[cfg(test)]
        $crate::faults::armed::reach($name);
    };
}

#[cfg(test)]
pub(crate) mod armed;
#[cfg(test)]
mod process;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod verdict;
