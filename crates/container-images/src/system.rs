//! Tests of the store with real file systems and Debian's `docker-registry`. They need root or sudo.

mod archives;
mod faults;
mod layers;
mod limits;
mod load;
mod registry;
mod support;
