//! Functions of type `container`, without an engine.
