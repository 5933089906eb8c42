//! What a program finds in its container.

use reqwest::Method;
use serde_json::json;

use super::support::Host;

pub(crate) async fn defaults_are_those_of_a_linux_system(host: &Host) {
    let record = json!({"provider": {"image": host.image(&[]).await}});
    let cases = [
        (
            "echo $(id -u) $HOME $PWD $PORT $(umask)",
            "0 /root / 8080 0022",
        ),
        ("env | grep -c HEARTH_CLUSTER", "0"),
        ("ls /proc/self/fd | xargs", "0 1 2 3"),
        ("grep SigBlk /proc/self/status", "...0000000000000000"),
        ("ls /tmp /dev/shm | xargs", "/dev/shm: /tmp:"),
        (
            "touch /tmp/a /dev/shm/a; stat -c %a /tmp /dev/shm /",
            "1777\n1777\n755",
        ),
        ("df -k /dev/shm | awk 'END { print $2 }'", "65536"),
        ("head -c 3 /dev/urandom | wc -c; : <>/dev/ptmx", "3"),
        (
            "(hostname; cat /etc/hostname; echo $HOSTNAME) | uniq | wc -l",
            "1",
        ),
        (
            "grep -c $HOSTNAME /etc/hosts; grep -c '^127.0.0.1.localhost' /etc/hosts",
            "1\n1",
        ),
        ("grep -c -m1 ^nameserver /etc/resolv.conf", "1"),
        ("cat /proc/sys/net/ipv4/ip_unprivileged_port_start", "0"),
        ("date +%Z; TZ=JST-9 date -d @0 +%H", "UTC\n09"),
        // An orphan that nobody reaps stays in /proc.
        (
            "P=$(sh -c 'sleep 0.1 & echo $!'); while [ -e /proc/$P ]; do sleep 0.05; done; echo reaped",
            "reaped",
        ),
    ];
    // The second container does not see the files of the first.
    for id in ["first", "second"] {
        host.check(id, record.clone(), &cases).await;
    }
}

pub(crate) async fn image_sets_user_directory_and_command(host: &Host) {
    let image = host
        .image(&["USER app", "WORKDIR /srv/app", "ENV A=image B=image"])
        .await;
    let cases = [
        (
            "echo $(id -u) $(id -G) $HOME $PWD",
            "1000 100 29 /home/app /srv/app",
        ),
        ("echo $A $B", "image record"),
        ("echo reopened >/dev/stdout", "reopened"),
        (
            "cat /etc/hosts /etc/hostname /etc/resolv.conf >/dev/null",
            "",
        ),
        ("touch /tmp/a /etc/a", "touch: /etc/a: Permission denied"),
    ];
    host.check(
        "user",
        json!({"provider": {"image": image, "env": {"B": "record"}}}),
        &cases,
    )
    .await;

    let image = host
        .image(&[r#"ENTRYPOINT ["echo", "entry"]"#, r#"CMD ["cmd"]"#])
        .await;
    for (id, mut provider, expected) in [
        ("image", json!({}), "entry cmd\n"),
        ("command", json!({"command": ["own"]}), "entry own\n"),
        (
            "entrypoint",
            json!({"entrypoint": ["no-shebang", "x"]}),
            "script x\n",
        ),
        (
            "directory",
            json!({"entrypoint": ["pwd"], "workingDirectory": "/new"}),
            "/new\n",
        ),
    ] {
        provider["image"] = json!(image);
        provider["contract"] = json!("stdio");
        let answer = host.call(id, json!({"provider": provider})).await;
        assert_eq!(answer.result(), expected, "{id}: {answer:?}");
    }
}

pub(crate) async fn image_sets_volumes_and_modes(host: &Host) {
    let image = host
        .image(&[
            "RUN chown 7:100 /etc && chmod 775 /etc",
            "VOLUME /srv/data",
            "USER app",
        ])
        .await;
    let cases = [
        ("stat -c '%u %g %a' /etc /srv/data", "7 100 775\n0 0 755"),
        ("touch /etc/a && echo written", "written"),
    ];
    host.check("modes", json!({"provider": {"image": image}}), &cases)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn native_runtime_gives_lambda_images_a_tmp() {
    let host = Host::start("native").await;
    for (id, change) in [
        ("missing", "RUN rm -r /tmp"),
        ("closed", "RUN chmod 755 /tmp"),
    ] {
        let image = host.image(&[change, "USER app"]).await;
        // It is no runtime, so the call fails.
        let command = ["sh", "-c", "touch /tmp/a && stat -c mode=%a /tmp; exit 1"];
        let provider = json!({"image": image, "contract": "lambda", "command": command});
        host.call(id, json!({"provider": provider})).await;
        host.wait_for(id, "logs", "mode=1777").await;
    }
}

pub(crate) async fn lambda_image_keeps_its_variables(host: &Host) {
    let image = host
        .image(&["ENV TZ=JST-9 LAMBDA_TASK_ROOT=/app AWS_LAMBDA_FUNCTION_NAME=other"])
        .await;
    // It is no runtime, so the call fails.
    let script = "echo $TZ $LAMBDA_TASK_ROOT $LAMBDA_RUNTIME_DIR $AWS_LAMBDA_FUNCTION_NAME; exit 1";
    let provider = json!({"image": image, "contract": "lambda", "command": ["sh", "-c", script]});
    host.call("own", json!({"provider": provider})).await;
    host.wait_for("own", "logs", "JST-9 /app /var/runtime own")
        .await;
}

pub(crate) async fn read_only_root_keeps_tmp_volumes_and_secrets(host: &Host) {
    let path = "/v1/spaces/default/secrets/db";
    let secret = json!({"value": "s3cret"});
    assert_eq!(
        host.node
            .config(Method::PUT, path, Some(&secret))
            .await
            .status,
        201
    );
    let record = json!({
        "provider": {
            "image": host.image(&["VOLUME /data"]).await,
            "secrets": [{"name": "db", "env": "DB"}, {"name": "db", "file": "db.txt"}],
        },
        "sandbox": {"readOnlyRoot": true},
        "limits": {"memoryMb": 64},
    });
    let cases = [
        ("touch /a", "...Read-only file system"),
        (
            "touch /data/a /dev/shm/a; cp /busybox /tmp; /tmp/busybox echo runs",
            "runs",
        ),
        ("df -k /tmp | awk 'END { print $2 }'", "32768"),
        ("echo $DB $(cat $HEARTH_SECRETS/db.txt)", "s3cret s3cret"),
        (
            "stat -c %a /run/secrets/db.txt; stat -f -c %T /run/secrets",
            "444\ntmpfs",
        ),
        ("touch /run/secrets/a", "...Read-only file system"),
    ];
    host.check("closed", record, &cases).await;
}
