//! Benchmarks Hearth against other programs in one run; `scripts/bench.sh` builds and starts it.

use std::io::Write;
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use benchmark::Selection;

const USAGE: &str = "bench [--list] [--all | --only ROW,...] [--against BINARY] [--rounds N] [--seconds S] [--size P]
bench publish
bench serve [--port N]
bench burn [--port N]
bench contained CORE
bench sleep ADDRESS WORKERS [--port N]
bench ask

Measures Hearth and the programs that it is compared with. Prints a table, and writes it with a chart and JSON to target/bench.
Without --all or --only, it measures the rows of docs/internals/bench.md. Exits with 1 if a row could not be measured, but not
for a missed target.

  --list            Print the names of the selected rows, and measure nothing
  --all             Measure all rows, which takes over two hours
  --only ROW,...    Measure these rows; a name may end with *
  --against BINARY  Compare the main job, warm calls or jobs with this build of hearth
  --rounds N        Run each load N times (8 for warm calls, otherwise 3)
  --seconds S       Load each side for S seconds in a round (0.4 for warm calls, otherwise 1)
  --size P          Use P percent of the data in the group_backlog_, takeover_, waiting_ and retention_ rows (100)

publish records the last run, and writes its results into docs/internals/bench.md and README.md.

serve runs the called function, which listens on --port or $PORT. ask runs a function that polls the Runtime API of AWS Lambda, at
$AWS_LAMBDA_RUNTIME_API, for its invocations. burn is like serve, but uses 10 ms of CPU time for each call.
contained is like serve, for a container: it listens on all addresses, and keeps to one core.
sleep listens on ADDRESS, and has WORKERS workers, which sleep for the number of milliseconds in the body of a request.
";

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<ExitCode> {
    let mut arguments = std::env::args().skip(1).peekable();
    if arguments.next_if(|first| first == "publish").is_some() {
        ensure!(arguments.next().is_none(), "publish takes no arguments");
        for file in benchmark::publish()? {
            print(&format!("wrote {file}\n"));
        }
        return Ok(ExitCode::SUCCESS);
    }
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
    if arguments.next_if(|first| first == "sleep").is_some() {
        let host = arguments.next().and_then(|host| host.parse().ok());
        let host = host.context("sleep needs an IPv4 address")?;
        let workers = arguments.next().and_then(|workers| workers.parse().ok());
        let workers = workers.context("sleep needs a number of workers")?;
        benchmark::serve_sleeping(host, port(arguments)?, workers).await?;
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
    let dir = report.write()?;
    print(&format!("{report}written to {}\n", dir.display()));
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
