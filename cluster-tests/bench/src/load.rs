//! The load generator: runs on its own core, and measures every call.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use futures_util::future::try_join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use http::header::{ACCEPT_ENCODING, AUTHORIZATION, CONTENT_TYPE, HOST, HeaderValue};
use http::response::Parts;
use http::{Method, Request, Uri};
use http_body_util::Full;
use tokio::time::Instant;

use super::caller::{Caller, Expected, Transport};
use super::cores::Cores;
use super::http::Client;
use super::processor_time;
use super::stream::{Stream, Tls};

/// How long calls are made before the measurement, to warm caches and branch predictors.
const WARM_UP: Duration = Duration::from_millis(150);

/// The time limit of a call.
const CALL_TIMEOUT: Duration = Duration::from_mins(1);

/// Connections of a paced load. The pace is kept as long as fewer calls are in flight.
const PACED_CONNECTIONS: usize = 64;

/// The request to repeat, and its server.
#[derive(Debug, Clone)]
pub(super) struct Subject {
    pub(super) address: SocketAddr,
    /// Further servers. With [`Transport::Http1`], each caller uses all servers in turn.
    pub(super) other_addresses: Vec<SocketAddr>,
    pub(super) method: Method,
    /// The value of the header `Host`.
    pub(super) host: &'static str,
    pub(super) path: &'static str,
    pub(super) body: Bytes,
    /// The event that the request emits, if any. Status 503 then means a full queue, and is no error.
    pub(super) event: Option<&'static str>,
    /// The credential in the request.
    pub(super) authorization: Option<HeaderValue>,
    /// Whether the request asks for a compressed response.
    pub(super) accepts_gzip: bool,
    /// The TLS configuration, if the connections use TLS.
    pub(super) tls: Option<Tls>,
    pub(super) transport: Transport,
    pub(super) expected: Expected,
}

/// The pattern of calls.
#[derive(Debug, Clone, Copy)]
pub(super) enum Shape {
    /// A number of callers, each of which sends its next request after the response to the last one.
    Closed(usize),
    /// A number of callers that each send one request at the same time, and repeat that when all have their responses.
    Burst(usize),
    /// A number of requests per second, independent of the responses. The latency of a call is measured from when it was due.
    Paced(f64),
}

/// The measurements of one run.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sample {
    /// Median latency.
    pub(super) p50_us: f64,
    /// 99th percentile of the latency.
    pub(super) p99_us: f64,
    /// Responses per second.
    pub(super) rps: f64,
    /// Processor time per call: of a side's processes if sides take turns, otherwise of all servers.
    pub(super) cpu_us: f64,
    /// The generator's use of its core.
    pub(super) generator_percent: f64,
    /// Successful calls, including those of the warm-up.
    pub(super) taken: u64,
}

/// The calls of a run.
#[derive(Debug, Default, Clone)]
pub(super) struct Calls {
    /// Latencies, without those of the warm-up.
    latencies: Vec<Duration>,
    /// The number of all calls.
    count: usize,
    /// The number of all successful calls.
    taken: u64,
    /// How long the generator ran, and its processor time.
    elapsed: Duration,
    generator_time: Duration,
}

/// The callers of one load, which keep their connections between runs.
pub(super) struct Generator<'a> {
    subject: &'a Subject,
    shape: Shape,
    callers: Vec<Caller>,
}

/// Runs a load for `length` on the generator's core.
///
/// # Errors
/// When any call fails.
pub(super) async fn run(
    cores: &Cores,
    subject: &Subject,
    shape: Shape,
    length: Duration,
) -> anyhow::Result<Sample> {
    let core = cores.generator;
    let subject = subject.clone();
    let used = processor_time::of_servers();
    let generator = move || {
        Cores::pin(core)?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.block_on(async {
            let mut generator = Generator::new(&subject, shape);
            let mut calls = Calls::default();
            generator.connect(&mut calls).await?;
            generator.run(WARM_UP, length, &mut calls).await?;
            Ok(calls)
        })
    };
    let calls: anyhow::Result<Calls> = tokio::task::spawn_blocking(generator)
        .await
        .context("the load generator panicked")?;
    let used = processor_time::of_servers().saturating_sub(used);
    Sample::of(calls?, length, used)
}

