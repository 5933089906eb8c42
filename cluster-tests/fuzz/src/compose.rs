//! Compose projects: the conversion finishes, writes no file, and reveals neither a secret nor its internal placeholders.
//!
//! An input has the files of [`FILE_NAMES`] in that order, separated by lines with `===`. It can also use the files
//! `private.env` and `private.key`, which hold a secret.

use std::fs;

use manifest::compose;

use crate::scratch::{list_files, with_directory};
use crate::target::{Target, expand, text_seeds};

const FILE_NAMES: [&str; 4] = ["compose.yaml", ".env", "Dockerfile", "other.yaml"];

const SECRET_NAME: &str = "PRIVATE_TOKEN";
const SECRET_VALUE: &str = "q7Zr2mVx9Lk4Tb8w";

/// How a TOML string spells the NUL characters that enclose a placeholder.
const ESCAPED_NUL: &str = "u0000";

#[rustfmt::skip]
pub const TARGET: Target = Target {
    check,
    seeds,
    words: &[
        "\n===\n", "\n  ", "\n    ", "- ", ": ", "&a ", "*a", "<<: ", "!reset ", "!override ", "${", ":-", ":?", ":+", "$$",
        "services", "include", "extends", "profiles", "image", "build", "command", "entrypoint", "environment", "env_file",
        "ports", "expose", "volumes", "secrets", "configs", "depends_on", "healthcheck", "deploy", "container_name",
        "_PASSWORD", "://", "/udp", "../", "postgres", "private.env", "private.key", "other.yaml",
    ],
};

#[rustfmt::skip]
const SEEDS: &[(bool, &str)] = &[
    (true, "services:|  web:|    image: nginx:${TAG:-1}|    ports: ['80:80', '127.0.0.1:9000-9002:9000-9002', '53:53/udp']|===|TAG=2"),
    (true, "x-app: &app|  build: .|  env_file: private.env|services:|  web:|    <<: *app|    ports: [{ target: 8000 }]|    \
            depends_on: { migrate: { condition: service_completed_successfully } }|  migrate:|    <<: *app|    \
            command: sh -c 'migrate $$A'|===|===|FROM python|COPY . .|EXPOSE 8000"),
    (true, "services:|  app:|    image: app|    environment: ['URL=postgres://app:${DB_PASSWORD}@db/app']|  db:|    \
            image: postgres:17|    shm_size: 1g|    environment: { POSTGRES_PASSWORD: '${DB_PASSWORD:-changeme}' }|    \
            volumes: ['data:/var/lib/postgresql/data']|    healthcheck: { test: [CMD, pg_isready], interval: 1m30s }|\
            volumes: { data: {} }|===|export DB_PASSWORD=\"a\\n${B:+b}\" # comment"),
    (true, "services:|  app:|    image: app|    secrets: [key]|    configs: [{ source: site, target: /etc/site }]|    \
            volumes: ['./private.env:/app/.env:ro', '/var/run/docker.sock:/var/run/docker.sock']|\
            secrets: { key: { file: private.key } }|configs: { site: { content: 'listen 80' } }"),
    (true, "include: [other.yaml]|services:|  web:|    extends: { file: other.yaml, service: base }|  tool:|    image: a|    \
            profiles: [debug]|===|===|===|services: { base: { image: a, expose: [80] } }"),
    (false, "include: [compose.yaml]"),
    (false, "services: { a: { image: a, extends: a } }"),
    (false, "services: { a: { image: '${A' } }"),
    (false, "services: { a: { image: a, ports: ['65536'] } }"),
    (false, "services: {999*[}"),
    (false, "a: &a [{99*x,}]|b: &b [{99**a,}]|c: &c [{99**b,}]|services: [{99**c,}]"),
    (false, "services: { a: { image: $A } }|===|A=x|{30*A=$A$A|}B=\""),
];

fn seeds() -> Vec<(bool, Vec<u8>)> {
    text_seeds(SEEDS, "\n")
}

fn check(input: &[u8]) -> bool {
    let input = expand(input);
    let ComposeOutput {
        manifest,
        other_texts,
    } = convert(&input);
    // An input can spell these words itself, or interpolate the secret into a public field such as `image`.
    let input = String::from_utf8_lossy(&input);
    let may_have_secret = input.contains(SECRET_NAME) || input.contains(SECRET_VALUE);
    for text in manifest.iter().chain(&other_texts) {
        assert!(may_have_secret || !text.contains(SECRET_VALUE), "{text}");
    }
    if let Some(manifest) = &manifest {
        assert!(
            input.contains(ESCAPED_NUL) || !manifest.contains(ESCAPED_NUL),
            "{manifest}"
        );
        assert!(
            other_texts.iter().all(|text| !text.contains('\0')),
            "{other_texts:?}"
        );
    }
    manifest.is_some()
}

/// The converter reads the paths that an input names, so it runs confined.
fn convert(input: &[u8]) -> ComposeOutput {
    let lines: Vec<_> = input.split(|byte| *byte == b'\n').collect();
    with_directory(|dir| {
        let write = |name: &str, content: &[u8]| {
            fs::write(dir.join(name), content).expect("the directory is writable");
        };
        for (name, lines) in FILE_NAMES.iter().zip(lines.split(|line| *line == b"===")) {
            write(name, &lines.join(&b'\n'));
        }
        write(
            "private.env",
            format!("{SECRET_NAME}={SECRET_VALUE}\n").as_bytes(),
        );
        write(
            "private.key",
            format!("-----BEGIN PRIVATE KEY-----\n{SECRET_VALUE}\n").as_bytes(),
        );
        let file_count = list_files(dir).len();
        let output = convert_compose(dir);
        assert_eq!(list_files(dir).len(), file_count, "a file was written");
        output
    })
}

/// What `hearth init --compose` would write and print.
#[derive(Debug)]
struct ComposeOutput {
    /// The manifest, or `None` if the project is rejected.
    manifest: Option<String>,
    /// The other new files, and all messages.
    other_texts: Vec<String>,
}

/// Converts the Compose project in an absolute directory, with an empty shell environment.
fn convert_compose(dir: &std::path::Path) -> ComposeOutput {
    let input = compose::Input {
        dir: dir.to_owned(),
        ..compose::Input::default()
    };
    match compose::convert(&input) {
        Ok(conversion) => ComposeOutput {
            manifest: Some(conversion.manifest),
            other_texts: conversion
                .new_files
                .into_values()
                .chain(conversion.secret_commands)
                .chain(conversion.notes)
                .chain(conversion.problems)
                .collect(),
        },
        Err(failure) => ComposeOutput {
            manifest: None,
            other_texts: vec![failure.to_string()],
        },
    }
}
