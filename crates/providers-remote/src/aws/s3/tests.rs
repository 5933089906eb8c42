use std::assert_matches;
use std::time::UNIX_EPOCH;

use aws_credential_types::Credentials;
use config::settings::{AwsSettings, Secret};

use super::*;
use crate::aws::sign::{Unsigned, sign};
use crate::aws::tests::client;
use crate::http::tests::{answer, server};

pub(super) fn s3(endpoint: String) -> S3 {
    let settings = AwsSettings {
        access_key_id: Some("AKNODE".into()),
        secret_access_key: Some(Secret::new("hidden")),
        s3_endpoint: Some(endpoint),
        ..AwsSettings::default()
    };
    S3::new(client(&settings, false))
}

#[test]
fn signature_is_that_of_botocore() {
    let path = object_path("bucket", "a b//ü+.zip").unwrap();
    let url = format!(
        "http://127.0.0.1:4566{path}?versionId={}",
        percent_encode("v+1")
    );
    let request = Unsigned {
        service: "s3",
        region: "eu-west-1",
        method: "GET",
        url: &url.parse().unwrap(),
        headers: &[],
        body: &Bytes::new(),
    };
    // 2026-01-02T03:04:05Z
    let now = UNIX_EPOCH + Duration::from_secs(1_767_323_045);
    let signed = sign(
        &request,
        &Credentials::new("AKID", "secret", None, None, "test"),
        now,
    )
    .unwrap();
    let signature = "a86b2a19ea4776c709f61571d55bb7109b862a777c498a59e69b44f2226fd5ac";
    assert!(
        signed.headers["authorization"]
            .to_str()
            .unwrap()
            .ends_with(signature)
    );
}

#[test]
fn names_that_would_change_bucket_or_host_are_refused() {
    for (bucket, key) in [
        ("a/b", "k"),
        ("..", "k"),
        ("bucket", "../other/k"),
        ("bucket", ""),
    ] {
        assert!(object_path(bucket, key).is_err(), "{bucket} {key}");
    }
    let client = client(&AwsSettings::default(), true);
    let url = |region| client.url(&Request::get("sqs", region, "/"));
    assert_eq!(
        url("us-gov-west-1").unwrap().host_str(),
        Some("sqs.us-gov-west-1.amazonaws.com")
    );
    assert!(url("s3-us-west-1").is_err() && url("a.example/-b-1").is_err());
}

#[tokio::test]
async fn get_checks_space_and_size_and_retries_only_transient_errors() {
    let (address, mut requests) = server(vec![
        answer("503 Slow Down", "", "<Error><Code>SlowDown</Code></Error>"),
        answer("200 OK", "", "four"),
        answer("404 Not Found", "", "<Error><Code>NoSuchKey</Code></Error>"),
        answer("200 OK", "", "longer"),
    ])
    .await;
    let s3 = s3(format!("http://{address}"));
    let space = Space::default_space();
    let get = |named_by| s3.get(named_by, "bucket", "key", Some("7"), 4);
    assert_matches!(
        get(Some(&space)).await,
        Err(RequestError::SpaceNotAllowed { .. })
    );
    assert_eq!(get(None).await.unwrap(), "four");
    assert!(
        requests
            .recv()
            .await
            .unwrap()
            .starts_with("GET /bucket/key?versionId=7 ")
    );
    assert_matches!(
        get(None).await,
        Err(RequestError::Service { code, .. }) if code == "NoSuchKey"
    );
    assert_eq!(
        get(None).await,
        Err(RequestError::TooLarge { bytes_max: 4 })
    );
}

#[tokio::test]
async fn deleting_a_missing_object_succeeds() {
    for (status, code, is_deleted) in [
        ("404 Not Found", "NoSuchKey", true),
        ("404 Not Found", "", true),
        ("404 Not Found", "NoSuchBucket", false),
        ("403 Forbidden", "AccessDenied", false),
    ] {
        let body = format!("<Error><Code>{code}</Code></Error>");
        let (address, _requests) = server(vec![answer(status, "", &body)]).await;
        let s3 = s3(format!("http://{address}"));
        let outcome = s3.delete("bucket", "key").await;
        assert_eq!(outcome.is_ok(), is_deleted, "{status} {code}");
    }
}
