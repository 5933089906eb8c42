//! Benchmarks Hearth against nginx and the container engine in one run; `scripts/bench.sh` builds and starts it.

use std::io::Write;
use std::process::ExitCode;

use anyhow::{Context, bail};
use benchmark::Selection;

const USAGE: &str = "bench [--list] [--only ROW,...] [--against BINARY] [--rounds N] [--seconds S] [--size P]
bench serve [--port N]
bench burn [--port N]
bench contained CORE
bench ask

Measures warm calls, forwarded calls, cold starts, the loss of a node, memory and start-up, prints a table and
writes target/bench/results.json. Exits with 0 if everything was measured, whether or not the targets are met, and with 1
if a row is missing.

  --list            prints the names of the selected rows, and measures nothing
  --only ROW,...    measures only these rows of the table; a name may end with *
  --against BINARY  compares warm calls with this build of hearth instead of nginx
  --rounds N        how many times each load runs (10 for warm calls, otherwise 5)
  --seconds S       how many seconds each side is under load in a round (0.4 for warm calls, otherwise 1)
  --size P          the records and idle times of the retention_ rows, in percent (100)

serve runs the called function, which listens on --port or $PORT. ask runs a function that polls the Runtime API of AWS Lambda, at
$AWS_LAMBDA_RUNTIME_API, for its invocations. burn is like serve, but uses 10 ms of processor time for each call.
contained is like serve, for a container: it listens on all addresses, and keeps to one core.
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
    if arguments.next_if(|first| first == "contained").is_some() {
        let core = arguments.next().and_then(|core| core.parse().ok());
        let core = core.context("contained needs the number of a core")?;
        benchmark::serve_contained(port(arguments)?, core).await?;
        return Ok(ExitCode::SUCCESS);
    }
    let (switches, options): (Vec<_>, Vec<_>) =
        arguments.partition(|word| word == "--help" || word == "--list");
    if switches.iter().any(|switch| switch == "--help") {
        print(USAGE);
        return Ok(ExitCode::SUCCESS);
    }
    let selection = Selection::parse(options)?;
    if !switches.is_empty() {
        print(&format!("{}\n", selection.rows().join("\n")));
        return Ok(ExitCode::SUCCESS);
    }
    let report = benchmark::run(&selection).await?;
    let path = report.write()?;
    print(&format!("{report}written to {}\n", path.display()));
    Ok(if report.is_complete() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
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
