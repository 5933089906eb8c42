//! The `stdio` contract: stdout is the result, stderr is stored as output, exit code 0 is success. A caller that asks for the
//! output gets all that was printed, in the order in which it arrived, however the run ended. With `logOutput`, stdout is stored as
//! output too.

use std::time::Duration;

use bytes::BytesMut;
use protocol::invocation::{AnswerRule, Body, Outcome, RunExit};
use protocol::{Function, Invocation, Reply};
use providers::Error;
use providers::headers::timeout_error;
use providers::output::{Pipes, Stream, Writer, now_us};
use tokio::io::AsyncRead;

/// The output of one run so far.
#[derive(Debug)]
pub struct Run {
    result: BytesMut,
    answer_bytes_max: usize,
    /// Whether the result is everything printed, on stdout and stderr.
    is_output: bool,
    /// Whether stdout also goes to the function's logs.
    logs_stdout: bool,
    /// Bytes that were printed beyond the limit of an output.
    cut_bytes: u64,
    output: Writer,
}

impl Run {
    pub fn new(
        function: &Function,
        invocation: &Invocation,
        answer_bytes_max: usize,
        output: Writer,
    ) -> Self {
        let call = invocation.call.as_deref();
        Self {
            result: BytesMut::new(),
            answer_bytes_max,
            is_output: call.is_some_and(|call| call.answer == AnswerRule::Output),
            logs_stdout: function.logs_output(),
            cut_bytes: 0,
            output,
        }
    }

    /// Reads the output of a program until both pipes have ended.
    ///
    /// # Errors
    /// When the result exceeds its limit.
    pub async fn read(
        &mut self,
        stdout: impl AsyncRead + Unpin,
        stderr: impl AsyncRead + Unpin,
    ) -> Result<(), Error> {
        let mut pipes = Pipes::new(stdout, stderr);
        while let Some((stream, piece)) = pipes.next().await {
            match stream {
                Stream::Stdout => self.stdout(piece).await?,
                Stream::Stderr | Stream::Hearth | Stream::Platform | Stream::Extension => {
                    self.stderr(piece).await;
                }
            }
        }
        Ok(())
    }

    /// Adds a piece of stdout.
    ///
    /// # Errors
    /// When the result exceeds its limit. An output, or a result that is logged, is truncated instead.
    pub async fn stdout(&mut self, piece: &[u8]) -> Result<(), Error> {
        if self.logs_stdout {
            self.append_output(piece);
            self.output
                .write_paced(Stream::Stdout, piece, now_us())
                .await;
            return Ok(());
        }
        if self.is_output {
            self.append_output(piece);
            if self.cut_bytes > 0 {
                self.output.discard(piece.len()).wait().await;
            }
            return Ok(());
        }
        if self.result.len() + piece.len() > self.answer_bytes_max {
            return Err(Error::AnswerTooLarge {
                bytes_max: self.answer_bytes_max as u64,
            });
        }
        self.result.extend_from_slice(piece);
        Ok(())
    }

    /// Adds a piece of stderr.
    pub async fn stderr(&mut self, piece: &[u8]) {
        if self.is_output {
            self.append_output(piece);
        }
        self.output
            .write_paced(Stream::Stderr, piece, now_us())
            .await;
    }

    /// The reply of a run that exited by itself. `note` says why it was killed, if it was.
    ///
    /// # Errors
    /// [`Error::Failed`] with an exit code other than 0, unless the output was asked for.
    pub fn finish(mut self, exit_code: i64, note: Option<&str>) -> Result<Reply, Error> {
        self.output.flush();
        let is_ok = exit_code == 0;
        if !is_ok {
            let exit = describe_exit(exit_code, note, "");
            self.add_notice(&format!("the instance ended with {exit}"));
        }
        if self.is_output {
            let (outcome, why) = if is_ok {
                (Outcome::Ok, None)
            } else {
                (Outcome::Failed, Some(describe_exit(exit_code, note, "")))
            };
            return Ok(self.output_reply(outcome, Some(exit_code), why));
        }
        if is_ok {
            if self.cut_bytes > 0 {
                let max = self.answer_bytes_max;
                self.add_notice(&format!("the result was truncated to {max} bytes"));
            }
            return Ok(Reply {
                status: 200,
                body: Body::Whole(self.result.freeze()),
                ..Reply::default()
            });
        }
        Err(Error::Failed {
            why: describe_exit(exit_code, note, &self.output.tail()),
            answered: None,
        })
    }

    /// The reply of a run that is stopped at its time limit.
    ///
    /// # Errors
    /// [`Error::TimedOut`], unless the output was asked for.
    pub fn stop(mut self, limit: Duration) -> Result<Reply, Error> {
        self.output.flush();
        let error = timeout_error(limit);
        self.add_notice(&error.to_string());
        if self.is_output {
            Ok(self.output_reply(Outcome::Timeout, None, Some(error.to_string())))
        } else {
            Err(error)
        }
    }

    /// Adds a line of the node to the function's output.
    fn add_notice(&self, text: &str) {
        self.output.log().add_notice(now_us(), text);
    }

    fn append_output(&mut self, piece: &[u8]) {
        let room = self.answer_bytes_max - self.result.len();
        let (kept, cut) = piece.split_at(piece.len().min(room));
        self.result.extend_from_slice(kept);
        self.cut_bytes += cut.len() as u64;
    }

    fn output_reply(self, outcome: Outcome, exit_code: Option<i64>, why: Option<String>) -> Reply {
        let ended = RunExit {
            outcome,
            exit_code,
            why,
            cut_bytes: self.cut_bytes,
        };
        Reply {
            status: 200,
            body: Body::Whole(self.result.freeze()),
            ended: Some(Box::new(ended)),
            ..Reply::default()
        }
    }
}

/// Describes an exit: `exit code 3, out of memory: the end of its output`.
pub fn describe_exit(exit_code: i64, note: Option<&str>, tail: &str) -> String {
    let mut text = format!("exit code {exit_code}");
    if let Some(note) = note {
        text.push_str(", ");
        text.push_str(note);
    }
    if !tail.is_empty() {
        text.push_str(": ");
        text.push_str(tail);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(exit_code: i64, note: Option<&str>, tail: &str, expected: &str) {
        assert_eq!(describe_exit(exit_code, note, tail), expected);
    }

    #[test]
    fn exit_is_described_with_code_note_and_output() {
        check(3, None, "", "exit code 3");
        check(3, None, "no such file", "exit code 3: no such file");
        check(
            137,
            Some("out of memory"),
            "",
            "exit code 137, out of memory",
        );
    }
}
