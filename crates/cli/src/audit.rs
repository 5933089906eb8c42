//! `hearth audit`: lists who changed what.

use clap::Args;
use serde_json::{Value, json};

use crate::api::{Api, paths};
use crate::console::Console;
use crate::execution::format_time;
use crate::failure::Failure;
use crate::function::logs::{check_period, time_ms};
use crate::options::Options;
use crate::records::text;
use crate::table::table;

/// Entries per request.
const PAGE_LEN: usize = 1000;

#[derive(Debug, Clone, Args)]
pub struct AuditArgs {
    /// Include changes to all spaces, to users and to the cluster (admins only)
    #[arg(long)]
    pub(crate) all: bool,

    /// Show changes since this time: an age such as `30s` or `2h`, or a UTC timestamp such as `2027-01-31T03:00:00Z`
    #[arg(long, value_name = "TIME", value_parser = time_ms)]
    since: Option<u64>,

    /// Show changes until this time, in the same format as `--since`
    #[arg(long, value_name = "TIME", value_parser = time_ms)]
    until: Option<u64>,

    /// Maximum number of changes to list
    #[arg(long, value_name = "N", default_value_t = 100)]
    limit: usize,
}

/// Prints the audit log.
pub(crate) async fn run(
    options: &Options,
    args: &AuditArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    if args.all && options.explicit_space().is_some() {
        return Err(Failure::usage(
            "--all lists all spaces: remove --all or --space",
        ));
    }
    check_period(args.since, args.until)?;
    let entries = read(options, args).await?;
    if options.json {
        return Ok(console.json(&json!({ "entries": entries }).to_string())?);
    }
    if entries.is_empty() {
        writeln!(console.err, "no changes")?;
        return Ok(());
    }
    let heading = [
        "TIME", "WHO", "KEY", "ADDRESS", "STATUS", "OUTCOME", "METHOD", "PATH", "NAME", "DETAILS",
    ];
    Ok(console.text(&table(heading, entries.iter().map(row)))?)
}

async fn read(options: &Options, args: &AuditArgs) -> Result<Vec<Value>, Failure> {
    let api = Api::config(options)?;
    let path = if args.all {
        paths::cluster_audit()
    } else {
        paths::audit(&options.space)
    };
    let mut range = String::new();
    for (name, at_ms) in [("since", args.since), ("until", args.until)] {
        if let Some(at_ms) = at_ms {
            range.push_str(&format!("&{name}={at_ms}"));
        }
    }
    let mut entries = Vec::<Value>::new();
    let mut after = String::new();
    while entries.len() < args.limit {
        let limit = (args.limit - entries.len()).min(PAGE_LEN);
        let query = format!("limit={limit}{range}{after}");
        let page = api.fetch(path.get().query(&query)).await?;
        entries.extend(page.entries);
        let Some(next) = page.next else { break };
        if entries.len() >= args.limit {
            options
                .warnings
                .add("there may be older changes: raise --limit, or continue with --until");
        }
        after = format!("&after={next}");
    }
    Ok(entries)
}

/// Users can often choose their label, so it follows the identity instead of replacing it.
fn describe_actor(actor: &Value) -> String {
    let identity = text(actor.get("email").unwrap_or_else(|| &actor["kind"]));
    match actor["label"].as_str() {
        Some(label) if label != identity => format!("{identity} {label:?}"),
        _ => identity,
    }
}

fn row(entry: &Value) -> [String; 10] {
    let actor = &entry["actor"];
    let status = entry["status"].as_u64();
    let details = entry["details"].as_object().into_iter().flatten();
    let details: Vec<_> = details
        .map(|(name, value)| format!("{name}={}", text(value)))
        .collect();
    [
        format_time(entry["atMs"].as_u64().unwrap_or_default()),
        describe_actor(actor),
        text(&actor["keyName"]),
        text(&entry["address"]),
        status.map(|status| status.to_string()).unwrap_or_default(),
        text(&entry["outcome"]),
        text(&entry["method"]),
        text(&entry["path"]),
        text(entry.get("target").unwrap_or_else(|| &entry["name"])),
        details.join(" "),
    ]
}

#[cfg(test)]
mod tests {
    use crate::testing::Server;

    #[test]
    fn label_follows_the_identity() {
        let describe = |label: &str| {
            super::describe_actor(&serde_json::json!({"email": "3f2a", "label": label}))
        };
        assert_eq!(describe("Ada (ada)"), r#"3f2a "Ada (ada)""#);
        assert_eq!(describe("3f2a"), "3f2a");
    }

    #[test]
    fn audit_takes_times_and_ages() {
        let server = Server::new(&[("200 OK", &[], r#"{"entries":[]}"#)]);
        server.run("audit --all --since 1970-01-01T00:00:01Z --until 1970-01-01T00:00:02Z");
        let expected = "GET /v1/audit?limit=100&since=1000&until=2000";
        assert_eq!(server.request().line, expected);
        assert_eq!(server.run("audit --since 1d --until 10m").code, 0);
        assert_eq!(server.run("audit --since 10m --until 1d").code, 64);
    }

    #[test]
    fn audit_reads_all_pages_and_names_the_actor() {
        let first = r#"{"entries":[{"atMs":0,"actor":{"kind":"key","email":"a@b.c","keyName":"ci"},"address":"::1","status":201,"method":"POST","path":"/p","name":"7","target":"e@b.c","details":{"role":"admin"},"outcome":"succeeded"}],"next":"7"}"#;
        let last = r#"{"entries":[{"atMs":0,"actor":{"kind":"adminToken"},"address":"::1","method":"PUT","path":"/q"}]}"#;
        let server = Server::new(&[("200 OK", &[], first), ("200 OK", &[], last)]);
        let outcome = server.run("audit --all");
        let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
        let rows: Vec<_> = outcome.out.lines().skip(1).map(words).collect();
        let expected = [
            "1970-01-01T00:00:00Z a@b.c ci ::1 201 succeeded POST /p e@b.c role=admin",
            "1970-01-01T00:00:00Z adminToken - ::1 - - PUT /q - -",
        ];
        assert_eq!(rows, expected, "{outcome:?}");
        assert_eq!(server.requests()[1].line, "GET /v1/audit?limit=99&after=7");
        assert_eq!(server.run("audit --all --space team").code, 64);
    }
}
