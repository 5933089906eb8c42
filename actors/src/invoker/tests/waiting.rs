//! Calls and jobs that wait for a slot.
