//! Records as people and other languages write them: misspelled, incomplete or contradicting.

use super::*;

/// Event Gateway's types report unknown fields to the sender, and reject those that are evidently mistakes.
#[test]
fn unknown_field_suggests_the_nearest_name() {
    let record = |provider: &str, rest: &str| {
        format!(
            r#"{{"functionId":"f","type":"awslambda","provider":{{"arn":"f","region":"eu"{provider}}}{rest}}}"#
        )
    };
    let unknown = |body: &str| {
        let (_, unknown) = Function::parse_with_unknown("default", None, body.as_bytes()).unwrap();
        let shown: Vec<_> = unknown.iter().map(ToString::to_string).collect();
        shown.join(", ")
    };
    assert_eq!(unknown(&record("", "")), "");
    assert_eq!(
        unknown(&record(r#","colour":1"#, r#","comment":"a""#)),
        r#""comment", "provider.colour""#
    );
    refuses(
        &record(r#","awsSecretKey":"hidden""#, ""),
        r#"unknown field "provider.awsSecretKey" for type awslambda; the nearest is "awsSecretAccessKey""#,
    );
    refuses(
        &record("", r#","metdata":{"a":"b"}"#),
        r#"unknown field "metdata" for type awslambda; the nearest is "metadata""#,
    );
    refuses(
        r#"{"functionId":"f","type":"process","provider":{"comand":["x"],"command":["x"]}}"#,
        r#"unknown field "provider.comand" for type process; the nearest is "command""#,
    );
}

#[test]
fn incomplete_aws_key_is_refused_and_hidden() {
    let record = |fields: &str| {
        format!(
            r#"{{"functionId":"f","type":"awssqs","provider":{{"queueUrl":"http://h/q","region":"eu",{fields}}}}}"#
        )
    };
    for (fields, expected) in [
        (
            r#""awsAccessKeyId":"hidden","awsSecretKey":"hidden""#,
            r#"provider.awsSecretAccessKey is missing, but is required together with provider.awsAccessKeyId; there is an unknown field "provider.awsSecretKey""#,
        ),
        (
            r#""awsSecretAccessKey":"hidden","awsAccessKeyId":"""#,
            "provider.awsAccessKeyId is missing, but is required together with provider.awsSecretAccessKey",
        ),
    ] {
        let why = parse(&record(fields)).unwrap_err();
        assert!(why.starts_with(expected), "{why}");
        assert!(!why.contains("hidden"), "{why}");
    }
    // Records that were stored before this check are still read.
    let stored = record(r#""awsAccessKeyId":"id""#).replacen('{', r#"{"space":"default","#, 1);
    assert!(serde_json::from_str::<Function>(&stored).is_ok());
}

#[test]
fn a_region_that_contradicts_its_target_is_refused() {
    let record = |type_name: &str, field: &str, target: &str| {
        format!(
            r#"{{"functionId":"f","type":"{type_name}","provider":{{"{field}":"{target}","region":"eu-west-1"}}}}"#
        )
    };
    for (type_name, field, target, expected) in [
        (
            "awslambda",
            "arn",
            "arn:aws:lambda:us-east-1:1:function:f",
            Some("us-east-1"),
        ),
        (
            "awslambda",
            "arn",
            "arn:aws:lambda:eu-west-1:1:function:f:live",
            None,
        ),
        ("awslambda", "arn", "1:function:f", None),
        ("awslambda", "arn", "f", None),
        (
            "awssqs",
            "queueUrl",
            "https://sqs.us-east-1.amazonaws.com/1/q",
            Some("us-east-1"),
        ),
        (
            "awssqs",
            "queueUrl",
            "https://sqs.cn-north-1.amazonaws.com.cn/1/q",
            Some("cn-north-1"),
        ),
        (
            "awssqs",
            "queueUrl",
            "https://sqs.eu-west-1.amazonaws.com/1/q",
            None,
        ),
        ("awssqs", "queueUrl", "http://127.0.0.1:4566/1/q", None),
        ("awssqs", "queueUrl", "http://sqs.local:4566/1/q", None),
    ] {
        let parsed = parse(&record(type_name, field, target));
        match expected {
            None => assert!(parsed.is_ok(), "{target}: {parsed:?}"),
            Some(expected) => assert_eq!(
                parsed.unwrap_err(),
                format!(
                    r#"provider.region is "eu-west-1", expected "{expected}", the region in provider.{field}"#
                )
            ),
        }
        let elsewhere = format!(r#"{target}","endpoint":"http://127.0.0.1:4566"#);
        let parsed = parse(&record(type_name, field, &elsewhere));
        assert!(parsed.is_ok(), "with an endpoint, {target}: {parsed:?}");
    }
}

#[test]
fn integer_may_be_written_as_a_fraction() {
    let with = |timeout: &str| {
        format!(
            r#"{{"functionId":"f","type":"process","provider":{{"command":["x"]}},"limits":{{"timeoutMs":{timeout}}}}}"#
        )
    };
    let limits = parse(&with("4000.0")).unwrap().limits.unwrap();
    assert_eq!(limits.timeout_ms, Some(4000));
    refuses(
        &with("4000.5"),
        "limits.timeoutMs: invalid type: floating point `4000.5`",
    );
}
