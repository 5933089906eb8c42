//! The state of functions' endpoints: their calls in flight, and whether they are ejected.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use config::settings::HttpSettings;
use foldhash::HashMap;
use parking_lot::Mutex;
use protocol::time::duration_ms;
use protocol::{Function, FunctionId, Space, Version};
use tokio::time::Instant;

use super::outlier::Outlier;
use crate::Error;

/// Above this number, endpoints without failures and without a call in flight are forgotten.
const ENDPOINTS_MAX: usize = 4096;

/// The endpoints of this node's functions, each with the route to it. Failures count for one function (space, id and version)
/// only, never for a host.
#[derive(Debug)]
pub(crate) struct Endpoints<W> {
    failures_max: u32,
    ejection: Duration,
    endpoints: Mutex<EndpointMap<W>>,
}

/// Endpoints, keyed by space, function and version.
type EndpointMap<W> = HashMap<(Space, FunctionId, Option<Version>), Arc<Endpoint<W>>>;

/// The state of one function's endpoint on this node.
#[derive(Debug)]
pub(crate) struct Endpoint<W> {
    route: W,
    in_flight: AtomicU32,
    outlier: Mutex<Outlier>,
}

impl<W> Deref for Endpoint<W> {
    type Target = W;

    fn deref(&self) -> &W {
        &self.route
    }
}

impl<W> Endpoints<W> {
    pub(crate) fn new(settings: &HttpSettings) -> Self {
        Self {
            failures_max: settings.failures_max,
            ejection: settings.ejection,
            endpoints: Mutex::default(),
        }
    }

    /// Returns a function's endpoint, creating it with `route` if necessary.
    ///
    /// # Errors
    /// Fails if `route` fails.
    pub(crate) fn find_or_create(
        &self,
        function: &Function,
        route: impl FnOnce() -> Result<W, Error>,
    ) -> Result<Arc<Endpoint<W>>, Error> {
        let space = function.space.clone();
        let id = function.function_id.clone();
        let key = (space, id, function.version);
        let mut endpoints = self.endpoints.lock();
        if let Some(endpoint) = endpoints.get(&key) {
            return Ok(Arc::clone(endpoint));
        }
        let route = route()?;
        if endpoints.len() >= ENDPOINTS_MAX {
            endpoints.retain(|_, endpoint| {
                Arc::strong_count(endpoint) > 1 || endpoint.outlier.lock().has_failures()
            });
        }
        let endpoint = Arc::new(Endpoint {
            route,
            in_flight: AtomicU32::new(0),
            outlier: Mutex::new(Outlier::new(self.failures_max, self.ejection)),
        });
        endpoints.insert(key, Arc::clone(&endpoint));
        Ok(endpoint)
    }

    pub(crate) fn forget(&self, space: &Space, function_id: &FunctionId) {
        self.endpoints
            .lock()
            .retain(|(key_space, id, _), _| key_space != space || id != function_id);
    }
}

impl<W> Endpoint<W> {
    #[cfg(test)]
    pub(super) fn in_flight(&self) -> u32 {
        self.in_flight.load(Ordering::Relaxed)
    }
}

/// One call in flight, whose outcome counts for the endpoint. It does not count if it is dropped without one, as when the client
/// leaves.
pub(crate) struct Attempt<W> {
    pub(crate) endpoint: Arc<Endpoint<W>>,
    is_settled: bool,
}

impl<W> Attempt<W> {
    /// # Errors
    /// When `calls_max` calls are in flight, or the endpoint is ejected.
    pub(crate) fn begin(endpoint: Arc<Endpoint<W>>, calls_max: u32) -> Result<Self, Error> {
        let in_flight = endpoint.in_flight.fetch_add(1, Ordering::Relaxed);
        let mut attempt = Self {
            endpoint,
            is_settled: true,
        };
        if in_flight >= calls_max {
            return Err(Error::Busy { calls_max });
        }
        let admitted = attempt.endpoint.outlier.lock().admit(Instant::now());
        match admitted {
            Ok(()) => {
                attempt.is_settled = false;
                Ok(attempt)
            }
            Err(wait) => Err(Error::Unreachable {
                why: "the endpoint is ejected after repeated connection failures and timeouts"
                    .into(),
                retry_after_ms: Some(duration_ms(wait).max(1)),
            }),
        }
    }

    pub(crate) fn settle(&mut self, error: Option<&Error>) {
        self.is_settled = true;
        let mut outlier = self.endpoint.outlier.lock();
        match error {
            Some(Error::Unreachable { .. } | Error::TimedOut { .. }) => {
                outlier.record_failure(Instant::now());
            }
            // Any answer shows that the endpoint is reachable, even if its body breaks off.
            None | Some(_) => outlier.record_success(),
        }
    }
}

impl<W> Drop for Attempt<W> {
    fn drop(&mut self) {
        self.endpoint.in_flight.fetch_sub(1, Ordering::Relaxed);
        if !self.is_settled {
            self.endpoint.outlier.lock().abandon(Instant::now());
        }
    }
}