/// Makes one call and returns its response.
pub(super) async fn once(subject: &Subject) -> anyhow::Result<(Parts, Bytes)> {
    Client::connect(subject.address, subject.tls.as_ref())
        .await?
        .call(subject.request())
        .await
}

impl<'a> Generator<'a> {
    pub(super) fn new(subject: &'a Subject, shape: Shape) -> Self {
        Self {
            subject,
            shape,
            callers: Vec::new(),
        }
    }

    /// Connects the callers. Each makes one call on each connection, so that the called server has opened its upstream connections too.
    pub(super) async fn connect(&mut self, calls: &mut Calls) -> anyhow::Result<()> {
        let count = match self.shape {
            Shape::Closed(callers) | Shape::Burst(callers) => callers,
            Shape::Paced(_) => PACED_CONNECTIONS,
        };
        let connecting = async {
            self.callers = Caller::connect(self.subject, count).await?;
            for _ in 0..=self.subject.other_addresses.len() {
                let first_calls = self
                    .callers
                    .iter_mut()
                    .map(|caller| caller.call(self.subject));
                let outcomes = try_join_all(first_calls).await?;
                calls.taken += outcomes.into_iter().map(u64::from).sum::<u64>();
            }
            anyhow::Ok(())
        };
        tokio::time::timeout(CALL_TIMEOUT, connecting)
            .await
            .context("wait for the first responses")??;
        Ok(())
    }

    /// Sends requests for `warm_up` and then for `length`, and waits for their responses.
    pub(super) async fn run(
        &mut self,
        warm_up: Duration,
        length: Duration,
        calls: &mut Calls,
    ) -> anyhow::Result<()> {
        let started = Instant::now();
        let used = processor_time::of_this_thread();
        let begin = started + warm_up;
        let end = started + warm_up + length;
        let load = async {
            match self.shape {
                Shape::Closed(_) => self.closed(begin, end, calls).await,
                Shape::Burst(_) => self.bursts(begin, end, calls).await,
                Shape::Paced(rate) => self.paced(rate, begin, end, calls).await,
            }
        };
        tokio::time::timeout_at(end + CALL_TIMEOUT, load)
            .await
            .context("wait for the last responses")??;
        calls.elapsed += started.elapsed();
        calls.generator_time += processor_time::of_this_thread() - used;
        Ok(())
    }

    async fn closed(
        &mut self,
        begin: Instant,
        end: Instant,
        all: &mut Calls,
    ) -> anyhow::Result<()> {
        let subject = self.subject;
        let callers = self.callers.iter_mut().map(|client| async move {
            let mut calls = Calls::default();
            loop {
                let sent = Instant::now();
                if sent >= end {
                    return Ok::<_, anyhow::Error>(calls);
                }
                let is_taken = client.call(subject).await?;
                calls.count += 1;
                calls.taken += u64::from(is_taken);
                if sent >= begin && is_taken {
                    calls.latencies.push(sent.elapsed());
                }
            }
        });
        for mut calls in try_join_all(callers).await? {
            all.latencies.append(&mut calls.latencies);
            all.count += calls.count;
            all.taken += calls.taken;
        }
        Ok(())
    }

    async fn bursts(
        &mut self,
        begin: Instant,
        end: Instant,
        calls: &mut Calls,
    ) -> anyhow::Result<()> {
        let subject = self.subject;
        loop {
            let sent = Instant::now();
            if sent >= end {
                return Ok(());
            }
            let burst = self.callers.iter_mut().map(|caller| async move {
                let is_taken = caller.call(subject).await?;
                anyhow::Ok(is_taken.then(|| sent.elapsed()))
            });
            for latency in try_join_all(burst).await? {
                calls.count += 1;
                calls.taken += u64::from(latency.is_some());
                calls.latencies.extend(latency.filter(|_| sent >= begin));
            }
        }
    }

