//! Who the root of a native container is on the machine.

use std::fs;
use std::os::unix::fs::MetadataExt;

use cluster_tests::account::{Person, SPACE};
use cluster_tests::process::with_environment;
use cluster_tests::{NodeOptions, native};
use reqwest::Method;
use serde_json::{Value, json};

use super::support::{Host, WAIT_MAX, assert_fails_with, builder, builder_with_etcd, command};

const ROOT_ID: u32 = 1_900_000_000;

/// Linux refuses user namespaces within a chroot.
fn without_user_namespaces() -> NodeOptions {
    let script = r#"mount --rbind / /mnt; exec chroot /mnt "$0" "$@""#;
    NodeOptions {
        wrapper: ["unshare", "--mount", "sh", "-ec", script]
            .map(String::from)
            .into(),
        ..NodeOptions::default()
    }
}

/// Starts a server as root on port 80, and checks the IDs that the machine sees for its process and for a file that it wrote.
async fn check_root(host: &Host, image: &str, id: &str, sandbox: Value, expected: u32) {
    let mark = format!("{}-{id}", host.sandbox.id());
    let script = format!("id -u >/{id}; exec httpd -f -p 80");
    let provider =
        json!({"image": image, "port": 80, "command": ["sh", "-c", script], "env": {"MARK": mark}});
    let answer = host
        .call(id, json!({"provider": provider, "sandbox": sandbox}))
        .await;
    let data_dir = host.node.data_dir();
    let file = native::containers(&data_dir)
        .into_iter()
        .map(|container| data_dir.join(format!("containers/{container}/upper/{id}")))
        .find(|file| file.exists())
        .unwrap_or_else(|| panic!("{id} wrote no file: {answer:?}"));
    assert_eq!(fs::read_to_string(&file).expect("read the file"), "0\n");
    let file = file.metadata().expect("it exists");
    assert_eq!((file.uid(), file.gid()), (expected, expected), "{id}");
    let status = with_environment(&format!("MARK={mark}\0"))
        .iter()
        .filter_map(|process| process.split(|c: char| !c.is_ascii_digit()).next())
        .find_map(|pid| fs::read_to_string(format!("/proc/{pid}/status")).ok())
        .expect("the server runs");
    let ids = format!("\t{expected}").repeat(4);
    assert!(
        status.contains(&format!("Uid:{ids}\nGid:{ids}\n")),
        "{status}"
    );
}

async fn findings(host: &Host) -> String {
    let path = "/v1/cluster/findings";
    host.node.config(Method::GET, path, None).await.body
}

#[tokio::test(flavor = "multi_thread")]
async fn root_is_unprivileged_on_the_machine_unless_switched_off() {
    let host = Host::start("native").await;
    let image = host.image(&[]).await;
    check_root(&host, &image, "new", json!({}), ROOT_ID).await;
    check_root(&host, &image, "off", json!({"userNamespace": false}), 0).await;
    check_root(
        &host,
        &image,
        "raw",
        json!({"capabilities": ["NET_RAW"]}),
        ROOT_ID,
    )
    .await;
    let findings = findings(&host).await;
    assert!(
        findings.contains("raw in space default has the capability NET_RAW"),
        "{findings}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn node_without_user_namespaces_warns_and_uses_them_once_allowed() {
    let mut host = Host::start_with(builder("native").node(without_user_namespaces())).await;
    let image = host.image(&[]).await;
    check_root(&host, &image, "before", json!({}), 0).await;
    let found = findings(&host).await;
    let warning = "root in a container is root on the machine";
    assert!(found.contains(warning), "{found}");

    // The layers are as an earlier release leaves them, and in use.
    assert!(!host.node.data_dir().join("images/shifted").exists());
    host.node.kill9();
    host.node = host.sandbox.add_node(NodeOptions {
        data_dir: Some(host.node.data_dir()),
        ..NodeOptions::default()
    });
    host.node.wait_ready(WAIT_MAX).await;
    check_root(&host, &image, "after", json!({}), ROOT_ID).await;
    assert!(!findings(&host).await.contains(warning));
}

#[tokio::test(flavor = "multi_thread")]
async fn files_and_users_look_as_without_a_user_namespace() {
    let host = Host::start("native").await;
    let add_files = |archive: &str| {
        for (name, id) in [("owned", 1000), ("beyond", 1_000_650_000)] {
            let options = format!("--owner=:{id} --group=:{id} --transform=s/passwd/{name}/");
            command(
                "sh",
                &["-c", &format!("tar -rf {archive} {options} -C /etc passwd")],
            );
        }
    };
    let image = host.image_with(&["VOLUME /data"], add_files).await;
    let provider = json!({"image": image, "workingDirectory": "/new/dir"});
    let cases = [
        (
            "stat -c %u:%g / /etc /etc/* /bin/sh /busybox /dev /dev/* /data /new/dir | uniq",
            "0:0",
        ),
        (
            "stat -c %u:%g /owned /beyond | xargs",
            "1000:1000 65534:65534",
        ),
        ("exec 3<>/dev/ptmx; stat -c %u:%g /dev/pts/0", "0:5"),
        ("ln -s stdout /dev/log; echo reopened >/dev/log", "reopened"),
        (
            "chown app /bin/no-shebang; mv /bin/no-shebang /tmp/a; su app -c 'id -u >>/tmp/a' 2>/dev/null; cat /tmp/a",
            "echo script $@\n1000",
        ),
    ];
    let sandbox = json!({"capabilities": ["CHOWN", "SETGID", "SETUID"]});
    host.check(
        "files",
        json!({"provider": provider, "sandbox": sandbox}),
        &cases,
    )
    .await;
    let record = json!({"provider": provider, "sandbox": {"user": "200000000"}});
    assert_fails_with(
        &host.call("beyond", record).await,
        "ID 200000000, expected less than",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn members_deploy_no_containers_while_a_peer_lacks_required_user_namespaces() {
    let mut accepted = without_user_namespaces();
    let setting = "HEARTH_CONTAINERS__REQUIRE_USER_NAMESPACES";
    accepted.env.push((setting.into(), "false".into()));
    let builder = builder_with_etcd("native").auth_required();
    let host = Host::start_with(builder.node(accepted)).await;
    let image = host.image(&[]).await;
    let member = Person::sign_up(&host.sandbox).await;
    let key = member.api_key(&["write"]).await;
    let register = async |id: &str| {
        let url = host
            .node
            .config_url(&format!("/v1/spaces/{SPACE}/functions"));
        let record = json!({"functionId": id, "type": "container", "provider": {"image": image}});
        let request = host.node.client().post(url).bearer_auth(&key).json(&record);
        let response = request.send().await.expect("the node responds");
        (response.status(), response.text().await.expect("a body"))
    };
    let (status, body) = register("before").await;
    assert_eq!(status, 201, "{body}");

    let peer = host.sandbox.add_node(without_user_namespaces());
    peer.wait_ready(WAIT_MAX).await;
    host.sandbox.wait_settled().await;
    let (status, body) = register("after").await;
    assert_eq!(status, 403, "{body}");
    let gap = format!("node {} lacks user namespaces", peer.name());
    assert!(body.contains(&gap), "{body}");
}
