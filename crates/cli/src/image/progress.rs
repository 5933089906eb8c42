//! Shows the progress of a transfer: a bar on a terminal, and occasional log lines otherwise.

use std::io::Write;
use std::time::Duration;

use bytesize::ByteSize;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressFinish, ProgressStyle};
use protocol::image::PullProgress;
use tokio::time::{Instant, timeout};

use crate::failure::Failure;

/// The time until the first line. It doubles with each line, so that a log stays short.
const PAUSE_MIN: Duration = Duration::from_secs(10);
/// Well below the ten minutes of silence after which some CI systems kill a job.
const PAUSE_MAX: Duration = Duration::from_mins(1);

/// The progress of one step.
#[derive(Debug)]
pub(crate) struct Progress {
    /// The step in messages, such as `sending`.
    step: &'static str,
    began: Instant,
    /// Counts the bytes, also while it is hidden.
    pub(super) bar: ProgressBar,
}

impl Progress {
    /// A step of unknown size.
    pub(crate) fn new(step: &'static str) -> Self {
        let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::hidden());
        let began = Instant::now();
        Self { step, began, bar }
    }

    /// Creates a step of known size, with a progress bar if stderr is a terminal.
    pub(crate) fn with_bytes(step: &'static str, bytes: u64, is_watched: bool) -> Self {
        let target = if is_watched {
            ProgressDrawTarget::stderr()
        } else {
            ProgressDrawTarget::hidden()
        };
        let template = "{msg}: {bytes} of {total_bytes}{prefix} [{bar:40}] {eta} left";
        let style =
            ProgressStyle::with_template(template).expect("the template has only known keys");
        let bar = ProgressBar::with_draw_target(Some(bytes), target)
            .with_style(style.progress_chars("=> "))
            .with_message(step)
            .with_finish(ProgressFinish::AndClear);
        let began = Instant::now();
        Self { step, began, bar }
    }

    /// Shows how far a pull has come.
    pub(crate) fn show_pull(&self, pull: PullProgress) {
        self.bar.set_length(pull.bytes_total);
        self.bar.set_position(pull.bytes);
        let layers = format!(", {} of {} layers", pull.layers, pull.layers_total);
        self.bar.set_prefix(layers);
    }

    /// Awaits `work`, logging progress to `err` if no bar is visible.
    ///
    /// # Errors
    /// When the work fails.
    pub(crate) async fn track<T>(
        &self,
        mut work: impl Future<Output = Result<T, Failure>> + Unpin,
        err: &mut (dyn Write + Send),
    ) -> Result<T, Failure> {
        let mut pause = PAUSE_MIN;
        loop {
            if let Ok(result) = timeout(pause, &mut work).await {
                self.bar.finish_and_clear();
                return result;
            }
            if self.bar.is_hidden() {
                // A closed stream is no reason to abandon the work.
                let _ = writeln!(err, "{}", self.describe(self.began.elapsed()));
            }
            pause = PAUSE_MAX.min(pause * 2);
        }
    }

    fn describe(&self, elapsed: Duration) -> String {
        let line = format!("still {} after {} s", self.step, elapsed.as_secs());
        let Some(total) = self.bar.length() else {
            return line;
        };
        let done = ByteSize(self.bar.position());
        let total = ByteSize(total);
        format!("{line}: {done} of {total}{}", self.bar.prefix())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What a step of this many seconds writes to a log.
    async fn log_of(progress: &Progress, seconds: u64) -> String {
        let work = Box::pin(async {
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            Ok(())
        });
        let mut err = Vec::<u8>::new();
        progress.track(work, &mut err).await.unwrap();
        String::from_utf8(err).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn slow_step_writes_few_lines_to_a_log() {
        assert_eq!(log_of(&Progress::new("saving"), 9).await, "");
        let log = log_of(&Progress::new("saving"), 11).await;
        assert_eq!(log, "still saving after 10 s\n");

        let sending = Progress::with_bytes("sending", 900, false);
        sending.bar.inc(300);
        let log = log_of(&sending, 600).await;
        let first = "still sending after 10 s: 300 B of 900 B";
        assert_eq!(log.lines().next(), Some(first));
        assert_eq!(log.lines().count(), 11, "{log}");

        let pulling = Progress::with_bytes("pulling", 0, false);
        pulling.show_pull(PullProgress {
            bytes: 300,
            bytes_total: 900,
            layers: 1,
            layers_total: 4,
        });
        let log = log_of(&pulling, 11).await;
        assert_eq!(
            log,
            "still pulling after 10 s: 300 B of 900 B, 1 of 4 layers\n"
        );
    }
}
