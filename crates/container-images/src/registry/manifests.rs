//! The manifests that registries have recently served to this process. They are found by digest, so they never go stale.

use std::collections::VecDeque;

use parking_lot::Mutex;

const ENTRIES_MAX: usize = 256;
/// The index of an official image, with all its platforms, has about 10 KiB.
const MANIFEST_BYTES_MAX: usize = 32 << 10;

/// Oldest first.
static MANIFESTS: Mutex<VecDeque<(String, Vec<u8>)>> = Mutex::new(VecDeque::new());

pub(super) fn find(key: &str) -> Option<Vec<u8>> {
    let manifests = MANIFESTS.lock();
    let found = manifests.iter().find(|(other, _)| other == key);
    found.map(|(_, json)| json.clone())
}

pub(super) fn insert(key: String, json: Vec<u8>) {
    if json.len() > MANIFEST_BYTES_MAX {
        return;
    }
    let mut manifests = MANIFESTS.lock();
    manifests.retain(|(other, _)| *other != key);
    if manifests.len() == ENTRIES_MAX {
        manifests.pop_front();
    }
    manifests.push_back((key, json));
}
