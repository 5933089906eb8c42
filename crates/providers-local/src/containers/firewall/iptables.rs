//! Runs `iptables` and the other programs that change the machine's firewall.

use std::io;
use std::net::Ipv4Addr;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::process::Command;

/// How long one change may take; other programs may hold the table's lock meanwhile.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
const WAIT_FOR_LOCK: [&str; 2] = ["-w", "5"];

/// Why there are no rules.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("the network's gateway {0} is not an address of this machine")]
    GatewayNotLocal(Ipv4Addr),
    #[error("running {0}: {1}")]
    Run(&'static str, #[source] io::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("{0} took longer than {CHANGE_TIMEOUT:?}")]
    Slow(&'static str),
    #[cfg(feature = "native")]
    #[error("other programs keep changing the chain FORWARD")]
    Contended,
    #[error("{command}: {stderr}")]
    Refused { command: String, stderr: String },
}

/// Where a rule is put.
#[derive(Debug, Clone, Copy)]
pub(super) enum Position {
    First,
    Last,
}

impl Error {
    /// Whether the node lacks the right to set rules.
    pub(super) fn is_denied(&self) -> bool {
        matches!(self, Self::Refused { stderr, .. } if stderr.contains("Permission denied"))
    }
}

/// The name of a bridge's own chain, in any table.
pub(super) fn chain(bridge: &str) -> String {
    format!("HEARTH-{bridge}")
}

/// The tables of one family of addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Tables {
    Ipv4,
    #[cfg_attr(
        not(feature = "native"),
        allow(dead_code, reason = "engines route IPv6 themselves")
    )]
    Ipv6,
}

impl Tables {
    pub(super) async fn run(self, arguments: &[&str]) -> Result<String, Error> {
        let (program, _) = self.programs();
        run(program, &[&WAIT_FOR_LOCK[..], arguments].concat(), "").await
    }

    /// Whether a chain has a rule.
    pub(super) async fn has(self, chain: &str, rule: &[&str]) -> bool {
        self.run(&[&["-C", chain][..], rule].concat()).await.is_ok()
    }

    /// Adds a rule to a chain unless the chain has it.
    pub(super) async fn ensure(
        self,
        position: Position,
        chain: &str,
        rule: &[&str],
    ) -> Result<(), Error> {
        if self.has(chain, rule).await {
            return Ok(());
        }
        let command = match position {
            Position::First => "-I",
            Position::Last => "-A",
        };
        self.run(&[&[command, chain][..], rule].concat())
            .await
            .map(drop)
    }

    /// Creates a chain with these rules, or replaces its rules with them, in one step.
    pub(super) async fn replace(
        self,
        table: &str,
        chain: &str,
        rules: &[String],
    ) -> Result<(), Error> {
        let mut input = format!("*{table}\n:{chain} - [0:0]\n");
        for rule in rules {
            input.extend(["-A ", chain, " ", rule, "\n"]);
        }
        input.push_str("COMMIT\n");
        let arguments = [&WAIT_FOR_LOCK[..], &["--noflush"]].concat();
        let (_, program) = self.programs();
        run(program, &arguments, &input).await.map(drop)
    }

    fn programs(self) -> (&'static str, &'static str) {
        match self {
            Self::Ipv4 => ("iptables", "iptables-restore"),
            Self::Ipv6 => ("ip6tables", "ip6tables-restore"),
        }
    }
}

/// The value of an option in a rule as `iptables -S` writes it.
pub(super) fn option<'a>(rule: &'a str, name: &str) -> Option<&'a str> {
    let mut words = rule.split_whitespace();
    words.find(|word| *word == name)?;
    words.next().map(|value| value.trim_matches('"'))
}

/// Runs a program with this input, and returns its output.
pub(super) async fn run(
    program: &'static str,
    arguments: &[&str],
    input: &str,
) -> Result<String, Error> {
    let spawn = |path: &str| {
        Command::new(path)
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
    };
    let finished = async {
        let mut child = match spawn(program) {
            // A service's PATH may lack the directory of daemons.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                spawn(&format!("/usr/sbin/{program}"))?
            }
            child => child?,
        };
        if let Some(mut stdin) = child.stdin.take() {
            // This fails if the program has exited, whose own message says why.
            let _ = stdin.write_all(input.as_bytes()).await;
        }
        child.wait_with_output().await
    };
    let output = tokio::time::timeout(CHANGE_TIMEOUT, finished)
        .await
        .map_err(|_| Error::Slow(program))?
        .map_err(|error| Error::Run(program, error))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    Err(Error::Refused {
        command: format!("{program} {}", arguments.join(" ")),
        stderr: String::from_utf8_lossy(&output.stderr).trim().to_owned(),
    })
}
