//! The time that checks of tokens and limits add to a warm call: the same call with and without them, alternating.

use anyhow::{Context, ensure};
use bytes::Bytes;
use cluster_tests::record::Record;
use cluster_tests::sandbox::Sandbox;
use http::header::HeaderValue;
use reqwest::Method;
use serde_json::{Value, json};

use super::cores::Cores;
use super::load::{self, Sample, Shape, Subject};
use super::payload::Payload;
use super::report::{Report, Row};
use super::selection::Selection;
use super::{function, median, progress, users};

/// Added by a token.
const AUTH: &str = "auth_added_us";

/// Added by a rate limit.
const RATE: &str = "ratelimit_added_us";

/// Added by all limits that apply to a call.
const LIMITS: &str = "limits_added_us";

/// The rows of this part.
pub(super) const NAMES: [&str; 3] = [AUTH, RATE, LIMITS];

const FUNCTION: &str = "bench";

/// As long as the name of a user's own space, so that the bodies of both calls have the same length.
const OPEN_SPACE: &str = "u-00000000000000000000000000000000";

/// A node with the called function.
struct Server {
    sandbox: Sandbox,
}

pub(super) async fn measure(
    selection: &Selection,
    cores: &Cores,
    report: &mut Report,
) -> anyhow::Result<()> {
    let rate = json!({ "perSecond": 1_000_000 });
    let rate_alone = [json!({ "rate": rate }), json!({})];
    let all = json!({ "rate": rate, "concurrent": 1_000 });
    if selection.wants(AUTH) {
        progress("warm calls with a user's token, and without authentication");
        let added = measure_token(selection, cores).await.context(AUTH)?;
        report.row(added);
    }
    if selection.wants(RATE) {
        progress("warm calls of a function with a rate, and without");
        let added = measure_limits(RATE, &rate_alone, selection, cores).await;
        report.row(added.context(RATE)?);
    }
    if selection.wants(LIMITS) {
        progress("warm calls of a function with all limits, and without");
        let added = measure_limits(LIMITS, &[all.clone(), all], selection, cores).await;
        report.row(added.context(LIMITS)?);
    }
    Ok(())
}

async fn measure_token(selection: &Selection, cores: &Cores) -> anyhow::Result<Row> {
    Cores::pin(cores.servers)?;
    let open = Server::open().await?;
    let locked = Server::locked().await?;
    let plain = open.function(OPEN_SPACE, None).await?;
    let (user, token) = users::create(&locked.sandbox, None).await?;
    let checked = locked.function(&format!("u-{user}"), Some(token)).await?;
    let prepare = async |_| Ok(());
    added(AUTH, [&plain, &checked], prepare, selection, cores).await
}

/// Measures the limits of a function and of its space. They are set and removed between rounds, so that the same processes are
/// called: two processes of one program differ by more than the cost of a limit.
async fn measure_limits(
    name: &str,
    [of_function, of_space]: &[Value; 2],
    selection: &Selection,
    cores: &Cores,
) -> anyhow::Result<Row> {
    Cores::pin(cores.servers)?;
    let server = Server::open().await?;
    let called = server.function(OPEN_SPACE, None).await?;
    let none = json!({ "rate": null, "concurrent": null });
    let nothing = json!({});
    let prepare = async |which| {
        let (of_function, of_space) = match which {
            0 => (&nothing, &none),
            _ => (of_function, of_space),
        };
        server.limit_space(OPEN_SPACE, of_space).await?;
        server.limit_function(OPEN_SPACE, of_function).await?;
        let (head, _) = load::once(&called).await?;
        let is_limited = head.headers.contains_key("ratelimit-limit");
        ensure!(
            is_limited == (which == 1),
            "the limits are not applied: {head:?}"
        );
        Ok(())
    };
    added(name, [&called, &called], prepare, selection, cores).await
}

/// Measures how much longer calls of the second subject take than those of the first, alternating.
async fn added(
    name: &str,
    subjects: [&Subject; 2],
    prepare: impl AsyncFn(usize) -> anyhow::Result<()>,
    selection: &Selection,
    cores: &Cores,
) -> anyhow::Result<Row> {
    let mut samples: [Vec<Sample>; 2] = [Vec::new(), Vec::new()];
    for round in 0..selection.rounds {
        for step in 0..2 {
            let which = (round + step) % 2;
            prepare(which).await?;
            let sample = load::run(cores, subjects[which], Shape::Closed(1), selection.length);
            samples[which].push(sample.await?);
        }
    }
    cores.release()?;
    let [plain, checked] = &samples;
    let rounds = checked.iter().zip(plain);
    let added = median(rounds.map(|(checked, plain)| checked.p50_us - plain.p50_us));
    Ok(Row::alone(name, added, "us", checked.len()))
}

impl Server {
    async fn open() -> anyhow::Result<Self> {
        let sandbox = Sandbox::builder().nodes(1).start().await;
        Ok(Self { sandbox })
    }

    async fn locked() -> anyhow::Result<Self> {
        let sandbox = Sandbox::builder().auth_required().nodes(1).start().await;
        Ok(Self { sandbox })
    }

    async fn limit_space(&self, space: &str, limits: &Value) -> anyhow::Result<()> {
        let change = json!({ "limits": limits });
        let path = format!("/v1/spaces/{space}");
        let node = self.sandbox.node(0);
        let answer = node.config(Method::PATCH, &path, Some(&change)).await;
        ensure!(answer.status == 200, "the limits are not set: {answer:?}");
        Ok(())
    }

    /// Changes the limits of the function; its instance stays.
    async fn limit_function(&self, space: &str, limits: &Value) -> anyhow::Result<()> {
        let limits = limits.as_object().into_iter().flatten();
        let record = limits.fold(record()?, |record, (field, value)| {
            record.limit(field, value.clone())
        });
        let path = format!("/v1/spaces/{space}/functions/{FUNCTION}");
        let node = self.sandbox.node(0);
        let record = self.sandbox.record(&record);
        let answer = node.config(Method::PUT, &path, Some(&record)).await;
        ensure!(answer.status == 200, "the limits are not set: {answer:?}");
        Ok(())
    }

    /// Registers the function in a space and calls it once, so that it is warm.
    async fn function(
        &self,
        space: &str,
        authorization: Option<HeaderValue>,
    ) -> anyhow::Result<Subject> {
        let node = self.sandbox.node(0);
        let path = format!("/v1/spaces/{space}/functions");
        let record = self.sandbox.record(&record()?);
        let registered = node.config(Method::POST, &path, Some(&record)).await;
        ensure!(
            registered.status == 201,
            "the function is not registered: {registered:?}"
        );
        let body =
            json!({ "function_name": FUNCTION, "space": space, "payload": Payload::Small.value() });
        let body = Bytes::from(serde_json::to_vec(&body)?);
        let subject = Subject {
            authorization,
            ..Subject::new(node.functions_address(), "/invoke", body)
        };
        for expected in ["cold", "warm"] {
            let (head, body) = load::once(&subject).await?;
            let start = head.headers.get("x-hearth-start");
            let is_expected = head.status.is_success()
                && start.is_some_and(|start| start.as_bytes() == expected.as_bytes());
            let text = String::from_utf8_lossy(&body);
            ensure!(
                is_expected,
                "expected a {expected} start, got {start:?}: {text}"
            );
        }
        Ok(subject)
    }
}

fn record() -> anyhow::Result<Record> {
    let program = function::program()?;
    Ok(Record::command(FUNCTION, [program.as_str(), "serve"]).max(1))
}
