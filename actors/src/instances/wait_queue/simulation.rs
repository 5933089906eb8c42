//! Runs the queue under random load.
