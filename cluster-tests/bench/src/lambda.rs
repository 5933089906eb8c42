//! The time that the `lambda` contract adds to a warm call, compared with the `http` contract: the same call of two functions
//! that do nothing on one node, and of one directly, alternating.

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use cluster_tests::ports::Ports;
use cluster_tests::record::Record;
use cluster_tests::sandbox::Sandbox;
use http::header::{CONTENT_TYPE, HOST};
use http::{Request, StatusCode};
use http_body_util::Full;

use super::cell::Load;
use super::cores::Cores;
use super::function::{self, ANSWER, Upstream};
use super::http::Client;
use super::load::{self, Shape, Subject};
use super::payload::Payload;
use super::report::Report;
use super::selection::Selection;
use super::turns::{Rounds, Side};
use super::{progress, warm};

/// The time that the contract adds.
const ADDED: &str = "lambda_contract_added";

/// The rows of this part.
pub(super) const NAMES: [&str; 1] = [ADDED];

/// The function with the `http` contract.
const HTTP: &str = "bench-http";
/// The function that polls for its invocations. Both names have the same length, so that the calls have too.
const LAMBDA: &str = "bench-lmbd";

pub(super) async fn measure(
    selection: &Selection,
    cores: &Cores,
    report: &mut Report,
) -> anyhow::Result<()> {
    progress(
        "warm calls of a function of the lambda contract, of one of the http contract, and of one directly",
    );
    Cores::pin(cores.servers)?;
    let mut rounds = Rounds::default();
    for _ in 0..selection.short_rounds {
        add_round(&mut rounds, selection, cores).await?;
    }
    report.row(warm::row(ADDED, Load::Callers(1), &rounds));
    cores.release()
}

async fn add_round(
    rounds: &mut Rounds,
    selection: &Selection,
    cores: &Cores,
) -> anyhow::Result<()> {
    let sandbox = Sandbox::builder().embedded().nodes(1).start().await;
    let ports = Ports::reserve();
    let upstream = Upstream::start(sandbox.dir(), &ports).await?;
    let program = function::program()?;
    let http = Record::command(HTTP, [program.as_str(), "serve"]).max(1);
    let lambda = Record::command(LAMBDA, [program.as_str(), "ask"])
        .max(1)
        .lambda();
    let subjects = [
        warm(&sandbox, &lambda).await?,
        warm(&sandbox, &http).await?,
        Subject::new(upstream.address(), "/", Payload::Small.bytes()),
    ];
    let sides = subjects.map(|subject| Side::new(subject, &[]));
    rounds
        .measure(cores, &sides, Shape::Closed(1), selection.short_length)
        .await
}

/// Registers a function and calls it twice, so that it is warm.
async fn warm(sandbox: &Sandbox, record: &Record) -> anyhow::Result<Subject> {
    sandbox.register(record).await;
    let address = sandbox.node(0).functions_address();
    let subject = Subject::new(address, "/invoke", Payload::Small.invocation(record.id()));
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

/// The function of the `lambda` contract: polls for an invocation, responds with a few bytes of JSON, and repeats until the
/// process ends.
///
/// # Errors
/// When there is no Runtime API, or its response is unexpected.
pub async fn probe_runtime_api() -> anyhow::Result<()> {
    let api = std::env::var("AWS_LAMBDA_RUNTIME_API").context("$AWS_LAMBDA_RUNTIME_API is set")?;
    let address = api.parse().context(api.clone())?;
    let mut client = Client::connect(address, None).await?;
    let root = "/2018-06-01/runtime/invocation";
    loop {
        let next = Request::get(format!("{root}/next")).header(HOST, &api);
        let (head, _) = client.call(next.body(Full::default())?).await?;
        let id = head.headers.get("lambda-runtime-aws-request-id");
        let id = id.context("an invocation has an id")?.to_str()?;
        let response = Request::post(format!("{root}/{id}/response"))
            .header(HOST, &api)
            .header(CONTENT_TYPE, "application/json");
        let answer = Full::new(Bytes::from_static(ANSWER));
        let (head, text) = client.call(response.body(answer)?).await?;
        if head.status != StatusCode::ACCEPTED {
            bail!("{}: {}", head.status, String::from_utf8_lossy(&text));
        }
    }
}
