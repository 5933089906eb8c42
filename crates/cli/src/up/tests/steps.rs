//! What the cluster is asked to do for an image with steps.

use std::fs;

use serde_json::{Value, json};

use super::{Work, body};
use crate::testing::{Outcome, Request, Server};

const SHOP: &str = r#"app = "shop"
[defaults]
image.from = "python:3"
image.secrets = [{ name = "pip", env = "PATH" }]
image.steps = [
  { run = ["apt-get", "update"] },
  { copy = ["deps.txt"], run = "pip install", user = "app", secrets = ["pip"] },
]
workdir = "/app"
files."/app" = "."
[functions.web]
env.TOKEN = "private"
"#;

const PLAN: &str = r#"{"changes":[]}"#;
const SUPPORTED: &str = r#"{"available":true}"#;
const UNSUPPORTED: &str = r#"{"available":false,"reason":"no node uses the native runtime"}"#;
const NONE_MISSING: &str = r#"{"blobs":[]}"#;
const EMPTY: &str = "{}";

fn project(manifest: &str) -> Work {
    let work = Work::new(manifest);
    for (name, text) in [
        ("deps.txt", "flask"),
        ("main.py", "one"),
        (".dockerignore", "hearth.toml\nengine\nsaid\n*.db"),
    ] {
        fs::write(work.path(name), text).unwrap();
    }
    work
}

fn layer(number: u8) -> String {
    format!("{number:064x}")
}

/// The response to a pull of an image with this many layers.
fn pulled(layer_count: u8) -> String {
    let diff_ids =
        Vec::from_iter((0..layer_count).map(|number| format!("sha256:{}", layer(number))));
    let configuration = json!({
        "architecture": "amd64", "config": {"Env": ["PATH=/bin"]}, "rootfs": {"diff_ids": diff_ids},
    });
    let image = json!({
        "digest": format!("sha256:{}", layer(99)), "configuration": configuration.to_string(),
        "isTrusted": true, "directories": {"/app/": []},
    });
    image.to_string()
}

fn built(number: u8, is_cached: bool) -> String {
    let step = json!({"layer": layer(number), "isCached": is_cached, "directories": {"/app/": []}});
    format!("{}\n", json!({ "built": step }))
}

/// Deploys to a node that sends these bodies in order, from a machine whose engine does not work.
fn deploy(work: &Work, flags: &str, bodies: &[&str]) -> (Outcome, Vec<Request>) {
    let responses = bodies.iter().map(|text| {
        let headers: &[&str] = if text.ends_with('\n') {
            &["content-type: application/x-ndjson"]
        } else {
            &[]
        };
        ("200 OK", headers, *text)
    });
    let server = Server::new(&Vec::from_iter(responses));
    let outcome = work.run(&server, "up", &format!("--engine false {flags}"));
    (outcome, server.requests())
}

/// The bodies of the POST requests whose path ends like this.
fn posted(requests: &[Request], end: &str) -> Vec<Value> {
    let requests = requests.iter();
    let matching =
        requests.filter(|request| request.line.starts_with("POST ") && request.line.ends_with(end));
    matching.map(body).collect()
}

/// Deploys for the first time.
fn deploy_first(work: &Work) -> (Outcome, Vec<Request>) {
    // "ok\r\x1b[1mdone\x1b[0m\n", in two pieces.
    let output = "{\"output\":\"b2sNG1s=\"}\n\n{\"output\":\"MW1kb25lG1swbQo=\"}\n";
    let progress = r#"{"progress":{"bytes":1,"bytesTotal":900,"layers":0,"layersTotal":1}}"#;
    let pull = format!("{progress}\n{{\"image\":{}}}\n", pulled(1));
    let first = built(1, true);
    let second = format!("{output}{}", built(3, false));
    // The last body also answers the requests that store the image.
    let bodies = [
        PLAN,
        EMPTY,
        SUPPORTED,
        &pull,
        &first,
        NONE_MISSING,
        &second,
        NONE_MISSING,
        PLAN,
    ];
    let (outcome, requests) = deploy(work, "", &bodies);
    assert_eq!(outcome.code, 0, "{outcome:?}");
    (outcome, requests)
}

/// The record of `web` after these requests.
fn live_record(requests: &[Request]) -> String {
    let mut record = posted(requests, "/releases")[0]["functions"]["web"]["function"].take();
    record["provider"]["digest"] = json!(format!("sha256:{}", layer(98)));
    record.to_string()
}

#[test]
fn steps_run_in_order_and_functions_share_their_image() {
    let (outcome, requests) = deploy_first(&project(&format!("{SHOP}[functions.worker]")));
    for expected in [
        "pulled 1 layers, 900 B\n",
        "step 1/2 of web is cached: apt-get update\n",
        "step 2/2 of web: pip install\n  done\nstep 2/2 of web finished in ",
        "worker uses the image of web\n",
    ] {
        assert!(outcome.err.contains(expected), "{}", outcome.err);
    }
    let steps = posted(&requests, "/images/build");
    let first = json!({
        "layers": [layer(0)], "architecture": "amd64", "command": ["apt-get", "update"], "env": ["PATH=/bin"],
        "workdir": "/app", "secrets": {}, "noCache": false, "directories": ["/app/"],
    });
    assert_eq!(steps[0], first);
    assert_eq!(steps[1]["layers"].as_array().unwrap().len(), 3);
    assert_eq!(steps[1]["user"], "app");
    assert_eq!(steps[1]["secrets"]["pip"], std::env::var("PATH").unwrap());
    assert_eq!((steps.len(), posted(&requests, "/pull").len()), (2, 1));
    let uploads = requests
        .iter()
        .filter(|request| request.line.contains("/blobs/"));
    assert_eq!(uploads.count(), 1, "only the configuration is missing");
    let functions = &posted(&requests, "/releases")[0]["functions"];
    let image_of = |id: &str| &functions[id]["function"]["provider"]["image"];
    assert_eq!(image_of("web"), image_of("worker"));
}

