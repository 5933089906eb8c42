//! `hearth cluster backup`: schedules backups, runs them on demand, and shows their status.

use std::time::{Duration, UNIX_EPOCH};

use bytesize::ByteSize;
use clap::{Args, Subcommand};
use protocol::api::{BackupReport, BackupSchedule, BackupStatus};
use protocol::reason::Reason;
use protocol::time::{duration_ms, format_duration};
use tokio::time::{Instant, sleep};

use crate::api::{Api, ApiResponse, paths};
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::options::{Options, duration};
use crate::volume;
use crate::volume::recovery_key::{self, KeyArgs};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

const EVERY_DEFAULT: Duration = Duration::from_hours(6);
const KEEP_DEFAULT: u32 = 7;
const NOT_SCHEDULED: &str = "no backups are scheduled";

#[derive(Debug, Clone, Args)]
pub(super) struct BackupArgs {
    #[command(subcommand)]
    command: Option<BackupCommand>,
}

#[derive(Debug, Clone, Subcommand)]
enum BackupCommand {
    /// Schedule encrypted backups of the store, code, images and volumes; the first time, print the recovery key
    Schedule {
        /// Absolute path of a directory on the nodes, or s3://BUCKET/PREFIX
        destination: String,

        /// Interval between backups, at least 1m [default: the current interval, or 6h]
        #[arg(long, value_name = "DURATION", value_parser = interval)]
        every: Option<Duration>,

        /// Number of backups to keep [default: the current number, or 7]
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1000))]
        keep: Option<u32>,

        /// Also keep the last backup of this many days [default: the current number, or 0]
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=1000))]
        keep_daily: Option<u32>,

        /// Also keep the last backup of this many weeks [default: the current number, or 0]
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=1000))]
        keep_weekly: Option<u32>,
    },
    /// Print the recovery key that opens all backups, and encrypt further backups under it
    Key(KeyArgs),
    /// Stop scheduled backups; existing backups are kept
    Unschedule,
    /// Back up to the scheduled destination now, and wait for the result
    Now {
        /// How long to wait; the backup continues after a timeout
        #[arg(long, value_name = "DURATION", default_value = "30m", value_parser = duration)]
        wait: Duration,
    },
}

/// Runs the subcommand, and prints the status.
///
/// # Errors
/// When a request fails, or the backup of `now` fails or does not end in time.
pub(super) async fn run(
    options: &Options,
    args: &BackupArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let api = Api::config(options)?;
    let response = match &args.command {
        None => api.request(paths::backups().get()).await?,
        Some(BackupCommand::Schedule {
            destination,
            every,
            keep,
            keep_daily,
            keep_weekly,
        }) => {
            let previous = api.fetch(paths::backups().get()).await?.status;
            let (current_every, current_keep) = previous
                .as_ref()
                .map_or((EVERY_DEFAULT, KEEP_DEFAULT), |status| {
                    (Duration::from_millis(status.every_ms), status.keep)
                });
            let schedule = BackupSchedule {
                destination: destination.clone(),
                every_ms: Some(duration_ms(every.unwrap_or(current_every))),
                keep: Some(keep.unwrap_or(current_keep)),
                keep_daily: *keep_daily,
                keep_weekly: *keep_weekly,
            };
            let call = || paths::backup_schedule().put().json(&schedule);
            let response = match api.request(call()).await {
                Err(failure) if failure.has_reason(Reason::RecoveryKeyRequired) => {
                    Box::pin(recovery_key::hand_over(&api, console)).await?;
                    api.request(call()).await?
                }
                response => response?,
            };
            if let Some(previous) = &previous {
                writeln!(
                    console.err,
                    "replaced the schedule: {}",
                    describe_schedule(previous)
                )?;
            }
            response
        }
        Some(BackupCommand::Key(args)) => {
            return Box::pin(recovery_key::run(options, args, console)).await;
        }
        Some(BackupCommand::Unschedule) => {
            let response = api.request(paths::backup_schedule().delete()).await?;
            if response.is_unchanged() {
                writeln!(console.err, "nothing changed: there was no schedule")?;
            }
            api.request(paths::backups().get()).await?
        }
        Some(BackupCommand::Now { wait }) => Box::pin(back_up(&api, *wait, console)).await?,
    };
    if options.json {
        return Ok(console.json(&response.text())?);
    }
    let status = response.json::<BackupReport>()?.status;
    let text = status.as_ref().map(describe);
    Ok(console.text(text.as_deref().unwrap_or(NOT_SCHEDULED))?)
}

