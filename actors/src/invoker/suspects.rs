//! Remembers the jobs that may have crashed an instance, so that their later attempts cannot interrupt other calls.
//!
//! A job is recognised by its function and payload, which all kinds of jobs keep between attempts. Nothing is stored, so a
//! node that has not seen a job crash learns it from one more crash.

use std::collections::VecDeque;
use std::hash::BuildHasher;

use foldhash::fast::RandomState;
use parking_lot::Mutex;

use super::Request;

/// The oldest jobs are forgotten first.
const SUSPECTS_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Suspects {
    hasher: RandomState,
    /// The hashes of each job's function and payload, newest first.
    jobs: Mutex<VecDeque<(u64, u64)>>,
}

impl Suspects {
    pub(super) fn contains(&self, request: &Request) -> bool {
        let function = self.function_hash(request);
        // Payloads can be large, so they are hashed only for functions that have crashed.
        let has_function = self.jobs.lock().iter().any(|job| job.0 == function);
        has_function && {
            let job = self.hashes(request);
            self.jobs.lock().contains(&job)
        }
    }

    pub(super) fn insert(&self, request: &Request) {
        let job = self.hashes(request);
        let mut jobs = self.jobs.lock();
        if !jobs.contains(&job) {
            jobs.truncate(SUSPECTS_MAX - 1);
            jobs.push_front(job);
        }
    }

    pub(super) fn remove(&self, request: &Request) {
        let job = self.hashes(request);
        self.jobs.lock().retain(|other| *other != job);
    }

    fn hashes(&self, request: &Request) -> (u64, u64) {
        (
            self.function_hash(request),
            self.hasher.hash_one(&request.payload),
        )
    }

    fn function_hash(&self, request: &Request) -> u64 {
        self.hasher.hash_one((&request.space, &request.function_id))
    }
}
