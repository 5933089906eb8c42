//! Requests by another user of the machine. Running `curl` as that user needs root.

use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::process::Command;

use accounts::{CredentialVerdict, NewKey, Scope};
use config::settings::AuthSettings;
use serde_json::json;

use crate::accounts::{OPERATOR, accounts, user};
use crate::support::Sandbox;

/// The ID of the user `nobody`.
const NOBODY: u32 = 65534;

/// Sends a request as `nobody`, and returns the body followed by the status.
async fn send(address: SocketAddr, line: &str, body: &str, options: &[&str]) -> String {
    let (method, path) = line.split_once(' ').unwrap();
    let mut curl = Command::new("curl");
    curl.uid(NOBODY).gid(NOBODY);
    curl.args(["-q", "--silent", "--noproxy", "*", "--max-time", "30"]);
    curl.args(["--write-out", " %{http_code}", "--request", method]);
    curl.args(["--json", body]).args(options);
    curl.arg(format!("http://{address}{path}"));
    let output = tokio::task::spawn_blocking(move || curl.output()).await;
    String::from_utf8(output.unwrap().unwrap().stdout).unwrap()
}

#[tokio::test]
async fn without_auth_other_users_need_a_token_only_for_changes() {
    let data_dir = tempfile::tempdir().unwrap();
    let accounts = accounts(&AuthSettings::default(), &data_dir).await;
    let (_, tokens) = user(&accounts, "ada@example.com").await;
    let sandbox = Sandbox::with_accounts(|_| {}, accounts.clone());
    let config = sandbox.addresses.config;
    let functions = sandbox.addresses.functions;
    let record = |id: &str| {
        let provider = json!({"url": "http://127.0.0.1:9/"});
        json!({"functionId": id, "type": "http", "provider": provider}).to_string()
    };
    let register = "POST /v1/spaces/default/functions";
    let delete = "DELETE /2015-03-31/functions/missing";
    let account = r#"{"email": "new@example.com", "password": "password123"}"#;

    for (address, line, body) in [
        (config, register, record("f").as_str()),
        (functions, delete, ""),
        (functions, "POST /api/v1/users", account),
    ] {
        for options in [&[][..], &["--oauth2-bearer", "guessed"]] {
            let denied = send(address, line, body, options).await;
            assert!(denied.ends_with(" 403"), "{line}: {denied}");
            assert!(denied.contains("usermod -aG hearth nobody"), "{denied}");
        }
    }

    for (id, token) in [("f", OPERATOR), ("g", tokens.token.expose())] {
        let created = send(config, register, &record(id), &["--oauth2-bearer", token]).await;
        assert!(created.ends_with(" 201"), "{created}");
    }
    let CredentialVerdict::Known(caller) = accounts.verify(tokens.token.expose().as_bytes()) else {
        panic!("the token is not known");
    };
    let new = NewKey {
        name: "reader".to_owned(),
        scopes: [Scope::Read].into(),
        spaces: None,
        expires_in_seconds: None,
        aws: false,
    };
    let (_, key) = accounts.create_key(&caller, new).await.unwrap();
    let read_only = ["--oauth2-bearer", key.expose()];
    let denied = send(config, register, &record("h"), &read_only).await;
    assert!(denied.contains("scope write"), "{denied}");
    let admitted = send(functions, delete, "", &["--oauth2-bearer", OPERATOR]).await;
    assert!(admitted.ends_with(" 404"), "{admitted}");

    let login = r#"{"email": "ada@example.com", "password": "password123"}"#;
    let invoke = "POST /2015-03-31/functions/missing/invocations";
    let event = ["--header", "event: user.created"];
    for (address, line, body, options, status) in [
        (
            config,
            "GET /v1/spaces/default/functions",
            "",
            &[][..],
            "200",
        ),
        (functions, "POST /api/v1/users/login", login, &[], "201"),
        (
            functions,
            "POST /invoke",
            r#"{"function_name": "f"}"#,
            &[],
            "200",
        ),
        (functions, invoke, "{}", &[], "404"),
        (sandbox.addresses.events, "POST /", "{}", &event, "202"),
    ] {
        let response = send(address, line, body, options).await;
        assert!(response.ends_with(status), "{line}: {response}");
    }
}
