//! The order and the bounds of the queue.
