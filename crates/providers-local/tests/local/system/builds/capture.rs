//! The layer of a step unpacks to the files that the step left.

use std::process::Command;

use providers::StepOutcome;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::fixture::{Builder, stdout_of};
use crate::system::engine::import_archive;

/// Prints the time, type, mode, owner, link target and content of everything in `/t`.
const LIST: &str = r#"find /t -exec stat -c '%Y %N %F %a %u:%g' {} + | sort -k 2
    find /t -type f -exec sha1sum {} + | sort -k 2"#;
/// Prints each hard link with the first name of its file.
const LIST_LINKS: &str = r#"find /t -type f -exec stat -c '%i %n' {} + | sort -k 2 |
    awk '{ if ($1 in first) print $2, "=", first[$1]; else first[$1] = $2 }'"#;
/// `CAP_NET_BIND_SERVICE`, permitted and effective, in revision 2.
const CAPABILITY: &str = "0100000200040000000000000000000000000000";

const FIRST: &str = r#"mkdir /t; cd /t
    for dir in deleted replaced renamed/inner emptied to-file to-link swap-a swap-b nested/a/b kept; do
        mkdir -p $dir; echo $dir >$dir/file-${dir##*/}
    done
    for file in gone moved over mode owner time appended to-dir source linked capable recapped; do echo $file >$file; done
    ln linked linked-too; ln -s source link; /bin/function xattr capable security.capability $CAPABILITY
    find . ! -type l -exec touch -d '2001-02-03 04:05:06' {} +"#;
const SECOND: &str = r#"cd /t
    rm -r gone deleted replaced emptied/* to-file to-link to-dir link
    mkdir replaced to-dir; echo new >replaced/new; echo new >to-file; ln -s kept to-link; ln -s .//kept/./file-kept link
    mv moved kept/moved; echo new >new; mv new over
    mv renamed renamed-2; echo new >renamed-2/inner/new; rm renamed-2/inner/file-inner
    mv swap-a swap; mv swap-b swap-a; mv swap swap-b
    mkdir parent; mv nested/a parent/a
    chmod 4711 mode; chmod 700 capable; chmod 1777 kept; chown 1000:100 owner nested; chown -h 7:8 link
    touch -d '2002-02-02 02:02:02' time; echo more >>appended
    ln source source-2; chmod 600 linked; echo new >fresh; ln fresh kept/fresh
    mkfifo fifo; truncate -s 3M sparse; echo end >>sparse; echo new >'with space é'
    long=$(printf %0200d 0); mkdir -p $long/$long; echo new >$long/$long/$long; ln -s $long/$long long-link; ln $long/$long/$long z
    /bin/function xattr recapped security.capability $CAPABILITY"#;

#[tokio::test(flavor = "multi_thread")]
async fn layers_have_the_same_files_as_dockers() {
    let mut builder = Builder::start().await;
    let image = format!("builds:{}", builder.setup.cluster);
    import_archive(&builder.cluster.client, &image, builder.layers[0].clone()).await;
    let host = builder.setup.settings.host.clone().unwrap();
    let docker = |args: &[&str]| {
        let output = stdout_of(Command::new("docker").args(["-H", &host]).args(args));
        String::from_utf8(output).unwrap()
    };
    let name = builder.setup.cluster.clone();
    let run = |option: &str, script: &str| {
        docker(&["run", "--network=none", option, &image, "sh", "-ec", script])
    };
    for script in [FIRST, SECOND] {
        let script = script.replace("$CAPABILITY", CAPABILITY);
        builder.add_script(&script).await;
        run(&format!("--name={name}"), &script);
        docker(&["commit", &name, &image]);
        docker(&["rm", &name]);
    }
    // The two runs differ in the times of new files.
    let list = format!(
        "({LIST}) | sed -E 's/^(1[5-9]|2[0-9])[0-9]{{8}} /now /'; {LIST_LINKS}
        /bin/function xattr /t/capable security.capability; /bin/function xattr /t/recapped security.capability"
    );
    let ours = builder.read(&list).await;
    assert_same_lines(&ours, &run("--rm", &list), "Docker");
    assert!(
        ours.ends_with(&format!("{CAPABILITY}\n{CAPABILITY}\n")),
        "{ours}"
    );
    assert!(ours.contains("/t/source-2 = /t/source\n"), "{ours}");
    assert!(!builder.names().contains(&"t/kept/file-kept".to_owned()));
    docker(&["rmi", &image]);
    builder.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn random_changes_survive_the_capture() {
    let mut builder = Builder::start().await;
    for seed in 0..3 {
        let mut random = StdRng::seed_from_u64(seed);
        builder.layers.truncate(1);
        let mut before = String::new();
        for _ in 0..4 {
            let operations: Vec<_> = (0..60).map(|_| random_operation(&mut random)).collect();
            let operations = operations.join("\n");
            let script = format!(
                "mkdir -p /t; {LIST}; echo ---; cd /t; set +e; (\n{operations}\n) 2>/dev/null; {LIST}"
            );
            let output = builder.add_script(&script).await;
            let (unpacked, after) = output.split_once("---\n").unwrap();
            if !before.is_empty() {
                assert_same_lines(unpacked, &before, &format!("seed {seed}"));
            }
            before = after.to_owned();
        }
        assert!(before.lines().count() > 5, "{before}");
        assert_same_lines(&builder.read(LIST).await, &before, &format!("seed {seed}"));
    }
    builder.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn user_attributes_follow_a_renamed_file() {
    let mut builder = Builder::start().await;
    let script = "echo a >a; /bin/function xattr a user.one 0a00ff";
    builder.add_script(script).await;
    let script = "mv a b; /bin/function xattr b user.two 02";
    builder.add_script(script).await;
    let script = "cat b; /bin/function xattr b user.one; /bin/function xattr b user.two";
    assert_eq!(builder.read(script).await, "a\n0a00ff\n02\n");
    builder.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn layer_has_none_of_the_runtimes_files() {
    let mut builder = Builder::start().await;
    for (script, expected) in [
        (
            "echo a >>/etc/hosts; rm /etc/resolv.conf; echo a >/dev/shm/a",
            &[][..],
        ),
        ("echo a >/etc/own", &["etc", "etc/own"]),
        ("echo a >/run/own", &["run", "run/own"]),
        ("chmod 750 /etc", &["etc"]),
        ("rm -r /etc; mkdir /etc", &["etc", "etc/.wh..wh..opq"]),
    ] {
        let mut step = builder.step(script).await;
        step.secrets = vec![("npm".into(), b"s3cret".to_vec().into())];
        builder.add(step).await;
        let mut names = builder.names();
        // Whether overlayfs marks a new directory as opaque depends on the kernel.
        names.retain(|name| name != "run/.wh..wh..opq");
        assert_eq!(names, expected, "{script}");
        builder.layers.pop();
    }
    builder.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn links_to_the_host_stay_links() {
    let mut builder = Builder::start().await;
    let outside = tempfile::tempdir().unwrap();
    let file = outside.path().join("hosts");
    std::fs::write(&file, "of the host").unwrap();
    let outside = outside.path().display();
    let script = format!("rm -r /etc; ln -s {outside} /etc; ln -s {outside}/hosts /file");
    builder.add_script(&script).await;
    assert_eq!(builder.names(), ["etc", "file"]);
    let layer = String::from_utf8_lossy(&builder.layers[1]).into_owned();
    assert!(!layer.contains("of the host"));
    assert_eq!(
        builder.read("readlink /file").await,
        format!("{outside}/hosts\n")
    );
    assert_eq!(std::fs::read_to_string(file).unwrap(), "of the host");
    builder.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn names_that_no_layer_can_hold_fail_the_step() {
    let builder = Builder::start().await;
    for (script, expected) in [
        ("touch /bin/.wh.sh", "\"bin/.wh.sh\": in an image, a name"),
        (
            "mkdir /.wh..wh..opq",
            "\".wh..wh..opq\": in an image, a name",
        ),
    ] {
        let (outcome, output) = builder.run(builder.step(script).await).await;
        let StepOutcome::Failed {
            code: 0,
            reason: Some(reason),
            ..
        } = &outcome
        else {
            panic!("{outcome:?}: {output}");
        };
        assert!(reason.contains(expected), "{reason}");
    }
    builder.finish().await;
}

/// A command on a few names, so that many commands meet the files of earlier ones. It may fail.
fn random_operation(random: &mut StdRng) -> String {
    let mut path = || {
        let depth = random.random_range(1..=3);
        let parts = (0..depth).map(|_| ["a", "b", "c"][random.random_range(0..3_usize)]);
        parts.collect::<Vec<_>>().join("/")
    };
    let first = path();
    let second = path();
    let number = random.random_range(1..1000);
    // Writing to a link can create a file, but never outside `/t`. FIFOs are left out, because writing to one blocks.
    match random.random_range(0..15) {
        0..=2 => format!("mkdir -p {first}"),
        3 | 4 => format!("echo {number} >>{first}"),
        5 => format!("rm -rf {first}"),
        6 => format!("rm -rf {first}; mkdir {first}"),
        7..=9 => format!("mv {first} {second}"),
        10 => format!("chmod {:o} {first}", number * 4),
        11 => format!("chown -hR {number}:{} {first}", number + 1),
        12 => format!("ln {first} {second}"),
        13 => format!("ln -s {first} {second}"),
        _ => format!("touch -c -d @{number} {first}"),
    }
}

#[track_caller]
fn assert_same_lines(ours: &str, expected: &str, source: &str) {
    let only_in = |one: &str, other: &str| -> Vec<String> {
        let lines = one
            .lines()
            .filter(|line| other.lines().all(|known| known != *line));
        lines.map(str::to_owned).collect()
    };
    assert!(
        ours == expected,
        "{source}: unexpected {:#?}, missing {:#?}",
        only_in(ours, expected),
        only_in(expected, ours)
    );
}
