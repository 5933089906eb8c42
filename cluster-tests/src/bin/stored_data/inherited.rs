//! Records with the unsafe defaults of early releases. A cluster kept these through every upgrade and deploy up to 0.2, and an
//! import is the only way to give them to a new node of that release.

use cluster_tests::issuer::{AUDIENCE, Issuer};
use serde_json::{Value, json};

use crate::applications::{deploy, write_file};
use crate::records::{IMAGE, MISSING_DIGEST};
use crate::writer::FixtureWriter;

/// The subject of the trust rule.
const SUBJECT: &str = "nightly";

/// Two containers without a user namespace or a loop limit, two domains with debug headers, and a trust rule without triggers.
pub(crate) fn records(issuer: &Issuer) -> Value {
    let container = |id: &str, capability: &str| {
        json!({
            "space": "default", "functionId": id, "type": "container",
            "provider": {"image": "greet:latest", "digest": MISSING_DIGEST},
            "sandbox": {"capabilities": [capability]},
        })
    };
    let domain = |name: &str, function: &str| json!({"space": "default", "name": name, "functionId": function});
    let rule = json!({
        "id": "01a2e247badb7312a62a1ab9150ecf41", "name": "nightly", "issuer": issuer.url, "audience": AUDIENCE, "subject": SUBJECT,
    });
    json!({
        "functions/default/archive": container("archive", "CHOWN"),
        "functions/default/router": container("router", "NET_ADMIN"),
        "domains/default/archive.test": domain("archive.test", "archive"),
        "domains/default/greet.test": domain("greet.test", "greet"),
        "spaces/shop": {"trustRules": [rule]},
    })
}

/// Deploys two releases that adopt `archive` and its domain. It serves the volume `inherited`, which it writes as the host's root.
pub(crate) async fn deploy_archive(writer: &FixtureWriter) {
    let archive = |release: &str| {
        let command = ["/busybox", "httpd", "-f", "-p", "8080", "-h", "/data"];
        json!({
            "function": {
                "type": "container", "eventFormat": "raw",
                "provider": {"image": IMAGE, "command": command, "port": 8080, "env": {"RELEASE": release}},
                "sandbox": {"capabilities": ["CHOWN"]},
                "volumes": {"inherited": {"path": "/data", "sizeMb": 16}},
                "limits": {"memoryMb": 32},
            },
            "domains": ["archive.test"],
        })
    };
    let mut first = archive("one");
    first["release"] = write_file("inherited");
    for function in [first, archive("two")] {
        let spec = json!({"functions": {"archive": function}, "replace": true});
        deploy(writer, "archive", spec).await;
    }
}

/// The token of a job that a stranger's comment has started.
pub(crate) fn comment_token(issuer: &Issuer) -> String {
    issuer.token(json!({"sub": SUBJECT, "event_name": "issue_comment"}))
}
