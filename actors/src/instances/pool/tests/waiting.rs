//! How waiting invocations get slots, or move to other nodes.
