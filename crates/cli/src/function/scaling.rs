//! `hearth function scaling`.

use std::time::{Duration, UNIX_EPOCH};

use protocol::api::{FunctionScaling, NodeScaling};
use protocol::{FunctionId, Version};

use crate::api::Api;
use crate::console::Console;
use crate::failure::Failure;
use crate::options::Options;
use crate::placement;
use crate::table::{short_id, table};

/// The end of the year 9999: later times have no RFC 3339 form.
const TIME_MS_MAX: u64 = 253_402_300_799_000;

/// Prints what the nodes expect, their instances and their last decisions.
///
/// # Errors
/// When the request fails, or the response cannot be printed.
pub(super) async fn run(
    options: &Options,
    id: &FunctionId,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let space = options.space.as_str();
    let path = ["v1", "spaces", space, "functions", id.as_str(), "scaling"];
    let answer = Api::config(options)?.get(&path).await?;
    if options.json {
        return Ok(console.json(&answer.text())?);
    }
    let report: FunctionScaling = answer.json()?;
    let nodes = &report.nodes;
    for node in nodes {
        if let Some(error) = &node.error {
            writeln!(console.err, "no report from {}: {error}", node.node)?;
        }
    }
    let instances = instances(nodes).or_else(|| Some("no instances".into()));
    let parts = [
        Some(summary(&report)),
        report
            .unsatisfied_placement
            .as_ref()
            .map(placement::describe_unsatisfied),
        demand(nodes, report.min),
        instances,
        decisions(nodes),
    ];
    let parts: Vec<_> = parts.into_iter().flatten().collect();
    Ok(console.text(&parts.join("\n\n"))?)
}

fn summary(report: &FunctionScaling) -> String {
    let kept = match report.idle_seconds {
        Some(seconds) => format!("stopped after {seconds} s without a call"),
        None => "kept by demand".into(),
    };
    let frozen = if report.freeze {
        ", frozen while idle"
    } else {
        ""
    };
    let (id, min, max) = (&report.function_id, report.min, report.max);
    format!("{id}: {min} to {max} instances, {kept}{frozen}")
}

fn demand(nodes: &[NodeScaling], min: u32) -> Option<String> {
    let rows = nodes.iter().flat_map(|node| {
        node.expected.iter().map(|forecast| {
            [
                node.node.clone(),
                version(forecast.version),
                forecast.instances.to_string(),
                forecast.next_call_at_ms.map(time).unwrap_or_default(),
                forecast.reason.clone(),
            ]
        })
    });
    let demand = unless_empty(["NODE", "VERSION", "DEMAND", "NEXT CALL", "REASON"], rows)?;
    Some(match min {
        0 => demand,
        _ => format!(
            "{demand}\nDEMAND counts the instances that calls need; scaling.min keeps {min} in the cluster even without calls"
        ),
    })
}

fn instances(nodes: &[NodeScaling]) -> Option<String> {
    let rows = nodes.iter().flat_map(|node| {
        node.instances.iter().map(|instance| {
            let reclaimed = if instance.reclaimed {
                " (reclaimed)"
            } else {
                ""
            };
            [
                node.node.clone(),
                version(instance.version),
                short_id(&instance.id).into(),
                instance.state.clone(),
                format!("{}s", instance.idle_ms / 1000),
                format!("{} MiB{reclaimed}", instance.memory_mb),
            ]
        })
    });
    unless_empty(
        ["NODE", "VERSION", "INSTANCE", "STATE", "IDLE", "MEMORY"],
        rows,
    )
}

fn decisions(nodes: &[NodeScaling]) -> Option<String> {
    let mut all: Vec<_> = nodes
        .iter()
        .flat_map(|node| node.decisions.iter().map(|decision| (&node.node, decision)))
        .collect();
    all.sort_by_key(|(_, decision)| decision.at_ms);
    let rows = all.into_iter().map(|(node, decision)| {
        [
            time(decision.at_ms),
            node.clone(),
            version(decision.version),
            decision.action.clone(),
            decision.instance.as_deref().map_or("", short_id).into(),
            // The reason for a failed start includes output of the function.
            decision.reason.replace(char::is_control, " "),
        ]
    });
    unless_empty(
        ["TIME", "NODE", "VERSION", "ACTION", "INSTANCE", "REASON"],
        rows,
    )
}

fn unless_empty<const N: usize>(
    heading: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> Option<String> {
    let mut rows = rows.peekable();
    rows.peek().is_some().then(|| table(heading, rows))
}

fn version(version: Option<Version>) -> String {
    version
        .map(|version| version.to_string())
        .unwrap_or_default()
}

fn time(unix_ms: u64) -> String {
    let time = UNIX_EPOCH + Duration::from_millis(unix_ms.min(TIME_MS_MAX));
    humantime::format_rfc3339_seconds(time).to_string()
}

#[cfg(test)]
mod tests {
    use crate::testing::{Server, check_ok};

    const BODY: &str = r#"{"space":"default","functionId":"hello","min":0,"max":10,"freeze":true,"nodes":[
{"node":"n1","expected":[{"instances":1,"reason":"another call is likely"}],
 "instances":[{"id":"a","state":"frozen","idleMs":4200,"memoryMb":2,"reclaimed":true}],
 "decisions":[{"atMs":1000,"action":"start","reason":"calls\nwait"}]},
{"node":"n2","error":"no answer","expected":[],"instances":[],"decisions":[]}]}"#;

    #[test]
    fn report_is_printed_as_tables() {
        let server = Server::new(&[("200 OK", &[], BODY)]);
        let outcome = server.run("function scaling hello");
        assert_eq!(
            server.request().line,
            "GET /v1/spaces/default/functions/hello/scaling"
        );
        assert_eq!(outcome.err, "no report from n2: no answer\n");
        assert_eq!(
            outcome.out,
            "\
hello: 0 to 10 instances, kept by demand, frozen while idle

NODE  VERSION  DEMAND  NEXT CALL  REASON
n1    -        1       -          another call is likely

NODE  VERSION  INSTANCE  STATE   IDLE  MEMORY
n1    -        a         frozen  4s    2 MiB (reclaimed)

TIME                  NODE  VERSION  ACTION  INSTANCE  REASON
1970-01-01T00:00:01Z  n1    -        start   -         calls wait
"
        );
    }

    #[test]
    fn instances_without_demand_are_explained_by_the_minimum() {
        let body = r#"{"space":"default","functionId":"hello","min":1,"max":10,"freeze":false,"nodes":[
{"node":"n1","expected":[{"instances":0,"reason":"no call is expected soon"}],
 "instances":[{"id":"a","state":"idle","idleMs":4200,"memoryMb":2,"reclaimed":false}],"decisions":[]}]}"#;
        let outcome = Server::new(&[("200 OK", &[], body)]).run("function scaling hello");
        let expected = "no call is expected soon\nDEMAND counts the instances that calls need; scaling.min keeps 1 in the cluster";
        assert!(outcome.out.contains(expected), "{}", outcome.out);
    }

    #[test]
    fn unsatisfied_placement_is_named() {
        let body = r#"{"space":"default","functionId":"hello","min":1,"max":10,"freeze":false,
"unsatisfiedPlacement":{"disk":"ssd","gpu":"1"},"nodes":[]}"#;
        let outcome = Server::new(&[("200 OK", &[], body)]).run("function scaling hello");
        check_ok(
            &outcome,
            "\
hello: 1 to 10 instances, kept by demand

no live node has the labels of the placement (disk=ssd, gpu=1), so the function cannot run yet; `hearth cluster` shows an admin the labels of the nodes

no instances
",
        );
    }
}
