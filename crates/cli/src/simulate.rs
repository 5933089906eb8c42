//! `hearth simulate`: replays recorded calls, and compares how long idle instances are kept.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use scaling::simulate::{Outcome, Policy, simulate};
use scaling::trace::Trace;

use crate::console::{Console, shown};
use crate::failure::Failure;
use crate::options::{self, Options};
use crate::table::table;

const EXAMPLES: &str = "\
The trace is a CSV file with one row per call, and commas or semicolons between the columns. Its first line names the columns \
`func`, `end_timestamp` and `duration`, and optionally `app` and `memory_mb`. Times are in seconds, written as in 1234.5.

Policies:
  adaptive     what nodes do for functions without `scaling.idleSeconds`
  adaptive-2x  the same with twice the memory
  fixed-10m    instances stop after 10 minutes without a call

Examples:
  hearth simulate --trace calls.csv
  hearth simulate --trace calls.csv --idle 5m --idle 1h --memory-share 1 -o json";

#[derive(Debug, Clone, Args)]
#[command(after_help = EXAMPLES)]
pub struct SimulateArgs {
    /// File with the calls, `-` for standard input
    #[arg(long, value_name = "FILE")]
    trace: PathBuf,

    /// Idle timeout for a fixed policy; repeatable
    #[arg(long, value_name = "DURATION", value_parser = options::duration, default_value = "10m")]
    idle: Vec<Duration>,

    /// Memory budget for the adaptive policy, as a multiple of what a fixed 10-minute timeout uses; repeatable
    #[arg(long, value_name = "NUMBER", value_parser = share, default_values = ["0.5", "1", "2"])]
    memory_share: Vec<f64>,

    /// Duration of a cold start
    #[arg(long, value_name = "DURATION", value_parser = options::duration, default_value = "250ms")]
    start_time: Duration,
}

/// Replays a trace with each policy, and prints what it costs.
///
/// # Errors
/// When the file cannot be read, or is no trace.
pub(crate) fn run(
    options: &Options,
    args: &SimulateArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let text = console.read_large(&args.trace)?;
    let trace = Trace::parse(&text)
        .map_err(|error| Failure::usage(format!("{}: {error}", shown(&args.trace))))?;
    let fixed = args.idle.iter().map(|idle| Policy::Fixed {
        idle: idle.as_secs_f64(),
    });
    let shares = args.memory_share.iter();
    let adaptive = shares.map(|share| Policy::Adaptive {
        memory_share: *share,
    });
    let start_time = args.start_time.as_secs_f64();
    let outcomes: Vec<Outcome> = fixed
        .chain(adaptive)
        .map(|policy| simulate(&trace, policy, start_time))
        .collect();
    if options.json {
        let text = serde_json::to_string(&outcomes).map_err(std::io::Error::other)?;
        return Ok(console.json(&text)?);
    }
    let rows = outcomes.iter().map(|outcome| {
        [
            outcome.policy.clone(),
            outcome.cold_starts.to_string(),
            format!("{:.1}", outcome.memory_gb_hours),
            outcome.starts.to_string(),
            outcome.calls.to_string(),
        ]
    });
    let heading = ["POLICY", "COLD STARTS", "GB HOURS", "STARTS", "CALLS"];
    Ok(console.text(&table(heading, rows))?)
}

fn share(text: &str) -> Result<f64, String> {
    let share = text
        .parse()
        .ok()
        .filter(|share| (0.01..=100.0).contains(share));
    share.ok_or_else(|| "expected a number from 0.01 to 100".to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::testing::{check_ok, parse, run_line};

    /// A call each half hour, which runs for a second.
    fn trace() -> String {
        let header = "app,func,end_timestamp,duration,memory_mb\n".to_owned();
        (1..=48).fold(header, |text, call| {
            text + &format!("a,f,{}.0,1.0,1024\n", call * 1800)
        })
    }

    #[test]
    fn policies_are_compared_as_table_and_json() {
        let outcome = run_line("simulate --trace -", &trace(), false);
        assert_eq!(outcome.code, 0, "{}", outcome.err);
        let words: Vec<&str> = outcome.out.split_whitespace().collect();
        let names = words
            .iter()
            .filter(|word| word.contains('-') || **word == "adaptive");
        let expected = ["fixed-10m", "adaptive-0.5x", "adaptive", "adaptive-2x"];
        assert_eq!(names.copied().collect::<Vec<_>>(), expected);

        let line = "simulate --trace - --idle 5m --memory-share 1 -o json";
        let outcome = run_line(line, &trace(), false);
        let found: Value = serde_json::from_str(&outcome.out).unwrap();
        assert_eq!(found[0]["policy"], "fixed-5m");
        assert_eq!(found[0]["cold_starts"], json!(48));
        assert!(found[0]["memory_gb_hours"].as_f64().unwrap() > 3.9);
        assert_eq!(found[1]["policy"], "adaptive");
        assert!(found[1]["cold_starts"].as_u64().unwrap() < 10, "{found}");
    }

    #[test]
    fn unicode_text_of_a_spreadsheet_gives_the_same_result() {
        let table = trace().replace(',', ";").to_uppercase();
        let text = format!("\u{feff}{table}").replace('\n', "\r\n");
        let bytes: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), bytes).unwrap();
        let line = format!("simulate --trace {}", file.path().display());
        let plain = run_line("simulate --trace -", &trace(), false);
        check_ok(&run_line(&line, "", false), &plain.out);
    }

    #[test]
    fn invalid_trace_is_named() {
        for (text, expected) in [
            ("func,duration,end_timestamp", "there are no calls"),
            ("func,duration\nf,1", "the column end_timestamp is missing"),
            (
                "func,duration,end_timestamp\nf,one,2",
                "line 2: duration is \"one\"",
            ),
        ] {
            let outcome = run_line("simulate --trace -", text, false);
            assert_eq!((outcome.code, outcome.out.as_str()), (64, ""), "{text}");
            assert!(outcome.err.contains(expected), "{}", outcome.err);
        }
        assert!(parse("simulate").is_err());
        assert!(parse("simulate --trace a --memory-share 0").is_err());
    }
}
