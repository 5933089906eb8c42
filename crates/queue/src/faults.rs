//! Points at which a process kills itself when a test asks for that. Only the tests of this crate compile them: no feature enables them
//! in any other build.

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
