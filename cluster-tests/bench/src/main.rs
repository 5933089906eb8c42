//! Benchmarks Hearth against nginx and the container engine in one run; `scripts/bench.sh` builds and starts it.

use std::io::Write;
use std::process::ExitCode;

use anyhow::{Context, bail};
use benchmark::Selection;

const USAGE: &str = "bench [--only ROW,...] [--rounds N] [--seconds S] [--size P]
bench serve [--port N]
bench burn [--port N]
bench ask

Measures warm calls, forwarded calls, cold starts, the loss of a node, memory and start-up, prints a table and
writes target/bench/results.json. Exits with 0 if everything was measured, whether or not the targets are met, and with 1
if a row is missing.

  --only ROW,...  measures only these rows of the table; a name may end with *
  --rounds N      how many times each load runs (5)
  --seconds S     how many seconds each load runs (1)
  --size P        the records and idle times of the retention_ rows, in percent (100)

serve runs the called function, which listens on --port or $PORT. ask runs a function that polls the Runtime API of AWS Lambda, at
$AWS_LAMBDA_RUNTIME_API, for its invocations. burn is like serve, but uses 10 ms of processor time for each call.
";

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<ExitCode> {
    let mut arguments = std::env::args().skip(1).peekable();
    if arguments.next_if(|first| first == "serve").is_some() {
        benchmark::serve(port(arguments)?).await?;
        return Ok(ExitCode::SUCCESS);
    }
    if arguments.next_if(|first| first == "burn").is_some() {
        benchmark::burn(port(arguments)?).await?;
        return Ok(ExitCode::SUCCESS);
    }
    if arguments.next_if(|first| first == "ask").is_some() {
        benchmark::probe_runtime_api().await?;
        return Ok(ExitCode::SUCCESS);
    }
    let Some(selection) = selection(arguments)? else {
        print(USAGE);
        print(&format!("\nThe rows: {}\n", benchmark::names().join(", ")));
        return Ok(ExitCode::SUCCESS);
    };
    let report = benchmark::run(&selection).await?;
    let path = report.write()?;
    print(&format!("{report}written to {}\n", path.display()));
    Ok(match report.is_complete() {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    })
}

fn selection(arguments: impl Iterator<Item = String>) -> anyhow::Result<Option<Selection>> {
    let mut selection = Selection::default();
    let mut arguments = arguments;
    while let Some(flag) = arguments.next() {
        if flag == "--help" {
            return Ok(None);
        }
        let value = arguments
            .next()
            .with_context(|| format!("{flag} needs a value\n{USAGE}"))?;
        let what = || format!("{flag} {value} is not a number");
        match flag.as_str() {
            "--only" => selection.only(&value)?,
            "--rounds" => selection.rounds(value.parse().with_context(what)?)?,
            "--seconds" => selection.seconds(value.parse().with_context(what)?)?,
            "--size" => selection.size(value.parse().with_context(what)?)?,
            _ => bail!("unknown flag {flag}\n{USAGE}"),
        }
    }
    Ok(Some(selection))
}

fn port(mut arguments: impl Iterator<Item = String>) -> anyhow::Result<u16> {
    let port = match arguments.next().as_deref() {
        None => std::env::var("PORT").context("the function needs --port or $PORT")?,
        Some("--port") => arguments.next().context("--port needs a number")?,
        Some(other) => bail!("unknown argument {other}\n{USAGE}"),
    };
    port.parse()
        .with_context(|| format!("the port {port} is not a number"))
}

fn print(text: &str) {
    let _ = std::io::stdout().write_all(text.as_bytes());
}
