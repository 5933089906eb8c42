use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use protocol::package::Digest;
use serde_json::Value;
use tempfile::TempDir;

use crate::testing::{Outcome, Request, Server};

const MISSING: &str = r#"{"errors":[{"message":"Function \"greet\" not found."}]}"#;
const OURS: &str = r#"{"functionId":"greet","metadata":{"madeBy":"hearth up"}}"#;
const INVOKED: &str =
    r#"{"function":{},"check":{"durationMs":1200,"node":"n2","result":{"hello":"Ada"}}}"#;

const CAPABILITIES: &str = "GET /v1/capabilities";
const ANY_PLATFORM: (&str, &[&str], &str) = ("200 OK", &[], "{}");

/// A function's directory and a fake container CLI.
struct Work {
    dir: TempDir,
}

impl Work {
    fn new(manifest: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("hearth.toml"), manifest).unwrap();
        let work = Self { dir };
        let id = "0123456789abcdef".repeat(4);
        work.program(
            "engine",
            &format!(
                "echo \"$@\" >> '{}'\n\
                 [ \"$1\" != build ] || while [ $# -gt 0 ]; do [ \"$1\" != --iidfile ] || echo sha256:{id} > \"$2\"; shift; done",
                work.path("said").display()
            ),
        );
        work
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn program(&self, name: &str, script: &str) {
        let path = self.path(name);
        fs::write(&path, format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    /// The arguments of all calls of the engine's program, without the paths of temporary files.
    fn engine_calls(&self) -> Vec<String> {
        let message = fs::read_to_string(self.path("said")).unwrap_or_default();
        message
            .lines()
            .map(|line| {
                let words = line.split(' ').filter(|word| !word.starts_with('/'));
                words.collect::<Vec<_>>().join(" ")
            })
            .collect()
    }

    /// Runs a subcommand on the directory.
    fn run(&self, server: &Server, subcommand: &str, options: &str) -> Outcome {
        server.run(&format!(
            "{subcommand} {} {options}",
            self.dir.path().display()
        ))
    }

    fn with_engine(&self, server: &Server, subcommand: &str, options: &str) -> Outcome {
        let engine = self.path("engine");
        self.run(
            server,
            subcommand,
            &format!("--engine {} {options}", engine.display()),
        )
    }
}

const SHORT: &str =
    "functionId = \"greet\"\npayload = \"Ada\"\n[process]\ncommand = [\"./greet\"]\n";

fn lines(requests: &[Request]) -> Vec<&str> {
    requests
        .iter()
        .map(|request| request.line.as_str())
        .collect()
}

fn body(request: &Request) -> Value {
    serde_json::from_str(&request.body).unwrap()
}

mod application;
mod deploy;
mod image;
mod steps;
mod workflow;

const FUNCTION: &str = "/v1/spaces/default/functions/greet";

#[test]
fn all_missing_secrets_of_a_function_are_named_before_the_build() {
    let work = Work::new(&format!(
        "secrets = [{{ name = 'a', env = 'A' }}, {{ name = 'b', env = 'B' }}, {{ name = 'c', env = 'C' }}]\n{SHORT}"
    ));
    let server = Server::new(&[("200 OK", &[], r#"{"secrets":[{"name":"b"}]}"#)]);
    let outcome = work.with_engine(&server, "up", "");
    let expected = "hearth.toml:1: secrets[0].name is \"a\", expected a secret that is set in the space\n\
                    hint: 2 secrets are missing; set them with:\n  \
                    hearth secret set a --space default\n  hearth secret set c --space default\n";
    assert!(outcome.err.ends_with(expected), "{}", outcome.err);
    assert_eq!(outcome.code, 1);
    assert!(work.engine_calls().is_empty());
}

#[test]
fn new_function_is_built_registered_and_invoked() {
    let work = Work::new(SHORT);
    let server = Server::new(&[
        ("404 Not Found", &[], MISSING),
        ANY_PLATFORM,
        ("201 Created", &[], INVOKED),
    ]);
    let outcome = work.with_engine(&server, "up", "");
    assert_eq!(
        (outcome.code, outcome.out.as_str()),
        (0, "{\"hello\":\"Ada\"}\n"),
        "{}",
        outcome.err
    );
    for told in [
        "built hearth/greet:0123456789ab in ",
        "registered greet in space default\n",
        "ran on n2 in ",
    ] {
        assert!(outcome.err.contains(told), "{}", outcome.err);
    }
    let requests = server.requests();
    let asked = [
        &format!("GET {FUNCTION}"),
        CAPABILITIES,
        &format!("POST {FUNCTION}/deploy?graceful=true"),
    ];
    assert_eq!(lines(&requests), asked);
    assert_eq!(
        body(&requests[2])["function"]["provider"]["image"],
        "hearth/greet:0123456789ab"
    );
    assert_eq!(body(&requests[2])["check"]["invoke"], "Ada");
    assert_eq!(requests[2].header("if-none-match"), Some("*"));
    assert_eq!(
        work.engine_calls(),
        [
            "version",
            "build --file Dockerfile --tag hearth/greet:latest --iidfile .",
            &format!(
                "image inspect --format {{{{.Id}}}} sha256:{}",
                "0123456789abcdef".repeat(4)
            ),
            "image inspect --format {{.Id}} hearth/greet:latest",
            &format!(
                "tag sha256:{} hearth/greet:0123456789ab",
                "0123456789abcdef".repeat(4)
            ),
            "image inspect --format {{json .Config.Volumes}} hearth/greet:0123456789ab",
        ]
    );
}

#[test]
fn each_up_of_a_process_replaces_its_instances() {
    let work = Work::new(SHORT);
    let build = || {
        let server = Server::new(&[("200 OK", &["etag: \"41\""], OURS)]);
        let outcome = work.run(&server, "up", "--process --no-invoke");
        assert_eq!(
            (outcome.code, outcome.out.as_str()),
            (0, ""),
            "{}",
            outcome.err
        );
        let requests = server.requests();
        assert_eq!(requests.len(), 2, "{requests:?}");
        body(&requests[1])["provider"]["env"]["FUNCTION_BUILD"].to_string()
    };
    assert_ne!(build(), build());
}

#[test]
fn placement_that_no_node_has_is_a_warning() {
    let work = Work::new(&format!("{SHORT}[placement]\ndisk = \"ssd\"\n"));
    let cluster =
        r#"{"cluster":"c","node":"n","revision":1,"storeStalenessSeconds":0.0,"nodes":[]}"#;
    let server = Server::new(&[
        ("404 Not Found", &[], MISSING),
        ("200 OK", &[], cluster),
        ("201 Created", &[], OURS),
    ]);
    let outcome = work.run(&server, "up", "--process --no-invoke");
    assert_eq!(outcome.code, 0, "{}", outcome.err);
    let expected = "warning: no live node has the labels of the placement (disk=ssd)";
    assert!(outcome.err.contains(expected), "{}", outcome.err);
}

#[test]
fn foreign_function_is_replaced_only_with_the_option() {
    let work = Work::new(SHORT);
    let foreign = r#"{"functionId":"greet","type":"http","provider":{"url":"http://x"}}"#;
    let server = || Server::new(&[("200 OK", &["etag: \"41\""], foreign)]);
    let asked = server();
    let outcome = work.run(&asked, "up", "--process");
    assert_eq!(outcome.code, 1, "{}", outcome.err);
    assert!(
        outcome.err.contains("`hearth up` did not register it"),
        "{}",
        outcome.err
    );
    assert!(outcome.err.contains("--replace"), "{}", outcome.err);
    assert_eq!(asked.requests().len(), 1);
    let outcome = work.run(&server(), "up", "--process --replace --no-invoke");
    assert_eq!(outcome.code, 0, "{}", outcome.err);
}

#[test]
fn unknown_image_hints_at_the_push_option() {
    let work = Work::new(SHORT);
    let missing = r#"{"errors":[{"message":"image \"hearth/greet:0123456789ab\" not found"}]}"#;
    let offline =
        r#"{"errors":[{"message":"image hearth/greet:0123456789ab cannot be fetched now"}]}"#;
    for (status, body) in [
        ("404 Not Found", missing),
        ("503 Service Unavailable", offline),
    ] {
        let server = Server::new(&[
            ("404 Not Found", &[], MISSING),
            ANY_PLATFORM,
            (status, &["x-hearth-reason: image_unavailable"], body),
        ]);
        let outcome = work.with_engine(&server, "up", "");
        assert_ne!(outcome.code, 0, "{}", outcome.err);
        assert!(
            outcome.err.contains("--push REGISTRY/NAME"),
            "{}",
            outcome.err
        );
    }
}

const UNKNOWN_IMAGE: (&str, &[&str], &str) = (
    "404 Not Found",
    &[
        "x-hearth-reason: image_unavailable",
        "x-hearth-field: provider.image",
    ],
    r#"{"errors":[{"message":"provider.image: image hearth/greet was not found"}]}"#,
);

/// A directory whose engine saves an image of two layers, and the digests of that image.
fn work_with_image() -> (Work, Vec<Digest>) {
    let work = Work::new(SHORT);
    let (archive, digests) = crate::image::archive::tests::saved(&["base", "code"]);
    fs::write(work.path("saved"), archive).unwrap();
    let script = fs::read_to_string(work.path("engine")).unwrap();
    let save = format!(
        "[ \"$1\" != save ] || exec cp '{}' \"$3\"",
        work.path("saved").display()
    );
    work.program("engine", &format!("{save}\n{script}"));
    (work, digests)
}

#[test]
fn node_without_the_image_is_sent_the_missing_layers() {
    let (work, digests) = work_with_image();
    let missing = format!(r#"{{"blobs":["{}"]}}"#, digests[2]);
    let server = Server::new(&[
        ("404 Not Found", &[], MISSING),
        ANY_PLATFORM,
        UNKNOWN_IMAGE,
        ("200 OK", &[], missing.as_str()),
        ("200 OK", &[], "{}"),
        ("200 OK", &[], "{}"),
        ("201 Created", &[], OURS),
    ]);
    let outcome = work.with_engine(&server, "up", "--no-invoke");
    assert_eq!(outcome.code, 0, "{}", outcome.err);
    let steps = "saving hearth/greet:0123456789ab to send it\n\
                 compressing 1 of 2 layers, 4 B\n\
                 sending 4 B to space default\n\
                 sent hearth/greet:0123456789ab to space default: 1 of 2 layers, 4 B\n";
    assert!(outcome.err.contains(steps), "{}", outcome.err);
    let requests = server.requests();
    let asked = [
        "POST /v1/spaces/default/missing-blobs",
        &format!("PUT /v1/spaces/default/blobs/{}", digests[2]),
        "PUT /v1/spaces/default/images?name=hearth%2Fgreet%3A0123456789ab",
        "POST /v1/spaces/default/functions",
    ];
    assert_eq!(lines(&requests[3..]), asked);
    assert_eq!(requests[4].body, "code");
    let digest = format!("sha256:{}", digests[0]);
    let image = serde_json::json!({"digest": digest, "keep": false});
    assert_eq!(body(&requests[5]), image);
}

#[test]
fn failed_build_stops_the_command() {
    let manifest = SHORT.replace("[process]", "[process]\nbuild = [\"./make\", \"all\"]");
    let work = Work::new(&manifest);
    let run = |expected: &str| {
        let server = Server::new(&[("404 Not Found", &[], MISSING)]);
        let outcome = work.run(&server, "up", "--process --build-timeout 200ms");
        assert_eq!(outcome.code, 1, "{}", outcome.err);
        assert!(outcome.err.contains(expected), "{}", outcome.err);
        assert_eq!(server.requests().len(), 1, "nothing is registered");
    };
    run("cannot run `./make all`: program ./make not found");
    work.program("make", "[ \"$1\" = all ] && exit 3");
    run("`./make all` failed: exit status: 3");
    work.program("make", "exec sleep 60");
    run("`./make all` did not finish within 200ms\nhint: set a longer limit with --build-timeout");
}

#[test]
fn pushed_image_is_the_registered_one() {
    let work = Work::new(SHORT);
    let server = Server::new(&[("200 OK", &[], "{}")]);
    let outcome = work.with_engine(&server, "build", "--push registry.example.com/team/greet");
    let pushed = "registry.example.com/team/greet:0123456789ab";
    assert_eq!(
        (outcome.code, outcome.out.trim_end()),
        (0, pushed),
        "{}",
        outcome.err
    );
    assert!(server.requests().is_empty(), "a build asks no node");
    let asked = work.engine_calls();
    let last = [
        format!("tag hearth/greet:0123456789ab {pushed}"),
        format!("push {pushed}"),
    ];
    assert_eq!(asked[asked.len() - 2..], last);
}

#[test]
fn failing_engine_is_reported_with_its_output() {
    let work = Work::new(SHORT);
    work.program("engine", "echo 'Cannot connect to the daemon' >&2; exit 1");
    let server = Server::new(&[("404 Not Found", &[], MISSING)]);
    for subcommand in ["up", "build"] {
        let outcome = work.with_engine(&server, subcommand, "");
        assert_eq!(outcome.code, 69, "{}", outcome.err);
        for expected in ["Cannot connect to the daemon", "--engine PROGRAM"] {
            assert!(outcome.err.contains(expected), "{}", outcome.err);
        }
    }
    let err = work.with_engine(&server, "up", "").err;
    assert!(
        err.contains("`image.steps`") && !err.contains("--process"),
        "{err}"
    );
    let nothing = work.path("nothing");
    let outcome = work.run(&server, "build", &format!("--engine {}", nothing.display()));
    assert_eq!(outcome.code, 69, "{}", outcome.err);
}

#[test]
fn bad_input_is_refused_before_anything_is_asked() {
    let server = Server::new(&[("404 Not Found", &[], MISSING)]);
    let work = Work::new(SHORT);
    let outcome = work.run(&server, "up", "--process --payload {");
    assert_eq!(outcome.code, 64, "{}", outcome.err);
    assert!(
        outcome.err.contains("the payload is not JSON"),
        "{}",
        outcome.err
    );
    let outcome = Work::new("functionId = \"greet\"").run(&server, "up", "--process");
    assert_eq!(outcome.code, 64, "{}", outcome.err);
    assert!(
        outcome.err.contains("process is missing"),
        "{}",
        outcome.err
    );
    let outcome = server.run(&format!("up {}", Path::new("/does/not/exist").display()));
    assert_eq!(outcome.code, 64, "{}", outcome.err);
    assert!(outcome.err.contains("hearth new"), "{}", outcome.err);
    assert!(server.requests().is_empty());
}
