//! Fills the space `default` of a store with ended workflows of the function `workflow`, and delayed jobs of the function `reminder`.
//!
//! `cargo run -p background --features test-util --example fill -- FILE WORKFLOWS FAILED DELAYED`. The file is the `store.redb` of a
//! stopped node, or the settings of a node with etcd. The space must have no workflows. Samples are printed as JSON.

#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "it prints its progress and its samples"
)]

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use actors::invoker::{CompletedInvocation, FailedInvocation, Request};
use background::executions::{Options, StartTime, submit};
use background::testing::Posts;
use background::{Destinations, Emitter, Executions, Node};
use boxed_async::boxed_async;
use catalog::{Quotas, Registry};
use config::Settings;
use config::settings::Origin;
use futures_util::{StreamExt, stream};
use protocol::invocation::TraceContext;
use protocol::{ExecutionId, Function, InvocationId, Space};
use queue::MemoryQueue;
use queue::backend::memory;
use serde::Serialize;
use store::{EmbeddedStore, Entry, EtcdStore, MemoryStore, Store, Transaction, Write};
use workflows::{FixtureSample, WorkflowFixture};

const USAGE: &str = "usage: fill STORE.redb|SETTINGS.toml WORKFLOWS FAILED DELAYED";

const WORKFLOW: &str = "workflow";
const REMINDER: &str = "reminder";

const DAY_SECONDS: u64 = 86_400;

/// An hour less than the default retention, so that no workflow expires during a measurement.
const SPAN: Duration = Duration::from_secs(14 * DAY_SECONDS - 3_600);

/// etcd accepts 128 operations by default.
const TRANSACTION_LEN: usize = 120;
const COMMITS_MAX: usize = 8;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Up to 100 executions of each kind.
#[derive(Debug, Serialize)]
struct Samples {
    workflows: Vec<FixtureSample>,
    jobs: Vec<ExecutionId>,
}

/// A node that accepts delayed jobs, and runs nothing.
#[derive(Debug)]
struct Acceptor(Arc<Registry>);

#[boxed_async]
impl Node for Acceptor {
    fn registry(&self) -> Arc<Registry> {
        Arc::clone(&self.0)
    }

    async fn invoke(
        &self,
        _: Request,
    ) -> std::result::Result<CompletedInvocation, Box<FailedInvocation>> {
        unreachable!("nothing is delivered");
    }

