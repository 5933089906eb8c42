//! The fields that ready-made images need: all ports, aliases, and secret files at their own paths.

use serde_json::{Value, json};

use super::{Function, check_alias_clash};

fn parse(id: &str, mut provider: Value) -> Result<Function, String> {
    provider["image"] = json!("app");
    let record = json!({"functionId": id, "type": "container", "provider": provider});
    Function::parse("default", None, record.to_string().as_bytes()).map_err(|why| why.0)
}

#[test]
fn invalid_values_name_their_field() {
    let named = |names: &[&str]| json!({"allPorts": true, "aliases": names});
    let at = |path: &str| json!({"secrets": [{"name": "key", "path": path}]});
    for (provider, expected) in [
        (
            json!({"aliases": ["pg"]}),
            "provider.aliases is set, but the function has no private ports",
        ),
        (
            named(&["example.com"]),
            "provider.aliases has \"example.com\", expected",
        ),
        (
            named(&["LocalHost"]),
            "provider.aliases has \"LocalHost\", expected",
        ),
        (
            named(&["pg", "PG"]),
            "provider.aliases has \"PG\", which already is",
        ),
        (
            named(&["db"]),
            "provider.aliases has \"db\", which already is",
        ),
        (
            json!({"allPorts": true, "contract": "stdio"}),
            "provider.ports is set, but",
        ),
        (at("etc/key"), "provider.secrets[0].path is \"etc/key\""),
        (at("/etc/"), "provider.secrets[0].path is \"/etc/\""),
        (at("/a/../proc/x"), "provider.secrets[0].path is"),
        (at("/etc/hosts"), "provider.secrets[0].path is"),
        (
            json!({"secrets": [{"name": "key", "path": "/k", "env": "K"}]}),
            "provider.secrets[0].path is \"/k\", expected only one",
        ),
        (
            json!({"secretFiles": {"/dev/null": "x"}}),
            "provider.secretFiles has \"/dev/null\"",
        ),
        (
            json!({"secretFiles": {"/k": {"template": "${"}}}),
            "provider.secretFiles./k has \"${\"",
        ),
    ] {
        let error = parse("db", provider).unwrap_err();
        assert!(error.starts_with(expected), "{error}");
    }
}

#[test]
fn each_field_takes_effect() {
    let provider = json!({"allPorts": true, "aliases": ["pg"], "portVariable": false, "secretFiles": {"/k": {"template": "${key}"}}});
    let function = parse("db", provider).unwrap();
    assert_eq!(function.aliases()[0].as_str(), "pg");
    assert!(!function.has_port_variable() && function.has_secret_paths());
    assert!(function.has_private_port(1) && function.has_secret("key"));
}

#[test]
fn alias_clashes_with_ids_and_aliases_in_any_case() {
    let named = |id: &str, aliases: &[&str]| {
        parse(id, json!({"allPorts": true, "aliases": aliases})).unwrap()
    };
    let db = named("db", &["pg"]);
    for (other, is_free) in [
        (named("web", &["www"]), true),
        (named("db", &["pg"]), true),
        (named("PG", &[]), false),
        (named("web", &["DB"]), false),
        (named("web", &["Pg"]), false),
    ] {
        assert_eq!(check_alias_clash(&db, &other).is_ok(), is_free, "{other:?}");
        assert_eq!(check_alias_clash(&other, &db).is_ok(), is_free, "{other:?}");
    }
}
