//! `hearth function scaling`.

use std::time::{Duration, UNIX_EPOCH};

use clap::Args;
use protocol::api::{FunctionScaling, NodeScaling};
use protocol::{Alias, FunctionId, Qualifier, Space, Version};
use serde_json::json;

use crate::api::{Api, paths};
use crate::console::Console;
use crate::failure::Failure;
use crate::options::Options;
use crate::placement;
use crate::table::{short_id, table};

/// The end of the year 9999: later times have no RFC 3339 form.
const TIME_MS_MAX: u64 = 253_402_300_799_000;

#[derive(Debug, Clone, Args)]
pub struct ScalingArgs {
    /// ID of the function; `ID:VERSION` or `ID:ALIAS` shows only the instances of those versions
    #[arg(value_name = "ID", value_parser = qualified_id)]
    function: QualifiedId,
}

#[derive(Debug, Clone)]
struct QualifiedId {
    id: FunctionId,
    qualifier: Option<Qualifier>,
}

fn qualified_id(text: &str) -> Result<QualifiedId, String> {
    let (id, qualifier) = Qualifier::split(text).map_err(|error| error.to_string())?;
    let id = super::function_id(id.as_str())?;
    Ok(QualifiedId { id, qualifier })
}

/// Prints each node's demand forecast, instances and recent scaling decisions.
pub(super) async fn run(
    options: &Options,
    args: &ScalingArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let QualifiedId { id, qualifier } = &args.function;
    let api = Api::config(options)?;
    let space = &options.space;
    let response = api.request(paths::scaling(space, id).get()).await?;
    if options.json && qualifier.is_none() {
        return Ok(console.json(&response.text())?);
    }
    let mut report: FunctionScaling = response.json()?;
    let waiting = describe_waiting(&report);
    if let Some(qualifier) = qualifier {
        let versions = resolve(&api, space, id, qualifier).await?;
        for node in &mut report.nodes {
            node.expected
                .retain(|forecast| versions.contains(&forecast.version));
            node.instances
                .retain(|instance| versions.contains(&instance.version));
            node.decisions
                .retain(|decision| versions.contains(&decision.version));
        }
    }
    if options.json {
        return Ok(console.json(&json!(report).to_string())?);
    }
    // The report tracks only calls, so it always shows a worker as idle.
    let record = api.fetch(paths::function(space, id).get()).await?;
    let is_worker = record["worker"] == true;
    let nodes = &report.nodes;
    for node in nodes {
        if let Some(error) = &node.error {
            writeln!(console.err, "no report from {}: {error}", node.node)?;
        }
    }
    let instances = instances(nodes, is_worker).or_else(|| Some("no instances".into()));
    let parts = [
        Some(summary(&report, is_worker)),
        waiting,
        report
            .unsatisfied_placement
            .as_ref()
            .map(placement::describe_unsatisfied),
        demand(nodes, report.min).filter(|_| !is_worker),
        instances,
        decisions(nodes),
    ];
    let parts: Vec<_> = parts.into_iter().flatten().collect();
    console.text(&parts.join("\n\n"))?;
    let missing: Vec<_> = nodes
        .iter()
        .filter(|node| node.error.is_some())
        .map(|node| node.node.as_str())
        .collect();
    if !missing.is_empty() && nodes.iter().all(|node| node.instances.is_empty()) {
        writeln!(
            console.err,
            "hint: instances may be running on nodes that did not report: {}",
            missing.join(", ")
        )?;
    }
    Ok(())
}

/// Resolves a qualifier to versions. `None` stands for `$LATEST`.
async fn resolve(
    api: &Api,
    space: &Space,
    id: &FunctionId,
    qualifier: &Qualifier,
) -> Result<Vec<Option<Version>>, Failure> {
    match qualifier {
        Qualifier::Latest => Ok(vec![None]),
        Qualifier::Version(number) => {
            // A version that does not exist must not look like one without instances.
            api.request(paths::version(space, id, number).get()).await?;
            Ok(vec![Some(*number)])
        }
        Qualifier::Alias(name) => {
            let record = api.request(paths::alias(space, id, name).get()).await?;
            let alias: Alias = record.json()?;
            Ok(match &alias.target {
                Some(target) => target.versions().map(Some).collect(),
                None => vec![None],
            })
        }
    }
}

fn summary(report: &FunctionScaling, is_worker: bool) -> String {
    let id = &report.function_id;
    let min = report.min;
    let max = report.max;
    if is_worker {
        let copies = if min == 1 { "copy" } else { "copies" };
        return format!("{id}: a worker with {min} {copies}");
    }
    let kept = match report.idle_seconds {
        Some(seconds) => format!("stopped after {seconds} s without a call"),
        None if report.sleep => "kept by demand and then asleep".into(),
        None => "kept by demand".into(),
    };
    let frozen = if report.freeze {
        ", frozen while idle"
    } else {
        ""
    };
    format!("{id}: {min} to {max} instances, {kept}{frozen}")
}