#[test]
fn change_runs_only_the_steps_that_copy_it() {
    let work = project(SHOP);
    let live = live_record(&deploy_first(&work).1);
    let image = pulled(5);

    fs::write(work.path("local.db"), "ignored").unwrap();
    let (outcome, requests) = deploy(&work, "", &[PLAN, &live, PLAN]);
    assert_eq!((outcome.code, requests.len()), (0, 3), "{outcome:?}");

    fs::write(work.path("main.py"), "two").unwrap();
    let bodies = [PLAN, &live, &image, NONE_MISSING, EMPTY, EMPTY, PLAN];
    let (outcome, requests) = deploy(&work, "", &bodies);
    assert_eq!(
        outcome.err.matches(" is cached: ").count(),
        2,
        "{outcome:?}"
    );
    assert_eq!((outcome.code, requests.len()), (0, 7), "{outcome:?}");
    let pull = json!({"image": format!("sha256:{}", layer(98)), "directories": ["/app/", "/app/"]});
    assert_eq!(posted(&requests, "/pull"), [pull]);

    fs::write(work.path("deps.txt"), "django").unwrap();
    let step = built(7, false);
    let bodies = [
        PLAN,
        &live,
        SUPPORTED,
        &image,
        NONE_MISSING,
        &step,
        NONE_MISSING,
        EMPTY,
        EMPTY,
        PLAN,
    ];
    let (outcome, requests) = deploy(&work, "", &bodies);
    assert_eq!(outcome.code, 0, "{outcome:?}");
    assert_eq!(posted(&requests, "/pull")[0]["layers"], 2);
    let steps = posted(&requests, "/images/build");
    assert_eq!((steps.len(), &steps[0]["layers"][1]), (1, &json!(layer(1))));
}

#[test]
fn no_cache_runs_unchanged_steps_on_the_live_base() {
    let work = project(SHOP);
    let live = live_record(&deploy_first(&work).1);
    let bodies = [PLAN, &live, SUPPORTED, &pulled(5), "{\"error\":\"stop\"}\n"];
    let (_, requests) = deploy(&work, "--no-cache", &bodies);
    let step = &posted(&requests, "/images/build")[0];
    assert_eq!(step["layers"], json!([layer(0)]));
    assert_eq!(step["noCache"], true);
}

#[test]
fn same_content_gives_the_same_layers_in_another_directory() {
    let layers = || posted(&deploy_first(&project(SHOP)).1, "/missing-blobs");
    assert_eq!(layers(), layers());
}

#[test]
fn failed_step_and_lost_node_begin_no_release() {
    for (events, code, expected) in [
        ("{\"error\":\"the step exited with code 3\"}\n", 1, "code 3"),
        (
            "{\"note\":\"running on node n2\"}\n",
            69,
            "its node was lost",
        ),
    ] {
        let bodies = [PLAN, EMPTY, SUPPORTED, &pulled(1), events];
        let (outcome, requests) = deploy(&project(SHOP), "", &bodies);
        let place =
            "hearth.toml:6: functions.web.image.steps[0] failed, and nothing was deployed: ";
        assert!(
            outcome.err.contains(place) && outcome.err.contains(expected),
            "{outcome:?}"
        );
        assert_eq!((outcome.code, requests.len()), (code, 5));
    }
}

#[test]
fn dry_run_builds_nothing() {
    let (outcome, requests) = deploy(&project(SHOP), "--dry-run", &[PLAN, EMPTY, PLAN]);
    assert!(
        outcome.err.contains("would build the image of web"),
        "{outcome:?}"
    );
    assert_eq!((outcome.code, requests.len()), (0, 3));
}

#[test]
fn without_any_builder_the_error_names_the_drop_in() {
    let (outcome, _) = deploy(&project(SHOP), "", &[PLAN, EMPTY, UNSUPPORTED]);
    assert_eq!(outcome.code, 69);
    for expected in ["no node uses the native runtime", "native.conf"] {
        assert!(outcome.err.contains(expected), "{outcome:?}");
    }
}

#[test]
fn engine_builds_the_steps_if_the_cluster_cannot() {
    let work = project(SHOP);
    let script = fs::read_to_string(work.path("engine")).unwrap();
    let keep = format!(
        "[ \"$1\" != build ] || cat Dockerfile >> '{}'",
        work.path("seen.db").display()
    );
    work.program("engine", &format!("{keep}\n{script}"));
    let responses = [PLAN, EMPTY, UNSUPPORTED, EMPTY, PLAN].map(|text| ("200 OK", &[][..], text));
    let outcome = work.with_engine(&Server::new(&responses), "up", "--no-cache");
    assert_eq!(outcome.code, 0, "{outcome:?}");
    let expected = r#"FROM python:3
FROM hearth/shop-web:0123456789ab
USER 0
WORKDIR /app
RUN ["apt-get","update"]
USER 0
WORKDIR /app
COPY ["0/","/app/"]
USER app
RUN --mount=type=secret,id=pip,mode=0444 ["/bin/sh","-c","pip install"]
USER 0
FROM hearth/shop-web:0123456789ab
COPY ["0/","/app/"]
"#;
    assert_eq!(fs::read_to_string(work.path("seen.db")).unwrap(), expected);
    let calls = work.engine_calls().join("\n");
    assert!(
        calls.contains("--no-cache --secret id=pip,env=PATH"),
        "{calls}"
    );
}
