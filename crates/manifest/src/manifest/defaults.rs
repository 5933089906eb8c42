//! The `defaults` table, which holds what the functions of an application share.

use serde_json::{Map, Value};

use super::document::{Locator, merge, unknown_field};
use crate::Error;

/// The fields of a function that can have a default.
pub(super) const FIELDS: [&str; 10] = [
    "dir", "env", "secrets", "limits", "scaling", "delivery", "image", "files", "workdir",
    "process",
];

/// Removes `defaults` from the values of a file, and merges it into each function. Errors about an inherited value then
/// name its line.
///
/// # Errors
/// When `defaults` is not a table, or has another field than [`FIELDS`].
pub(super) fn apply(values: &mut Map<String, Value>, locator: &mut Locator) -> Result<(), Error> {
    let defaults = match values.remove("defaults") {
        None => return Ok(()),
        Some(Value::Object(defaults)) => defaults,
        Some(other) => return Err(locator.error(&format!("defaults is {other}, expected a table"))),
    };
    if let Some(name) = defaults
        .keys()
        .find(|name| !FIELDS.contains(&name.as_str()))
    {
        return Err(locator.error(&unknown_field(&format!("defaults.{name}"), name, &FIELDS)));
    }
    let functions = values.get_mut("functions").and_then(Value::as_object_mut);
    for (id, function) in functions.into_iter().flatten() {
        if let Value::Object(own) = function {
            *own = inherit(defaults.clone(), std::mem::take(own));
            locator.inherit_lines("defaults.", &format!("functions.{id}."));
        }
    }
    Ok(())
}

fn inherit(mut defaults: Map<String, Value>, mut own: Map<String, Value>) -> Map<String, Value> {
    // These fields describe one program, so they do not apply to a function with another image.
    let is_prebuilt = has_image_field(&own, &["from"]);
    if is_prebuilt || (has_image_field(&defaults, &["from"]) && uses_dockerfile(&defaults, &own)) {
        defaults.retain(|name, _| !matches!(name.as_str(), "image" | "files" | "workdir"));
    }
    if is_prebuilt {
        defaults.remove("process");
    }
    if let (Some(Value::Array(shared)), Some(Value::Array(secrets))) =
        (defaults.get("secrets"), own.get_mut("secrets"))
    {
        let is_overridden = |shared: &Value| {
            secrets
                .iter()
                .any(|secret| secret["name"] == shared["name"])
        };
        let inherited: Vec<Value> = shared
            .iter()
            .filter(|shared| !is_overridden(shared))
            .cloned()
            .collect();
        // The function's own secrets come first, so that their indexes in errors match the file.
        secrets.extend(inherited);
    }
    merge(&mut defaults, own);
    defaults
}

/// Whether a function's `image` table without `from` selects a Dockerfile, rather than adding to the default image.
fn uses_dockerfile(defaults: &Map<String, Value>, own: &Map<String, Value>) -> bool {
    let uses_steps =
        has_image_field(own, &["steps", "user"]) || has_image_field(defaults, &["steps"]);
    has_image_field(own, &["dockerfile", "args", "target"])
        || (own.contains_key("image") && !uses_steps)
}

fn has_image_field(table: &Map<String, Value>, names: &[&str]) -> bool {
    let image = table.get("image");
    image.is_some_and(|image| names.iter().any(|name| image.get(*name).is_some()))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use protocol::Space;
    use serde_json::json;

    use super::*;
    use crate::{Artifact, Project};

    const SHOP: &str = r#"app = "shop"
[defaults]
dir = "src"
env = { A = "1", B = "1" }
secrets = [{ name = "mail", env = "MAIL" }, { name = "pay", env = "PAY" }]
limits.memoryMb = 256
image.dockerfile = "App.Dockerfile"
[functions.web]
env.B = "2"
secrets = [{ name = "pay", env = "KEY" }]
[functions.db]
image.from = "postgres:17"
[environments.staging]
space = "staging"
defaults.env.A = "staging"
"#;

    fn record(text: &str, environment: Option<&str>, id: &str) -> Result<Value, Error> {
        let mut project = Project::parse(Path::new("/shop"), "f".to_owned(), text, environment)?;
        let function = project
            .functions_mut()
            .iter()
            .find(|function| function.id().as_str() == id)
            .unwrap();
        assert_eq!(function.dir, Path::new("/shop/src"));
        let record = function.record(&Space::default_space(), Artifact::Image("a"))?;
        Ok(serde_json::from_slice(&record).unwrap())
    }

    #[test]
    fn tables_merge_and_secrets_merge_by_name() {
        let web = record(SHOP, None, "web").unwrap();
        assert_eq!(web["provider"]["env"], json!({"A": "1", "B": "2"}));
        assert_eq!(
            web["provider"]["secrets"],
            json!([{"name": "pay", "env": "KEY"}, {"name": "mail", "env": "MAIL"}])
        );
        assert_eq!(web["limits"]["memoryMb"], 256);
    }

    #[test]
    fn environment_changes_the_defaults() {
        let db = record(SHOP, Some("staging"), "db").unwrap();
        assert_eq!(db["provider"]["env"], json!({"A": "staging", "B": "1"}));
    }

    #[test]
    fn error_in_a_default_names_its_line() {
        for (old, new, expected) in [
            (
                "limits.memoryMb = 256",
                "limits.memoryMb = 1",
                "f:6: functions.db.limits.memoryMb is 1",
            ),
            ("dir = ", "dri = ", "f:3: defaults.dri: unknown field"),
            (
                "dir = ",
                "domains = ",
                "f:3: defaults.domains: unknown field",
            ),
        ] {
            let error = record(&SHOP.replace(old, new), None, "web").unwrap_err();
            assert!(error.message.starts_with(expected), "{error}");
        }
    }
}
