//! How nodes give secrets to functions: which function gets which value, and when it is removed.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster_tests::load::assert_all_ok;
use cluster_tests::{Load, Record, Sandbox, Targets, eventually, until};
use reqwest::Method;
use serde_json::json;

use super::{
    FIRST, SECOND, SHOW, WAIT_MAX, base64, command, files_below, printed, register, secrets, set,
    with_secrets,
};

/// The values of a variable in the environments of this sandbox's instances.
fn variables(sandbox: &Sandbox, name: &str) -> BTreeSet<String> {
    let mark = format!("SANDBOX={}", sandbox.id());
    let mut values = BTreeSet::new();
    let processes = std::fs::read_dir("/proc").expect("processes are listed");
    for process in processes.flatten() {
        let Ok(environment) = std::fs::read(process.path().join("environ")) else {
            continue;
        };
        let environment = String::from_utf8_lossy(&environment).into_owned();
        let set: Vec<&str> = environment.split('\0').collect();
        if set.contains(&mark.as_str()) {
            let prefix = format!("{name}=");
            values.extend(
                set.iter()
                    .filter_map(|set| set.strip_prefix(&prefix))
                    .map(str::to_owned),
            );
        }
    }
    values
}

#[tokio::test(flavor = "multi_thread")]
async fn heavy_secret_reaches_other_nodes_and_rotates_without_failures() {
    let memory = tempfile::tempdir_in("/dev/shm").expect("a directory in memory");
    let dir = memory.path().to_str().expect("a path of text");
    let sandbox = Sandbox::builder()
        .nodes(3)
        .env("HEARTH_SECRETS__DIR", dir)
        .start()
        .await;
    let nodes = sandbox.nodes();
    let function = with_secrets(
        &sandbox,
        &Record::command("show", ["/bin/sh", "-c", SHOW]).stdio(),
        secrets(),
    );

    // A function needs its secrets, and a used secret cannot be deleted.
    let refused = nodes[1]
        .config(
            Method::POST,
            "/v1/spaces/default/functions",
            Some(&function),
        )
        .await;
    assert_eq!(refused.status, 400, "{refused:?}");
    let message = refused.json().to_string();
    assert!(
        message.contains("provider.secrets[0].name is \\\"db\\\""),
        "{message}"
    );
    let made = set(&nodes[0], "db", FIRST).await;
    register(&sandbox, &nodes[1], &function).await;
    let path = "/v1/spaces/default/secrets/db";
    let refused = nodes[2].config(Method::DELETE, path, None).await;
    assert_eq!(refused.status, 409, "{refused:?}");
    assert!(
        refused.json().to_string().contains("used by: show"),
        "{refused:?}"
    );
    for node in &nodes {
        let answer = node.invoke("show", json!({})).await;
        let shown = answer.result();
        let shown: Vec<_> = shown.as_str().expect("a text").split('|').collect();
        assert_eq!(shown[..3], [FIRST, FIRST, "400"], "{answer:?}");
        assert!(shown[3].starts_with(dir), "{answer:?}");
        let listed = node
            .config(Method::GET, "/v1/spaces/default/secrets", None)
            .await
            .json();
        assert_eq!(
            listed["secrets"][0]["functions"],
            json!(["show"]),
            "{listed}"
        );
        assert_eq!(listed["secrets"][0]["version"], made["version"]);
    }
    assert_eq!(
        files_below(memory.path()),
        [""; 0],
        "a run's files are removed"
    );

    // A pooled function gets a new instance, and no call fails meanwhile.
    let pooled = Record::process("pooled", "hello").concurrency(8);
    register(
        &sandbox,
        &nodes[0],
        &with_secrets(&sandbox, &pooled, secrets()),
    )
    .await;
    let load = Load::start(Targets::Each(nodes.clone()), 4, "pooled", |_| json!({}));
    load.more_successes(20, WAIT_MAX).await;
    assert_eq!(
        variables(&sandbox, "DB_PASSWORD"),
        BTreeSet::from([FIRST.to_owned()])
    );
    let changed = set(&nodes[2], "db", SECOND).await;
    assert_ne!(changed["version"], made["version"]);
    assert_eq!(changed["functions"], json!(["pooled", "show"]));
    until(
        "only instances with the new value are left",
        WAIT_MAX,
        || async { variables(&sandbox, "DB_PASSWORD") == BTreeSet::from([SECOND.to_owned()]) },
    )
    .await;
    load.more_successes(20, WAIT_MAX).await;
    let calls = load.stop().await;
    assert_all_ok(&calls);
    let instances: BTreeSet<_> = (calls.iter().filter_map(|call| call.outcome.as_ref().ok()))
        .map(cluster_tests::Answer::instance)
        .collect();
    assert!(instances.len() > 1, "{instances:?}");
    for node in &nodes {
        let answer = node.invoke("show", json!({})).await;
        assert!(
            answer
                .result()
                .as_str()
                .is_some_and(|text| text.starts_with(SECOND)),
            "{answer:?}"
        );
    }
    let files = files_below(memory.path());
    let values: BTreeSet<_> = files
        .iter()
        .map(|file| std::fs::read_to_string(file).unwrap_or_default())
        .collect();
    assert_eq!(values, BTreeSet::from([SECOND.to_owned()]), "{files:?}");

    // Deleting the functions removes their instances and files; then the secret can be deleted.
    for id in ["pooled", "show"] {
        nodes[1].delete(id).await;
    }
    until("no file is left", WAIT_MAX, || async {
        files_below(memory.path()).is_empty()
    })
    .await;
    let deleted = nodes[0].config(Method::DELETE, path, None).await;
    assert_eq!(deleted.status, 204, "{deleted:?}");
    assert_eq!(
        nodes[0].config(Method::DELETE, path, None).await.status,
        404
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn restart_removes_secret_files_and_needs_no_store() {
    let memory = tempfile::tempdir_in("/dev/shm").expect("a directory in memory");
    let dir = memory.path().to_str().expect("a path of text");
    let mut sandbox = Sandbox::builder()
        .nodes(1)
        .env("HEARTH_SECRETS__DIR", dir)
        .start()
        .await;
    let node = sandbox.node(0);
    set(&node, "db", FIRST).await;
    let show = Record::command("show", ["/bin/sh", "-c", SHOW]).stdio();
    register(&sandbox, &node, &with_secrets(&sandbox, &show, secrets())).await;
    let pooled = Record::process("pooled", "hello");
    register(&sandbox, &node, &with_secrets(&sandbox, &pooled, secrets())).await;
    assert!(node.invoke("pooled", json!({})).await.is_ok());
    assert_eq!(files_below(memory.path()).len(), 1);
    until("the data key is copied", WAIT_MAX, || async {
        node.data_dir().join("vault.key").is_file()
    })
    .await;
    until("the snapshot has the function", WAIT_MAX, || async {
        let snapshot = std::fs::read_to_string(node.data_dir().join("functions.snapshot"));
        snapshot.is_ok_and(|text| {
            text.contains("functions/default/pooled") && text.contains("secrets/default/db")
        })
    })
    .await;

    node.kill9();
    assert_eq!(files_below(memory.path()).len(), 1, "a kill leaves files");
    sandbox.etcd_mut().stop();
    node.restart();
    eventually(
        "it runs known functions without the store",
        Duration::from_secs(40),
        || async {
            match node.try_invoke("show", json!({})).await {
                Ok(answer) if answer.is_ok() => Ok(answer),
                other => Err(format!("{other:?}")),
            }
        },
    )
    .await;
    assert_eq!(files_below(memory.path()), [""; 0], "old files are removed");
    let answer = node.invoke("show", json!({})).await;
    assert!(
        answer
            .result()
            .as_str()
            .is_some_and(|text| text.starts_with(FIRST)),
        "{answer:?}"
    );
    sandbox.etcd().cont();

    node.term();
    node.exited(WAIT_MAX).await;
    assert_eq!(
        std::fs::read_dir(memory.path())
            .expect("list the files")
            .count(),
        0
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_with_secrets_needs_secret_of_source_cluster() {
    let from = Sandbox::processes(1).await;
    let node = from.node(0);
    set(&node, "db", FIRST).await;
    let show = Record::command("show", ["/bin/sh", "-c", SHOW]).stdio();
    register(&from, &node, &with_secrets(&from, &show, secrets())).await;
    let file = from.dir().join("export.json");
    let path = file.to_str().expect("a path of text");
    let exported = command(&node, &["export", "--out", path], "");
    assert!(exported.status.success(), "{exported:?}");
    let document = std::fs::read_to_string(&file).expect("read the file");
    assert!(document.contains("vault/key") && document.contains("secrets/default/db"));
    assert!(!document.contains(FIRST) && !document.contains(&base64(FIRST)));
    // In its own cluster all records exist.
    let again = command(&node, &["import", path], "");
    assert!(printed(&again).contains("imported 0 records"), "{again:?}");

    let into = Sandbox::builder()
        .nodes(1)
        .env("HEARTH_CLUSTER__SECRET_RELOAD_INTERVAL", "200ms")
        .start()
        .await;
    let other = into.node(0);
    let refused = command(&other, &["import", path], "");
    assert_eq!(refused.status.code(), Some(1), "{refused:?}");
    let message = printed(&refused);
    assert!(
        message.contains("further line to cluster.secret_file"),
        "{message}"
    );
    let listed = other
        .config(Method::GET, "/v1/spaces/default/functions", None)
        .await
        .json();
    assert_eq!(listed["functions"], json!([]), "nothing is stored then");

    let secret = |sandbox: &Sandbox| {
        std::fs::read_to_string(sandbox.dir().join("secret")).expect("a secret")
    };
    let both = format!("{}\n{}\n", secret(&into).trim(), secret(&from).trim());
    std::fs::write(into.dir().join("secret"), both).expect("write a file");
    eventually(
        "it is imported with the secret of its cluster",
        WAIT_MAX,
        || async {
            let imported = command(&other, &["import", path], "");
            if imported.status.success() {
                Ok(())
            } else {
                Err(printed(&imported))
            }
        },
    )
    .await;
    eventually("the function has its secret", WAIT_MAX, || async {
        match other.try_invoke("show", json!({})).await {
            Ok(answer)
                if answer.is_ok()
                    && answer
                        .result()
                        .as_str()
                        .is_some_and(|text| text.starts_with(FIRST)) =>
            {
                Ok(())
            }
            result => Err(format!("{result:?}")),
        }
    })
    .await;
}

/// Prints everything in which a container could see the secrets of others: environment, mounts, memory file systems and
/// processes.
const SEARCH: &str = "/busybox env; /busybox ls -laR /run /dev/shm 2>&1; /busybox cat /run/secrets/* /dev/shm/* /dev/shm/*/*/* /proc/*/environ /proc/*/cmdline /proc/mounts 2>/dev/null; true";

#[tokio::test(flavor = "multi_thread")]
async fn containers_hold_only_own_secrets_in_memory() {
    let memory = tempfile::tempdir_in("/dev/shm").expect("a directory in memory");
    let dir = memory.path().to_str().expect("a path of text");
    let sandbox = Sandbox::builder()
        .nodes(2)
        .containers()
        .env("HEARTH_SECRETS__DIR", dir)
        .env("HEARTH_LOGS__LEVEL", "trace,bollard=trace")
        .start()
        .await;
    let node = sandbox.node(0);
    let other = sandbox.node(1);
    let image = sandbox.engine().shell_image(sandbox.dir()).await;
    set(&node, "db", FIRST).await;
    // Root without capabilities can read world-readable files, and write none.
    let script = r#"printf '%s|%s|' "$DB_PASSWORD" "$(/busybox cat "$HEARTH_SECRETS/db.txt")"; /busybox grep ' /run/secrets ' /proc/mounts; echo x > /run/secrets/new 2>/dev/null || echo refused"#;
    let show = Record::shell("show", image, script);
    register(&sandbox, &node, &with_secrets(&sandbox, &show, secrets())).await;
    for node in sandbox.nodes() {
        let answer = node.invoke("show", json!({})).await;
        let shown = answer.result();
        let shown = shown.as_str().unwrap_or_default();
        assert!(
            shown.starts_with(&format!("{FIRST}|{FIRST}|tmpfs ")),
            "{answer:?}"
        );
        assert!(
            shown.contains(" ro") && shown.trim_end().ends_with("refused"),
            "{answer:?}"
        );
    }
    let pooled = with_secrets(&sandbox, &Record::container("pooled", "hello"), secrets());
    register(&sandbox, &node, &pooled).await;
    let answer = node.invoke("pooled", json!({})).await;
    assert!(answer.is_ok(), "{answer:?}");
    let home = sandbox.named(answer.node.as_deref().expect("a node"));
    until(
        "only the files of the instance are left",
        WAIT_MAX,
        || async { files_below(memory.path()).len() == 1 },
    )
    .await;

    // Another function on the same machine, while that one runs.
    let search = Record::shell("search", image, SEARCH);
    sandbox.register(&search).await;
    for node in sandbox.nodes() {
        let answer = node.invoke("search", json!({})).await;
        let found = answer.result().as_str().unwrap_or_default().to_owned();
        assert!(
            found.contains("HEARTH_URL") && found.contains("proc /proc"),
            "{answer:?}"
        );
        assert!(
            !found.contains(FIRST) && !found.contains("db.txt"),
            "{found}"
        );
    }

    // A running instance is adopted with its files.
    let before = answer.instance();
    home.kill9();
    home.restart();
    sandbox.wait_settled().await;
    // A node is ready before it has adopted its instances. Until then a call may start one on its peer.
    sandbox.wait_warm("pooled", &home).await;
    let again = home.invoke("pooled", json!({})).await;
    assert_eq!(again.instance(), before, "it was adopted");
    assert_eq!(files_below(memory.path()).len(), 1);

    // An instance with an outdated secret is removed, with its files.
    home.kill9();
    let left = if home.name() == node.name() {
        &other
    } else {
        &node
    };
    set(left, "db", SECOND).await;
    home.restart();
    sandbox.wait_settled().await;
    until("old files are removed", WAIT_MAX, || async {
        let files = files_below(memory.path());
        files
            .iter()
            .all(|file| std::fs::read_to_string(file).is_ok_and(|value| value == SECOND))
    })
    .await;
    let answer = home.invoke("pooled", json!({})).await;
    assert!(answer.is_ok() && answer.instance() != before, "{answer:?}");
    // Requests to the engine contain the variables, so they must not be logged.
    for node in sandbox.nodes() {
        let log = node.log();
        let is_hidden = [FIRST, SECOND].iter().all(|value| !log.contains(value));
        assert!(is_hidden, "in the log of {}", node.name());
    }
    left.delete("pooled").await;
    until("no file is left", WAIT_MAX, || async {
        files_below(memory.path()).is_empty()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn secrets_stay_readable_after_cluster_secret_rotation() {
    let sandbox = Sandbox::builder()
        .nodes(2)
        .env("HEARTH_CLUSTER__SECRET_RELOAD_INTERVAL", "200ms")
        .start()
        .await;
    let nodes = sandbox.nodes();
    set(&nodes[0], "db", FIRST).await;
    let show = Record::command("show", ["/bin/sh", "-c", SHOW]).stdio();
    register(
        &sandbox,
        &nodes[0],
        &with_secrets(&sandbox, &show, secrets()),
    )
    .await;
    let file = sandbox.dir().join("secret");
    let path = file.to_str().expect("a path of text");
    let words = ["cluster", "rotate-secret", "--secret-file", path];
    let rotated = command(&nodes[0], &words, "");
    assert!(rotated.status.success(), "{rotated:?}");
    // A restarted node has only the new secret.
    nodes[1].kill9();
    nodes[1].restart();
    sandbox.wait_settled().await;
    for node in &nodes {
        let answer = node.invoke("show", json!({})).await;
        let shown = answer.result();
        assert!(
            shown.as_str().is_some_and(|text| text.starts_with(FIRST)),
            "{answer:?}"
        );
    }
    set(&nodes[1], "db", SECOND).await;
    eventually("a new value is used", WAIT_MAX, || async {
        let answer = nodes[0].invoke("show", json!({})).await;
        match answer.result().as_str() {
            Some(text) if text.starts_with(SECOND) => Ok(()),
            _ => Err(format!("{answer:?}")),
        }
    })
    .await;
}
