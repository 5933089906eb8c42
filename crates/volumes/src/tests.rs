//! In-process tests on two nodes with real actors. Disks, containers, the network and restic are fakes.

mod backup;
mod destination;
mod fixture;
mod privileges;
mod runtime;
mod store;
mod switch;