    fn quotas(&self) -> Option<&Quotas> {
        None
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [file, len, failed_len, delayed_len] = arguments.as_slice() else {
        return Err(USAGE.into());
    };
    let number = |text: &str| {
        let parsed = text.parse::<u64>();
        parsed.map_err(|_| format!("{text} is not a number\n{USAGE}"))
    };
    let generated = generate(number(len)?, number(failed_len)?, number(delayed_len)?);
    eprintln!("fill: making the records");
    let (writes, samples) = Box::pin(generated).await?;
    eprintln!("fill: writing {} records", writes.len());
    let path = Path::new(file);
    if path
        .extension()
        .is_some_and(|extension| extension == "redb")
    {
        add_to_file(path, writes).await?;
    } else {
        let store = Box::pin(connect(path)).await?;
        commit_all(&store, writes).await?;
    }
    println!("{}", serde_json::to_string(&samples)?);
    Ok(())
}

async fn generate(len: u64, failed_len: u64, delayed_len: u64) -> Result<(Vec<Write>, Samples)> {
    let fill = WorkflowFixture {
        space: Space::default_space(),
        function_id: WORKFLOW.parse()?,
        len,
        failed_len,
        span: SPAN,
    };
    let of_workflows = tokio::task::spawn_blocking(move || fill.writes());
    let (mut writes, jobs) = Box::pin(delay_jobs(delayed_len)).await?;
    let (more, workflows) = of_workflows.await?;
    writes.extend(more);
    Ok((writes, Samples { workflows, jobs }))
}

/// Submits jobs of 200 bytes that are due in one to eight days to a store in memory. Returns its records, and samples.
async fn delay_jobs(len: u64) -> Result<(Vec<Write>, Vec<ExecutionId>)> {
    let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
    let emitter = emitter(Arc::clone(&store))?;
    let mut samples = Vec::new();
    let age_max = Duration::from_secs(DAY_SECONDS);
    for number in 0..len {
        let delay = Duration::from_secs(DAY_SECONDS + 7 * DAY_SECONDS * number / len);
        let options = Options {
            start: StartTime::After(delay),
            ..Options::default()
        };
        let request = request(REMINDER, format!("\"{number:0198}\""))?;
        let (id, _) = Box::pin(submit(emitter.jobs(), request.into(), &options, age_max)).await?;
        if number.is_multiple_of(len / 100 + 1) {
            samples.push(id);
        }
    }
    let entries = store.list("").await?.entries.into_iter();
    let writes = entries.map(|entry| Write::Put(entry.key, entry.value));
    Ok((writes.collect(), samples))
}

fn emitter(store: Arc<dyn Store>) -> Result<Emitter> {
    let body = br#"{"type":"http","provider":{"url":"http://a.example/"}}"#;
    let function = Function::parse("default", Some(REMINDER), body)?;
    let node = Acceptor(Arc::new(catalog::testing::registry([function], [])));
    let settings = Settings::default();
    let destinations = Destinations {
        settings: settings.destinations,
        post: Arc::new(Posts::default()),
        messages: Arc::new(Posts::default()),
    };
    let executions = Executions::new(store, settings.executions, "n1".into());
    Ok(Emitter::new(
        Arc::new(node),
        executions,
        new_queue(),
        new_queue(),
        destinations,
    ))
}

fn new_queue() -> Arc<MemoryQueue> {
    let limits = memory::Limits {
        len_max: 100,
        bytes_max: 64 << 20,
        function_share: 1.0,
        space_share: 1.0,
        lease_timeout: Duration::from_mins(1),
    };
    Arc::new(MemoryQueue::new(limits, memory::Meters::none()))
}

fn request(function: &str, payload: String) -> Result<Request> {
    Ok(Request {
        id: InvocationId::random(),
        space: Space::default_space(),
        function_id: function.parse()?,
        version: None,
        payload: payload.into(),
        content_type: "application/json".to_owned(),
        call: None,
        trace: TraceContext::default(),
        begun: None,
        is_from_release: false,
        is_rate_counted: false,
        is_latest_named: false,
    })
}

/// Rewrites the file of an embedded store, as a backup does. Commits would take several times as long.
async fn add_to_file(path: &Path, writes: Vec<Write>) -> Result<()> {
    let store = EmbeddedStore::open(path)?;
    let mut listing = store.list("").await?;
    drop(store);
    listing.revision.0 += 1;
    let revision = listing.revision;
    for write in writes {
        if let Write::Put(key, value) = write {
            listing.entries.push(Entry {
                key,
                value,
                revision,
            });
        }
    }
    // The file has a small cache. Of two records with one key, the later one stays.
    listing.entries.sort_by(|a, b| a.key.cmp(&b.key));
    Ok(EmbeddedStore::write_file(path, &listing)?)
}

async fn connect(file: &Path) -> Result<EtcdStore> {
    let text = std::fs::read_to_string(file)?;
    let mut settings = Settings::parse(&text, Origin::File(file.to_owned()))?;
    settings.store.etcd.operation_timeout = Duration::from_mins(1);
    Ok(EtcdStore::connect(&settings.store.etcd, &settings.cluster.id).await?)
}

async fn commit_all(store: &dyn Store, writes: Vec<Write>) -> Result<()> {
    let len = writes.len().div_ceil(TRANSACTION_LEN);
    let mut rest = writes.into_iter();
    let commits = (0..len).map(|_| {
        store.commit(Transaction {
            preconditions: Vec::new(),
            writes: rest.by_ref().take(TRANSACTION_LEN).collect(),
        })
    });
    let mut outcomes = stream::iter(commits).buffered(COMMITS_MAX).enumerate();
    while let Some((number, outcome)) = outcomes.next().await {
        outcome?;
        if (number + 1).is_multiple_of(2_000) {
            eprintln!("fill: {} % written", number * 100 / len);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use catalog::testing::TestCatalog;
    use protocol::execution;
    use workflows::{Filter, Status, Workflows};

    use super::*;

    #[tokio::test]
    async fn services_read_a_small_fill() {
        let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
        let (writes, samples) = Box::pin(generate(20, 3, 2)).await.unwrap();
        commit_all(&*store, writes).await.unwrap();
        let records = TestCatalog::start(Arc::clone(&store));
        let body = br#"{"type":"process","provider":{"command":["a"],"contract":"lambda"},"durable":true}"#;
        let function = Function::parse("default", Some(WORKFLOW), body).unwrap();
        records.catalog.create(function).await.unwrap();
        let settings = Settings::default();
        let space = Space::default_space();
        let service = Workflows::new(workflows::Args {
            settings: settings.workflows,
            bytes_max: 1 << 30,
            lambda: settings.lambda,
            node_name: "n1".into(),
            store: Arc::clone(&store),
            queue: new_queue(),
            registry: records.registry.clone(),
            catalog: records.catalog.clone(),
            packages: None,
            is_fenced: true,
        });

        assert_eq!(samples.workflows.len(), 20);
        for sample in samples.workflows {
            let start = workflows::StartOptions {
                name: Some(sample.name),
                ..workflows::StartOptions::default()
            };
            let request = request(WORKFLOW, sample.input).unwrap();
            let head = Box::pin(service.start(&request, start)).await.unwrap();
            assert_eq!(head.id, sample.id);
            assert_eq!(head.is_reduced(), head.status == Status::Succeeded);
        }
        let filter = Filter {
            statuses: Some(vec![Status::Failed]),
            ..Filter::default()
        };
        let failed = service.list(&space, &filter, None, 9).await.unwrap().heads;
        assert_eq!(failed.len(), 3);
        let timeline = service.read(&space, failed[0].id, |state| state.timeline(0, 99));
        assert_eq!(timeline.await.unwrap().operations.len(), 10);

        let executions = Executions::new(Arc::clone(&store), settings.executions, "n1".into());
        let (job, _) = executions.get(&space, samples.jobs[0]).await.unwrap();
        assert_eq!(job.status, execution::Status::Queued);
        executions.cancel(&space, job.id).await.unwrap();
        assert_eq!(store.count("parked/").await.unwrap(), 1);
    }
}