    async fn paced(
        &mut self,
        rate: f64,
        begin: Instant,
        end: Instant,
        calls: &mut Calls,
    ) -> anyhow::Result<()> {
        let subject = self.subject;
        let idle = &mut self.callers;
        let call = |mut client: Caller, due: Instant| async move {
            let is_taken = client.call(subject).await?;
            Ok::<_, anyhow::Error>((client, is_taken, due, due.elapsed()))
        };
        let interval = Duration::from_secs_f64(1.0 / rate);
        let mut due = Instant::now();
        let mut in_flight = FuturesUnordered::new();
        while due < end || !in_flight.is_empty() {
            while due < end
                && due <= Instant::now()
                && let Some(client) = idle.pop()
            {
                in_flight.push(call(client, due));
                due += interval;
            }
            // The runtime's timers have a resolution of one millisecond, so the generator spins. Its core runs nothing else.
            tokio::select! {
                biased;
                Some(done) = in_flight.next() => {
                    let (client, is_taken, due, latency) = done?;
                    idle.push(client);
                    calls.count += 1;
                    calls.taken += u64::from(is_taken);
                    if due >= begin {
                        calls.latencies.push(latency);
                    }
                }
                () = tokio::task::yield_now() => {}
            }
        }
        Ok(())
    }
}

impl Subject {
    pub(super) fn new(address: SocketAddr, path: &'static str, body: Bytes) -> Self {
        Self {
            address,
            host: "localhost",
            path,
            body,
            event: None,
            authorization: None,
            accepts_gzip: false,
            tls: None,
            method: Method::POST,
            transport: Transport::Http1,
            expected: Expected::Success,
            other_addresses: Vec::new(),
        }
    }

    pub(super) fn request(&self) -> Request<Full<Bytes>> {
        let mut request = Request::new(Full::new(self.body.clone()));
        *request.method_mut() = self.method.clone();
        *request.uri_mut() = Uri::from_static(self.path);
        let headers = request.headers_mut();
        headers.insert(HOST, HeaderValue::from_static(self.host));
        if self.method == Method::POST {
            headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        }
        if let Some(event) = self.event {
            headers.insert("event", HeaderValue::from_static(event));
        }
        if self.accepts_gzip {
            headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
        }
        if let Some(value) = &self.authorization {
            headers.insert(AUTHORIZATION, value.clone());
        }
        request
    }

    /// Makes `count` calls on one connection.
    pub(super) async fn repeat(
        &self,
        client: &mut Client<Stream>,
        count: u32,
    ) -> anyhow::Result<()> {
        for _ in 0..count {
            let call = tokio::time::timeout(CALL_TIMEOUT, client.call(self.request()));
            let (head, body) = call.await.context("wait for a response")??;
            ensure!(
                head.status.is_success(),
                "{} answered {}: {body:?}",
                self.address,
                head.status
            );
        }
        Ok(())
    }
}

impl Sample {
    pub(super) fn of(calls: Calls, length: Duration, used: Duration) -> anyhow::Result<Self> {
        let Calls {
            mut latencies,
            count: calls,
            taken,
            elapsed,
            generator_time,
        } = calls;
        latencies.sort_unstable();
        let count = latencies.len();
        let quantile = |percent: usize| {
            let at = (count * percent / 100).min(count.saturating_sub(1));
            latencies
                .get(at)
                .map(|latency| latency.as_secs_f64() * 1e6)
                .context("no call completed in the measured time")
        };
        Ok(Self {
            p50_us: quantile(50)?,
            p99_us: quantile(99)?,
            rps: count as f64 / length.as_secs_f64(),
            cpu_us: used.as_secs_f64() * 1e6 / calls as f64,
            generator_percent: 100.0 * generator_time.div_duration_f64(elapsed),
            taken,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_has_median_tail_latency_and_rate() {
        let calls = Calls {
            latencies: (1..=200).rev().map(Duration::from_micros).collect(),
            count: 250,
            taken: 250,
            ..Calls::default()
        };
        let used = Duration::from_millis(5);
        let sample = Sample::of(calls, Duration::from_secs(2), used).unwrap();
        assert!((sample.cpu_us - 20.0).abs() < 1e-6, "{sample:?}");
        assert!((sample.p50_us - 101.0).abs() < 1e-6, "{sample:?}");
        assert!((sample.p99_us - 199.0).abs() < 1e-6, "{sample:?}");
        assert!((sample.rps - 100.0).abs() < 1e-6, "{sample:?}");
        assert!(Sample::of(Calls::default(), Duration::from_secs(1), used).is_err());
    }
}
