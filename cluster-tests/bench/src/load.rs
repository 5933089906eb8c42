//! The load generator: runs on its own thread and core, and measures every call.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::Bytes;
use futures_util::future::try_join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderValue};
use http::response::Parts;
use http::{Method, Request, StatusCode, Uri};
use http_body_util::Full;
use tokio::time::Instant;

use super::cores::Cores;
use super::http::Client;
use super::processor_time;
use super::stream::{Stream, Tls};

/// How long calls are made before the measurement, to warm caches and branch predictors.
const WARM_UP: Duration = Duration::from_millis(150);

/// The time limit of a call whose latency is not measured.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Connections of a paced load. The pace is kept as long as fewer calls are in flight.
const PACED_CONNECTIONS: usize = 64;

/// The request to repeat, and its server.
#[derive(Debug, Clone)]
pub(super) struct Subject {
    pub(super) address: SocketAddr,
    /// The value of the header `Host`.
    pub(super) host: &'static str,
    pub(super) path: &'static str,
    pub(super) body: Bytes,
    /// The event that the request emits, if any. Status 503 then means a full queue, and is no error.
    pub(super) event: Option<&'static str>,
    /// The credential in the request.
    pub(super) authorization: Option<HeaderValue>,
    /// The TLS configuration, if the connections use TLS.
    pub(super) tls: Option<Tls>,
}

/// The pattern of calls.
#[derive(Debug, Clone, Copy)]
pub(super) enum Shape {
    /// A number of connections, each of which sends its next request after the response to the last one.
    Closed(usize),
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
    /// Processor time of all servers per call.
    pub(super) cpu_us: f64,
    /// Successful calls, including those of the warm-up.
    pub(super) taken: u64,
}

/// The calls of a run.
#[derive(Debug, Default)]
struct Calls {
    /// Latencies, without those of the warm-up.
    latencies: Vec<Duration>,
    /// The number of all calls.
    count: usize,
    /// The number of all successful calls.
    taken: u64,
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
    let (core, subject) = (cores.generator, subject.clone());
    let used = processor_time::of_servers();
    let generator = move || {
        Cores::pin(core)?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.block_on(async {
            match shape {
                Shape::Closed(connections) => closed(&subject, connections, length).await,
                Shape::Paced(rate) => paced(&subject, rate, length).await,
            }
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

/// Opens connections and makes one call on each, so that the called server has opened its upstream connections too.
async fn connect(
    subject: &Subject,
    count: usize,
    calls: &mut Calls,
) -> anyhow::Result<Vec<Client<Stream>>> {
    let connecting = (0..count).map(|_| async {
        let mut client = Client::connect(subject.address, subject.tls.as_ref()).await?;
        let is_taken = subject.call(&mut client).await?;
        Ok::<_, anyhow::Error>((client, is_taken))
    });
    let connected = try_join_all(connecting).await?.into_iter();
    Ok(connected
        .map(|(client, is_taken)| {
            calls.taken += u64::from(is_taken);
            client
        })
        .collect())
}

async fn closed(subject: &Subject, connections: usize, length: Duration) -> anyhow::Result<Calls> {
    let mut all = Calls::default();
    let clients = connect(subject, connections, &mut all).await?;
    let begin = Instant::now() + WARM_UP;
    let end = begin + length;
    let callers = clients.into_iter().map(|mut client| async move {
        let mut calls = Calls::default();
        loop {
            let sent = Instant::now();
            if sent >= end {
                return Ok::<_, anyhow::Error>(calls);
            }
            let is_taken = subject.call(&mut client).await?;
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
    Ok(all)
}

async fn paced(subject: &Subject, rate: f64, length: Duration) -> anyhow::Result<Calls> {
    let mut calls = Calls::default();
    let mut idle = connect(subject, PACED_CONNECTIONS, &mut calls).await?;
    let call = |mut client: Client<Stream>, due: Instant| async move {
        let is_taken = subject.call(&mut client).await?;
        Ok::<_, anyhow::Error>((client, is_taken, due, due.elapsed()))
    };
    let interval = Duration::from_secs_f64(1.0 / rate);
    let mut due = Instant::now();
    let begin = due + WARM_UP;
    let end = begin + length;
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
    Ok(calls)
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
            tls: None,
        }
    }

    pub(super) fn request(&self) -> Request<Full<Bytes>> {
        let mut request = Request::new(Full::new(self.body.clone()));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = Uri::from_static(self.path);
        let headers = request.headers_mut();
        headers.insert(HOST, HeaderValue::from_static(self.host));
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        if let Some(event) = self.event {
            headers.insert("event", HeaderValue::from_static(event));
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
            let call = tokio::time::timeout(CALL_TIMEOUT, self.call(client));
            call.await.context("wait for a response")??;
        }
        Ok(())
    }

    /// Makes one call; returns whether it succeeded.
    async fn call(&self, client: &mut Client<Stream>) -> anyhow::Result<bool> {
        let (head, body) = client
            .call(self.request())
            .await
            .with_context(|| format!("call {}", self.address))?;
        let is_full = self.event.is_some() && head.status == StatusCode::SERVICE_UNAVAILABLE;
        if !head.status.is_success() && !is_full {
            let text = String::from_utf8_lossy(&body);
            bail!("{} answered {}: {text}", self.address, head.status);
        }
        Ok(!is_full)
    }
}

impl Sample {
    fn of(calls: Calls, length: Duration, used: Duration) -> anyhow::Result<Self> {
        let Calls {
            mut latencies,
            count: calls,
            taken,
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
