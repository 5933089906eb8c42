//! Has the cluster run the build steps of a function, and prints their output.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use manifest::{Manifest, SecretSource, Step};
use protocol::Space;
use protocol::build::{BuildSecret, BuildSupport, BuiltStep, StepEvent, StepRequest};
use protocol::one_off::JsonLines;
use protocol::time::format_duration;
use reqwest::StatusCode;
use tokio::time::{Instant, timeout};

use super::pulled::Draft;
use crate::api::{Api, paths};
use crate::build::Source;
use crate::build::layer::{Layer, ROOT};
use crate::console::Console;
use crate::failure::{Exit, Failure};

/// Output without a line break is printed when it reaches this length.
const LINE_BYTES_MAX: usize = 16 << 10;

/// The steps of a function, each with the files that it copies.
pub(super) struct Steps<'a> {
    function: &'a Manifest,
    staged: Vec<(Step, Layer)>,
}

/// Prints what one step does.
struct StepLog {
    /// For example `step 2/3 of web`.
    title: String,
    /// The step's summary, until it has been printed.
    summary: Option<String>,
    /// The output since the last line break.
    partial: Vec<u8>,
}

/// Returns why the cluster cannot run steps, or `None` if it can.
pub(super) async fn why_unsupported(api: &Api, space: &Space) -> Result<Option<String>, Failure> {
    let response = api.call(paths::build_support(space).get()).await?;
    // A node tells a member that an unknown route is forbidden.
    let may_be_unknown = matches!(
        response.status,
        StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED | StatusCode::FORBIDDEN
    );
    if may_be_unknown && response.failure().reason.is_none() {
        return Ok(Some("the node runs an older version of Hearth".to_owned()));
    }
    let BuildSupport { available, reason } = response.accept()?.json()?;
    Ok((!available).then(|| reason.unwrap_or_default()))
}

impl<'a> Steps<'a> {
    pub(super) fn stage(function: &'a Manifest) -> Result<Self, Failure> {
        let mut staged = Vec::new();
        for step in function.steps() {
            let layer = Layer::of_steps("scratch", ROOT, function, std::slice::from_ref(&step))?;
            staged.push((step, layer));
        }
        Ok(Self { function, staged })
    }

    /// For each step, a hash of all its inputs except the layers below it and the values of secrets.
    pub(super) fn hashes(&self) -> Vec<String> {
        self.staged.iter().map(|(_, layer)| layer.tag()).collect()
    }

    /// Like [`Layer::copies`], for all steps.
    pub(super) fn copies(&self) -> Vec<(&str, PathBuf)> {
        self.staged
            .iter()
            .flat_map(|(_, layer)| layer.copies())
            .collect()
    }

    /// The number of layers that the first `count` steps add.
    pub(super) fn layer_count(&self, count: usize) -> usize {
        let steps = self.staged.iter().take(count);
        steps
            .map(|(step, _)| {
                usize::from(!step.copy.is_empty()) + usize::from(!step.command.is_empty())
            })
            .sum()
    }

    /// Adds the steps to an image that already has the layers of the first `reused` ones.
    ///
    /// # Errors
    /// When a step fails, or the connection to its node is lost.
    pub(super) async fn run(
        &self,
        api: &Api,
        space: &Space,
        draft: &mut Draft<'_>,
        reused: usize,
        source: &Source,
        console: &mut Console<'_>,
    ) -> Result<(), Failure> {
        for (index, (step, copy)) in self.staged.iter().enumerate() {
            let mut log = StepLog {
                title: format!(
                    "step {}/{} of {}",
                    index + 1,
                    self.staged.len(),
                    self.function.id()
                ),
                summary: Some(step.summary.clone()),
                partial: Vec::new(),
            };
            if index < reused {
                log.announce(" is cached", console)?;
                continue;
            }
            draft.add_files(copy, console).await?;
            if step.command.is_empty() {
                log.announce("", console)?;
                continue;
            }
            let request = StepRequest {
                secrets: read_secrets(step)?,
                no_cache: source.no_cache,
                ..draft.step_request(step)
            };
            let limit = source.build_timeout;
            let built = timeout(
                limit,
                Box::pin(run_command(api, space, &request, &mut log, console)),
            )
            .await;
            log.print_partial(console)?;
            let built = built.unwrap_or_else(|_| {
                let message = format!("it did not finish within {}", format_duration(limit));
                Err(Failure::new(Exit::Failed, message)
                    .hint("set a longer limit with --build-timeout"))
            });
            draft.add_step(built.map_err(|failure| {
                let what = format!("failed, and nothing was deployed: {}", failure.message);
                let message = self.function.step_error(index, &what).message;
                Failure { message, ..failure }
            })?);
        }
        Ok(())
    }
}