/// Says how many calls of all versions wait for a slot, and whether `scaling.max` is the cause.
fn describe_waiting(report: &FunctionScaling) -> Option<String> {
    let nodes = &report.nodes;
    let waiting = match nodes.iter().filter_map(|node| node.waiting).sum::<usize>() {
        0 => return None,
        1 => "1 call or job is waiting".to_owned(),
        count => format!("{count} calls or jobs are waiting"),
    };
    let instances = nodes.iter().flat_map(|node| &node.instances);
    let busy = instances.filter(|instance| instance.state == "busy");
    let max = report.max;
    let cause = if busy.count() >= max as usize {
        format!(
            ", because all instances are busy and scaling.max is {max}; raise scaling.max or limits.concurrency"
        )
    } else {
        " for an instance to start or to become free".to_owned()
    };
    Some(format!(
        "{waiting}{cause}\nmore jobs may still be in the queue; `hearth top` counts those too"
    ))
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

fn instances(nodes: &[NodeScaling], is_worker: bool) -> Option<String> {
    let rows = nodes.iter().flat_map(|node| {
        node.instances.iter().map(move |instance| {
            let state = match instance.state.as_str() {
                "idle" if is_worker => "running",
                state => state,
            };
            let idle = (!is_worker).then(|| format!("{}s", instance.idle_ms / 1000));
            let reclaimed = if instance.reclaimed {
                " (reclaimed)"
            } else {
                ""
            };
            [
                node.node.clone(),
                version(instance.version),
                short_id(&instance.id).into(),
                state.to_owned(),
                idle.unwrap_or_default(),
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
            server.requests()[0].line,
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
    fn empty_report_names_nodes_that_may_have_instances() {
        let body = r#"{"space":"default","functionId":"hello","min":0,"max":10,"freeze":false,"nodes":[
{"node":"n1","expected":[],"instances":[],"decisions":[]},
{"node":"n2","error":"no answer","expected":[],"instances":[],"decisions":[]}]}"#;
        let outcome = Server::new(&[("200 OK", &[], body)]).run("function scaling hello");
        assert!(outcome.out.ends_with("no instances\n"), "{outcome:?}");
        assert!(outcome.err.ends_with("did not report: n2\n"), "{outcome:?}");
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
    fn waiting_calls_are_blamed_on_the_maximum_only_if_it_is_reached() {
        let body = r#"{"space":"default","functionId":"hello","min":0,"max":MAX,"freeze":false,"nodes":[
{"node":"n1","expected":[],"waiting":3,"instances":[{"id":"a","state":"busy","idleMs":0,"memoryMb":2,"reclaimed":false}],"decisions":[]},
{"node":"n2","expected":[],"waiting":4,"instances":[],"decisions":[]}]}"#;
        for (max, expected) in [
            ("1", ", because all instances are busy and scaling.max is 1"),
            ("2", " for an instance to start or to become free"),
        ] {
            let body = body.replace("MAX", max);
            let outcome = Server::new(&[("200 OK", &[], &body)]).run("function scaling hello");
            let expected = format!("7 calls or jobs are waiting{expected}");
            assert!(outcome.out.contains(&expected), "{outcome:?}");
        }
    }

    const TWO_VERSIONS: &str = r#"{"space":"default","functionId":"tasks","min":2,"max":10,"freeze":false,"nodes":[
{"node":"n1","expected":[{"version":2,"instances":0,"reason":"no call is expected soon"}],"decisions":[],"instances":[
 {"id":"old","version":1,"state":"stopping","idleMs":4200,"memoryMb":2,"reclaimed":false},
 {"id":"new","version":2,"state":"idle","idleMs":4200,"memoryMb":2,"reclaimed":false}]}]}"#;

    #[test]
    fn worker_is_running_and_has_no_demand() {
        let record = r#"{"worker":true}"#;
        let server = Server::new(&[("200 OK", &[], TWO_VERSIONS), ("200 OK", &[], record)]);
        check_ok(
            &server.run("function scaling tasks"),
            "\
tasks: a worker with 2 copies

NODE  VERSION  INSTANCE  STATE     IDLE  MEMORY
n1    1        old       stopping  -     2 MiB
n1    2        new       running   -     2 MiB
",
        );
    }

    #[test]
    fn qualifier_selects_the_instances_of_its_versions() {
        let alias = r#"{"space":"default","functionId":"tasks","name":"live","version":2}"#;
        for (arguments, asked) in [
            ("tasks:live", "aliases/live"),
            ("tasks:live --json", "aliases/live"),
            ("tasks:2", "versions/2"),
        ] {
            let server = Server::new(&[("200 OK", &[], TWO_VERSIONS), ("200 OK", &[], alias)]);
            let outcome = server.run(&format!("function scaling {arguments}"));
            let shown = ["old", "new"].map(|id| outcome.out.contains(id));
            assert_eq!(shown, [false, true], "{outcome:?}");
            let expected = format!("GET /v1/spaces/default/functions/tasks/{asked}");
            assert_eq!(server.requests()[1].line, expected);
        }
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
