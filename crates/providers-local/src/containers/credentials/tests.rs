use std::assert_matches;
use std::os::unix::fs::PermissionsExt;

use config::settings::{RegistrySettings, Secret};
use serde_json::json;

use super::*;

async fn resolve(settings: &DockerSettings, image: &str) -> Option<Login> {
    credentials(settings, &Reference::parse(image))
        .await
        .unwrap()
}

fn with_file(file: &Path) -> DockerSettings {
    DockerSettings {
        credentials_file: Some(file.to_owned()),
        ..DockerSettings::default()
    }
}

#[tokio::test]
async fn credentials_have_the_address_that_engines_compare() {
    let login = |user: &str| RegistrySettings {
        user: user.into(),
        password: Secret::new("p"),
    };
    for (setting, image, expected) in [
        (
            "docker.io",
            "team/app:1",
            Some("https://index.docker.io/v1/"),
        ),
        (
            "docker.io",
            "index.docker.io/team/app",
            Some("https://index.docker.io/v1/"),
        ),
        (
            "index.docker.io",
            "app",
            Some("https://index.docker.io/v1/"),
        ),
        ("ghcr.io", "ghcr.io/team/app", Some("ghcr.io")),
        ("ghcr.io", "team/app", None),
    ] {
        let settings = DockerSettings {
            registries: [(setting.to_owned(), login("u"))].into(),
            ..DockerSettings::default()
        };
        let found = resolve(&settings, image).await;
        let address = found.and_then(|found| found.serveraddress);
        assert_eq!(address.as_deref(), expected, "{setting} for {image}");
    }
}

#[tokio::test]
async fn renewed_login_is_used_by_the_next_pull() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("config.json");
    let settings = with_file(&file);
    let image = "1.dkr.ecr.eu-west-1.amazonaws.com/app:1";
    for password in ["first", "second"] {
        let auth = STANDARD.encode(format!("AWS:{password}"));
        let config =
            json!({"auths": {"https://1.dkr.ecr.eu-west-1.amazonaws.com": {"auth": auth}}});
        std::fs::write(&file, config.to_string()).unwrap();
        let found = resolve(&settings, image).await.unwrap();
        assert_eq!(
            (found.username.as_deref(), found.password.as_deref()),
            (Some("AWS"), Some(password))
        );
    }
    assert_eq!(resolve(&settings, "ghcr.io/app").await, None);
}

#[tokio::test]
async fn credential_helper_gets_the_address_of_the_registry() {
    let directory = tempfile::tempdir().unwrap();
    let program = directory.path().join("helper");
    let run = async |script: &str| {
        std::fs::write(&program, format!("#!/bin/sh\n{script}\n")).unwrap();
        std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
        run_helper(
            program.to_str().unwrap(),
            DEFAULT_REGISTRY,
            Duration::from_secs(10),
        )
        .await
    };
    let answer = |user: &str| {
        format!(r#"[ "$1" = get ] && printf '{{"Username":"{user}","Secret":"%s"}}' "$(cat)""#)
    };
    let found = run(&answer("u")).await.unwrap().unwrap();
    assert_eq!(found.username.as_deref(), Some("u"));
    assert_eq!(found.password.as_deref(), Some(DEFAULT_REGISTRY_ADDRESS));
    let found = run(&answer(TOKEN_USER)).await.unwrap().unwrap();
    assert_eq!(
        (found.username, found.identitytoken.as_deref()),
        (None, Some(DEFAULT_REGISTRY_ADDRESS))
    );
    let none = run("echo credentials not found in native keychain; exit 1").await;
    assert_eq!(none, Ok(None));
    let failed = run("echo the keychain is locked >&2; exit 1").await;
    assert!(failed.unwrap_err().contains("the keychain is locked"));
}

#[tokio::test]
async fn unreadable_credentials_are_not_a_missing_image() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("config.json");
    let settings = with_file(&file);
    for text in [
        None,
        Some("{"),
        Some(r#"{"auths":{"ghcr.io":{"auth":"?"}}}"#),
    ] {
        if let Some(text) = text {
            std::fs::write(&file, text).unwrap();
        }
        let failed = credentials(&settings, &Reference::parse("ghcr.io/app"))
            .await
            .unwrap_err();
        assert_matches!(
            &failed,
            Error::EngineUnavailable { why } if why.contains("docker.credentials_file"),
            "{text:?}: {failed}"
        );
    }
}
