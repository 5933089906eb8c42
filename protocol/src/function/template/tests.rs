use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;

fn template(text: &str) -> Text {
    Text::Template {
        template: text.to_owned(),
    }
}

fn parse(type_name: &str, provider: &Value) -> Result<Function, Invalid> {
    let record = json!({"type": type_name, "provider": provider});
    Function::parse("default", Some("web"), record.to_string().as_bytes())
}

fn with_variable(value: &Value) -> Result<Function, Invalid> {
    parse("container", &json!({"image": "web", "env": {"URL": value}}))
}

#[test]
fn templates_are_filled_once_and_plain_strings_stay_literal() {
    let value_of = |_: &str| "p@/ß-${pw}";
    for (text, expected) in [
        (template("db://u:${pw}@db"), "db://u:p@/ß-${pw}@db"),
        (template("${pw|url}"), "p%40%2F%C3%9F-%24%7Bpw%7D"),
        (template("$${pw} $$$$ {a}"), "${pw} $$ {a}"),
        (template("$$${pw}"), "$p@/ß-${pw}"),
        (template(""), ""),
        (Text::from("${pw} $$ $"), "${pw} $$ $"),
    ] {
        assert_eq!(text.fill(value_of), expected);
    }
}

#[test]
fn invalid_reference_is_rejected_with_its_field() {
    for rest in ["$", "$pw", "${pw", "${}", "${pw:-x}", "${pw|b64}", "${a b}"] {
        let value = json!({"template": format!("a${{b}}{rest}")});
        let Invalid(why) = with_variable(&value).unwrap_err();
        let expected = format!("provider.env.URL has \"{rest}\", expected ${{NAME}}");
        assert!(why.starts_with(&expected), "{why}");
    }
    let many = json!({"template": "${a}".repeat(REFERENCES_MAX + 1)});
    assert!(with_variable(&many).unwrap_err().0.contains("257"));
}

#[test]
fn program_name_cannot_contain_a_secret() {
    let words = json!([{"template": "--password=${pw}"}]);
    assert!(parse("container", &json!({"image": "db", "command": words})).is_ok());
    let lambda = json!({"image": "db", "contract": "lambda", "command": words});
    for (type_name, provider) in [
        ("container", json!({"image": "db", "entrypoint": words})),
        ("container", lambda),
        ("process", json!({"command": words})),
    ] {
        let Invalid(why) = parse(type_name, &provider).unwrap_err();
        assert!(why.contains("[0] contains a secret"), "{why}");
    }
}

#[test]
fn secret_in_a_template_is_used_and_its_version_is_in_the_instance_key() {
    let function = with_variable(&json!({"template": "${a}${b|url}$${c}"})).unwrap();
    assert_eq!(Vec::from_iter(function.secret_names()), ["a", "b"]);
    assert_ne!(
        function.instance_key(|_| Some("1")),
        function.instance_key(|_| Some("2"))
    );
    assert!(!with_variable(&json!("${a}")).unwrap().has_secret("a"));
}

#[test]
fn reference_in_a_plain_string_is_found_unless_a_shell_expands_it() {
    let provider = json!({
        "image": "db",
        "env": {"A": "db://u:${PW}@db", "B": {"template": "$${PW}"}, "C": "${a b} $PW"},
        "entrypoint": ["sh", "-ec"],
        "command": ["echo ${HOME}", "${pw|url}"],
    });
    let function = parse("container", &provider).unwrap();
    let expected = [
        (TemplateField::Env("A"), "PW"),
        (TemplateField::Command(1), "pw"),
    ];
    assert_eq!(function.unexpanded_references(), expected);
}

proptest! {
    #[test]
    fn escaped_text_is_filled_with_itself(text in "[$a{}|é]{0,12}") {
        prop_assert_eq!(template(&text.replace('$', "$$")).fill(|_| "secret"), text);
    }

    #[test]
    fn text_without_references_gets_no_value(text in "[$a{}|é]{0,12}") {
        let text = template(&text);
        let count = text.fill(|_| "#").matches('#').count();
        prop_assert_eq!(count, text.secret_names().count());
    }
}
