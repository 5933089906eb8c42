use super::*;

fn check(pattern: &str, matching: &str, other: &str) {
    let parsed: Pattern = pattern.parse().unwrap();
    let results =
        [matching, other].map(|event| parsed.matches(&serde_json::from_str(event).unwrap()));
    assert_eq!(results, [true, false], "{pattern}");
}

#[test]
fn each_operator_matches_its_values() {
    #[rustfmt::skip]
    let cases = [
        (r#""x", "y""#, r#""y""#, r#""Y""#),
        (r#""x""#, r#"["w", "x"]"#, "[]"),
        ("null", "null", r#""""#),
        ("5", "5.0", r#""5""#),
        (r#"{"prefix": "eu-"}"#, r#""eu-west""#, r#""EU-west""#),
        (r#"{"suffix": {"equals-ignore-case": ".PNG"}}"#, r#""a.Png""#, r#""a.png.gz""#),
        (r#"{"equals-ignore-case": "Ab"}"#, r#""aB""#, r#""abc""#),
        (r#"{"wildcard": "a*b*ba"}"#, r#""a-b-ba""#, r#""aba""#),
        (r#"{"wildcard": "a\\*"}"#, r#""a*""#, r#""ab""#),
        (r#"{"anything-but": [1, 2]}"#, "3", "2"),
        (r#"{"anything-but": {"prefix": ["a", "b"]}}"#, r#""cb""#, r#""bc""#),
        (r#"{"numeric": [">", 10, "<=", 20]}"#, "20", "10"),
        (r#"{"numeric": ["=", 1]}"#, "1", r#""1""#),
        (r#"{"cidr": "192.0.2.0/25"}"#, r#""192.0.2.127""#, r#""192.0.2.128""#),
        (r#"{"exists": true}"#, "null", r#"{"b": 1}"#),
    ];
    for (rules, matching, other) in cases {
        let object = |value: &str| format!(r#"{{"a": {value}}}"#);
        check(
            &object(&format!("[{rules}]")),
            &object(matching),
            &object(other),
        );
    }
}

#[test]
fn conditions_combine_and_nest() {
    check(r#"{"a.b":[1]}"#, r#"{"a":{"b":1}}"#, r#"{"b":1}"#);
    check(r#"{"a":[1],"b":[2]}"#, r#"{"a":1,"b":2}"#, r#"{"a":1}"#);
    check(r#"{"$or":[{"a":[1]},{"b":[2]}]}"#, r#"{"b":2}"#, "{}");
    check(r#"{"a":{"b":[1]}}"#, r#"{"a":[{"b":1}]}"#, r#"{"a":1}"#);
    check(
        r#"{"a":{"b":[{"exists":false}]}}"#,
        "{}",
        r#"{"a":{"b":0}}"#,
    );
    check(r#"{"a":[{"anything-but":1}]}"#, r#"{"a":2}"#, "{}");
    check(r#"{"a":[null]}"#, r#"{"a":null}"#, "{}");
}

#[test]
fn dotted_names_lead_through_one_element_of_an_array() {
    check(r#"{"a.b":[1]}"#, r#"{"a":[{"b":1}]}"#, r#"{"a":[1]}"#);
    check(
        r#"{"a.b":[1],"a":{"c":[2]}}"#,
        r#"{"a":[{"b":1,"c":2}]}"#,
        r#"{"a":[{"b":1},{"c":2}]}"#,
    );
}

#[test]
fn dots_count_as_levels() {
    let dotted = |dots: usize| format!(r#"{{"a{}":[1]}}"#, ".a".repeat(dots)).parse::<Pattern>();
    assert!(dotted(DEPTH_MAX - 1).is_ok());
    assert!(dotted(DEPTH_MAX).is_err());
}

#[test]
fn invalid_patterns_are_refused() {
    for pattern in [
        "",
        "[]",
        "{}",
        r#"{"a":1}"#,
        r#"{"a":[]}"#,
        r#"{"a":[[1]]}"#,
        r#"{"$or":[1]}"#,
        r#"{"a":[{"regex":"x"}]}"#,
        r#"{"a":[{"prefix":1}]}"#,
        r#"{"a":[{"numeric":[">"]}]}"#,
        r#"{"a":[{"numeric":[">",2,"<",1]}]}"#,
        r#"{"a":[{"anything-but":[]}]}"#,
        r#"{"a":[{"cidr":"192.0.2.0/33"}]}"#,
    ] {
        assert!(pattern.parse::<Pattern>().is_err(), "{pattern}");
    }
}
