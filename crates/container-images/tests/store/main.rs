//! The store with real file systems and Debian's `docker-registry`. The tests need root or sudo.
#![cfg(test)]

mod archives;
mod layers;
mod limits;
mod registry;
mod support;