async fn run_command(
    api: &Api,
    space: &Space,
    request: &StepRequest,
    log: &mut StepLog,
    console: &mut Console<'_>,
) -> Result<BuiltStep, Failure> {
    let began = Instant::now();
    let mut response = api
        .open(paths::build_step(space).post().json(request))
        .await?;
    let mut lines = JsonLines::default();
    loop {
        let event: StepEvent = api
            .next_line(&mut response, &mut lines)
            .await
            .map_err(|why| {
                Failure::new(Exit::Unreachable, format!("its node was lost: {why}"))
                    .hint("run the command again; the steps that finished are cached")
            })?;
        let is_cached = matches!(&event, StepEvent::Built(built) if built.is_cached);
        log.announce(if is_cached { " is cached" } else { "" }, console)?;
        match event {
            StepEvent::Output(bytes) => log.print_output(&bytes, console)?,
            StepEvent::Note(note) => writeln!(console.err, "{}: {note}", log.title)?,
            StepEvent::Error(why) => return Err(Failure::new(Exit::Failed, why)),
            StepEvent::Built(built) => {
                log.print_partial(console)?;
                if !is_cached {
                    writeln!(
                        console.err,
                        "{} finished in {:.1?}",
                        log.title,
                        began.elapsed()
                    )?;
                }
                return Ok(built);
            }
        }
    }
}

fn read_secrets(step: &Step) -> Result<BTreeMap<String, BuildSecret>, Failure> {
    let mut secrets = BTreeMap::new();
    for (name, source) in &step.secrets {
        let value = match source {
            // The variable's own error would quote its value.
            SecretSource::Variable(variable) => {
                std::env::var(variable).map_err(|_| format!("{variable} is not UTF-8"))
            }
            SecretSource::File(path) => std::fs::read_to_string(path)
                .map_err(|error| format!("{}: {error}", path.display())),
        };
        let value = value
            .map_err(|why| Failure::usage(format!("cannot read build secret {name}: {why}")))?;
        secrets.insert(name.clone(), BuildSecret(value));
    }
    Ok(secrets)
}

impl StepLog {
    /// Prints the step's first line, unless it has been printed.
    fn announce(&mut self, state: &str, console: &mut Console<'_>) -> io::Result<()> {
        match self.summary.take() {
            Some(summary) => writeln!(console.err, "{}{state}: {summary}", self.title),
            None => Ok(()),
        }
    }

    /// Prints complete lines, because a piece of output may end within a character or an escape sequence.
    fn print_output(&mut self, bytes: &[u8], console: &mut Console<'_>) -> io::Result<()> {
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.partial.extend_from_slice(piece);
            if piece.ends_with(b"\n") || self.partial.len() >= LINE_BYTES_MAX {
                self.print_partial(console)?;
            }
        }
        Ok(())
    }

    /// Prints a line without colours, and only in its final state if a progress meter redrew it.
    fn print_partial(&mut self, console: &mut Console<'_>) -> io::Result<()> {
        if self.partial.is_empty() {
            return Ok(());
        }
        let bytes = std::mem::take(&mut self.partial);
        let text = String::from_utf8_lossy(&bytes);
        let line = text.trim_end().rsplit('\r').next().unwrap_or_default();
        writeln!(console.err, "  {}", ::console::strip_ansi_codes(line))
    }
}
