//! In-process tests on two nodes with real actors. Disks, containers, the network and restic are fakes.

mod backup;
mod damage;
mod destination;
pub(crate) mod fixture;
mod privileges;
mod restore;
mod runtime;
mod sharing;
mod store;
mod switch;
mod unchanged;
mod unheard;
mod verify;