/// Requests a backup, and returns the status after it has succeeded.
async fn back_up(
    api: &Api,
    wait: Duration,
    console: &mut Console<'_>,
) -> Result<ApiResponse, Failure> {
    let deadline = Instant::now() + wait;
    let unscheduled = || {
        Failure::new(
            Exit::Failed,
            "the schedule was removed while waiting for the backup",
        )
    };
    let request = paths::backups().post();
    let accepted = api.fetch(request).await?;
    let requested = accepted.status.ok_or_else(unscheduled)?.requested;
    loop {
        let response = api.request(paths::backups().get()).await?;
        let status = response.json::<BackupReport>()?.status;
        let status = status.filter(|status| status.requested >= requested);
        let status = status.ok_or_else(unscheduled)?;
        if status.served >= requested {
            if let Some(error) = status.last_error {
                let message = format!("the backup failed: {error}");
                return Err(Failure::new(Exit::Failed, message));
            }
            volume::wait_for_backups(api, requested, deadline, console).await?;
            if status.missing_code_count > 0 {
                let warnings = status.warnings.join("; ");
                let message = format!("the backup was written, but is incomplete: {warnings}");
                return Err(Failure::new(Exit::Failed, message)
                    .hint("start the nodes that are down, or deploy the code again"));
            }
            return Ok(response);
        }
        if Instant::now() >= deadline {
            let wait = format_duration(wait);
            let message = format!("the backup did not finish within {wait}");
            return Err(Failure::new(Exit::Failed, message)
                .hint("the backup continues; check its status with `hearth cluster backup`"));
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn describe_schedule(status: &BackupStatus) -> String {
    let every = format_duration(Duration::from_millis(status.every_ms));
    let destination = &status.destination;
    let keep = status.keep;
    let mut parts = vec![format!("every {every} to {destination}, keeping {keep}")];
    for (count, tier) in [(status.keep_daily, "daily"), (status.keep_weekly, "weekly")] {
        if count > 0 {
            parts.push(format!("{count} {tier}"));
        }
    }
    parts.join(" + ")
}

fn describe(status: &BackupStatus) -> String {
    let mut lines = vec![format!("schedule:    {}", describe_schedule(status))];
    if let (Some(at), Some(node), Some(location)) =
        (status.last_success_at, &status.node, &status.location)
    {
        let at = time(at);
        let size = ByteSize(status.bytes);
        let count = status.code_count;
        lines.push(format!("last backup: {at} by node {node}, {size}"));
        lines.push(format!("location:    {location}"));
        lines.push(format!("code files:  {count}"));
        let encrypted = if status.is_encrypted {
            "yes"
        } else {
            "no; upgrade all nodes, and run `hearth cluster backup key`"
        };
        lines.push(format!("encrypted:   {encrypted}"));
    } else {
        lines.push("last backup: none yet".to_owned());
    }
    for warning in &status.warnings {
        lines.push(format!("warning:     {warning}"));
    }
    if let (Some(at), Some(error)) = (status.last_attempt_at, &status.last_error) {
        lines.push(format!("failed:      {}, {error}", time(at)));
    }
    if let Some(node) = &status.running_on {
        lines.push(format!("running:     on node {node}"));
    }
    lines.join("\n")
}

fn time(ms: u64) -> String {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(ms)).to_string()
}

fn interval(text: &str) -> Result<Duration, String> {
    let every = duration(text)?;
    if every < Duration::from_mins(1) {
        return Err("expected at least 1m".to_owned());
    }
    Ok(every)
}

#[cfg(test)]
mod tests {
    use crate::testing::{Server, check_ok, parse};

    const WAITING: &str = r#"{"status":{"requested":2,"served":1,"lastError":"earlier"}}"#;

    #[test]
    fn schedule_sends_its_defaults_and_prints_the_status() {
        let body = r#"{"status":{"destination":"/b","everyMs":21600000,"keep":7}}"#;
        let server = Server::new(&[("200 OK", &[], r#"{"status":null}"#), ("200 OK", &[], body)]);
        check_ok(
            &server.run("cluster backup schedule /b"),
            "schedule:    every 6h to /b, keeping 7\nlast backup: none yet\n",
        );
        let request = server.last_request();
        assert_eq!(request.line, "PUT /v1/cluster/backups/schedule");
        assert_eq!(
            request.body,
            r#"{"destination":"/b","everyMs":21600000,"keep":7}"#
        );
        assert!(parse("cluster backup schedule /b --every 10s").is_err());
        assert!(parse("cluster backup schedule /b --keep 0").is_err());
    }

    #[test]
    fn first_schedule_prints_the_recovery_key_and_sends_it_back() {
        let key = r#"{"password":"the-key"}"#;
        let reason = ["x-hearth-reason: recovery_key_required"];
        let server = Server::new(&[
            ("200 OK", &[], r#"{"status":null}"#),
            ("409 Conflict", &reason, r#"{"errors":[{"message":"no"}]}"#),
            ("200 OK", &[], key),
            ("204 No Content", &[], ""),
            ("200 OK", &[], r#"{"status":{"destination":"/b"}}"#),
        ]);
        let outcome = server.run("cluster backup schedule /b");
        assert_eq!(outcome.code, 0, "{outcome:?}");
        assert!(outcome.err.contains("recovery key: the-key"), "{outcome:?}");
        let requests = server.requests();
        assert_eq!(requests[3].line, "PUT /v1/cluster/backups/password");
        assert_eq!(requests[3].body, key);
        assert_eq!(requests[4].line, "PUT /v1/cluster/backups/schedule");
    }

    #[test]
    fn schedule_sends_and_prints_daily_and_weekly_retention() {
        let body = r#"{"status":{"destination":"/b","keep":7,"keepDaily":14,"keepWeekly":8}}"#;
        let server = Server::new(&[("200 OK", &[], body)]);
        let outcome = server.run("cluster backup schedule /b --keep-daily 14 --keep-weekly 8");
        assert!(
            outcome.out.contains("keeping 7 + 14 daily + 8 weekly"),
            "{outcome:?}"
        );
        let sent = server.requests().pop().unwrap().body;
        assert!(sent.contains(r#""keepDaily":14,"keepWeekly":8"#), "{sent}");
    }

    #[test]
    fn now_reports_the_result_of_its_own_request() {
        let taken = r#"{"status":{"requested":2,"served":2,"lastSuccessAt":1000,"node":"n1","location":"/b/1"}}"#;
        let failed = r#"{"status":{"requested":2,"served":2,"lastError":"disk full"}}"#;
        let incomplete = r#"{"status":{"requested":2,"served":2,"missingCodeCount":1,"warnings":["it lacks x"]}}"#;
        for (last, code, expected) in [
            (incomplete, 1, "is incomplete: it lacks x"),
            (taken, 0, "1970-01-01T00:00:01Z by node n1"),
            (failed, 1, "the backup failed: disk full"),
            (r#"{"status":null}"#, 1, "the schedule was removed"),
            (WAITING, 1, "did not finish within 1ms"),
        ] {
            let answers = [
                ("202 Accepted", &[][..], WAITING),
                ("200 OK", &[], last),
                ("200 OK", &[], r#"{"volumes":[]}"#),
            ];
            let server = Server::new(
                &answers[..if code == 0 || last == incomplete {
                    3
                } else {
                    2
                }],
            );
            let outcome = server.run("cluster backup now --wait 1ms");
            assert_eq!(outcome.code, code, "{outcome:?}");
            let printed = format!("{}{}", outcome.out, outcome.err);
            assert!(printed.contains(expected), "{printed}");
        }
    }

    #[test]
    fn new_destination_keeps_the_interval_and_the_number() {
        let body = r#"{"status":{"destination":"/a","everyMs":3600000,"keep":3}}"#;
        let server = Server::new(&[("200 OK", &[], body)]);
        server.run("cluster backup schedule /b");
        let sent = server.last_request().body;
        assert!(sent.contains(r#""everyMs":3600000,"keep":3"#), "{sent}");
    }

    #[test]
    fn default_does_not_shorten_the_retention() {
        let server = Server::new(&[(
            "200 OK",
            &[],
            r#"{"status":{"destination":"/b","keep":30}}"#,
        )]);
        for (option, expected) in [("--every 1h", r#""keep":30"#), ("--keep 7", r#""keep":7"#)] {
            let outcome = server.run(&format!("cluster backup schedule /b {option}"));
            assert!(outcome.err.contains("keeping 30"), "{outcome:?}");
            let sent = server.requests().pop().unwrap().body;
            assert!(sent.contains(expected), "{sent}");
        }
    }
}
