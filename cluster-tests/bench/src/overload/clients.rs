//! Clients that arrive on a schedule, however the earlier ones fare. Each attempt has its own connection, which a client
//! closes when it gives up.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use http::{HeaderValue, Request, StatusCode};
use http_body_util::Full;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::http::Client;
use crate::progress;
use crate::random::Random;

/// Clients come from this many loopback addresses, so that no limit per address applies.
const SOURCE_ADDRESSES: usize = 100;

/// Where the calls of one function go.
#[derive(Debug, Clone)]
pub(super) struct Endpoint {
    /// The name of the function.
    pub(super) name: String,
    /// Clients use these in turn, as behind a load balancer.
    pub(super) addresses: Vec<SocketAddr>,
    pub(super) api: Api,
}

/// How a request names its function.
#[derive(Debug, Clone)]
pub(super) enum Api {
    /// `POST /invoke` with this credential.
    Invoke(HeaderValue),
    /// The header `Host`.
    Domain,
}

/// The call of one client. Times count from the start of the load.
#[derive(Debug, Clone, Copy)]
pub(super) struct Call {
    pub(super) due: Duration,
    /// How long the function works.
    pub(super) work: Duration,
    /// How long the client waits in each attempt.
    pub(super) timeout: Duration,
    pub(super) attempts_max: u32,
}

/// What became of a [`Call`].
#[derive(Debug, Clone)]
pub(super) struct Outcome {
    pub(super) due: Duration,
    pub(super) attempts: u32,
    /// When the successful response arrived, or why the last attempt failed.
    pub(super) result: Result<Duration, String>,
}

/// The times of random, independent arrivals. They are the same in every run.
pub(super) fn arrivals(per_second: f64, length: Duration) -> impl Iterator<Item = Duration> {
    let mut random = Random::default();
    let times = std::iter::successors(Some(Duration::ZERO), move |time| {
        let uniform = f64::from(random.below(u32::MAX) + 1) / f64::from(u32::MAX);
        Some(*time + Duration::from_secs_f64(uniform.ln().abs() / per_second))
    });
    times.take_while(move |time| *time < length)
}

impl Endpoint {
    /// The domain of a function. It is only sent in requests, and never resolved.
    pub(super) fn domain(name: &str) -> String {
        format!("{name}.localhost")
    }

    /// Makes each call when it is due, and returns the outcomes in the same order.
    pub(super) async fn load(&self, calls: impl Iterator<Item = Call>) -> Vec<Outcome> {
        let calls: Vec<_> = calls.collect();
        let began = Instant::now();
        let clients = calls
            .into_iter()
            .enumerate()
            .map(|(client, call)| self.call(client, call, began));
        let outcomes = join_all(clients).await;
        let mut counts = BTreeMap::<&str, u32>::new();
        for outcome in &outcomes {
            let label = outcome.result.as_ref().err().map_or("200", String::as_str);
            *counts.entry(label).or_default() += 1;
        }
        progress(&format!("{}: {counts:?}", self.name));
        outcomes
    }

    /// Sends one request from the client with this number, and returns the status of its response.
    pub(super) async fn send(&self, client: usize, work: Duration) -> anyhow::Result<StatusCode> {
        let milliseconds = work.as_millis();
        let request = match &self.api {
            Api::Invoke(token) => Request::post("/invoke").header(AUTHORIZATION, token.clone()),
            Api::Domain => Request::post("/"),
        };
        let name = &self.name;
        let body = match self.api {
            Api::Invoke(_) => format!(r#"{{"function_name":"{name}","payload":{milliseconds}}}"#),
            Api::Domain => milliseconds.to_string(),
        };
        let request = request
            .header(HOST, Self::domain(name))
            .header(CONTENT_TYPE, "application/json")
            .body(Full::new(Bytes::from(body)))?;
        let source = Ipv4Addr::new(127, 0, 1, u8::try_from(1 + client % SOURCE_ADDRESSES)?);
        let address = self.addresses[client % self.addresses.len()];
        let mut connection = Client::connect_from(source, address).await?;
        let (head, _) = connection.call(request).await?;
        Ok(head.status)
    }

    async fn call(&self, client: usize, call: Call, began: Instant) -> Outcome {
        // The first timeout counts from when the call was due, even if the generator is late.
        let mut attempt_began = began + call.due;
        sleep_until(attempt_began).await;
        let mut attempts = 0;
        loop {
            let attempt = Box::pin(self.send(client + attempts as usize, call.work));
            let result = match timeout_at(attempt_began + call.timeout, attempt).await {
                Ok(Ok(StatusCode::OK)) => Ok(began.elapsed()),
                Ok(Ok(status)) => Err(status.as_str().to_owned()),
                Ok(Err(error)) => Err(error.root_cause().to_string()),
                Err(_) => Err("timeout".to_owned()),
            };
            attempts += 1;
            if result.is_ok() || attempts >= call.attempts_max {
                return Outcome {
                    due: call.due,
                    attempts,
                    result,
                };
            }
            attempt_began = Instant::now();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arrivals_have_the_rate_and_are_irregular() {
        let times: Vec<_> = arrivals(100.0, Duration::from_secs(100)).collect();
        assert!((9_700..10_300).contains(&times.len()), "{}", times.len());
        // A share of 1/e of exponential gaps is longer than the mean.
        let is_long = |pair: &&[Duration]| pair[1] > pair[0] + Duration::from_millis(10);
        let long_gaps = times.windows(2).filter(is_long).count();
        assert!((3_500..3_850).contains(&long_gaps), "{long_gaps}");
    }
}
