//! Upgrades three nodes under load behind haproxy, and exits with 1 if a request or a deploy failed, work was lost or ran out of order,
//! or a volume lost its data. `scripts/test-upgrade.sh` runs it with the `hearth` of an earlier commit.

use std::io::Write;
use std::process::ExitCode;

use anyhow::Context;
use cluster_tests::history::upgrade;

#[tokio::main]
async fn main() -> anyhow::Result<ExitCode> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let [old] = arguments.as_slice() else {
        anyhow::bail!("expected the path of the earlier hearth, see scripts/test-upgrade.sh");
    };
    let old = std::fs::canonicalize(old).with_context(|| format!("find {old}"))?;
    let workflow = std::env::current_exe()?.with_file_name("workflow");
    let outcome = Box::pin(upgrade::run(&old, &workflow, print_line)).await?;
    print_line(outcome.to_string().trim_end());
    Ok(if outcome.is_ok() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

fn print_line(text: &str) {
    let _ = writeln!(std::io::stdout(), "{text}");
}
