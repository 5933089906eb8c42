//! Rewrites serde's type errors in TOML terms, as `FIELD is VALUE, expected …`.

/// Fields for which an example helps more than a type name, keyed by path suffix.
#[rustfmt::skip]
const EXPECTED_BY_FIELD: [(&str, &str); 20] = [
    ("affinity", r#""cookie""#),
    ("command", r#"an array of a program and its arguments, such as ["python", "main.py"]"#),
    ("release", r#"an array of a program and its arguments, such as ["python", "migrate.py"]"#),
    ("process.build", r#"an array of a program and its arguments, such as ["make", "all"]"#),
    ("domains", r#"an array such as ["shop.example.com"]"#),
    ("health", r#"a path such as "/healthz", or a table with command"#),
    ("port", "a whole number from 1 to 65535"),
    ("needs", r#"an array of functions, such as ["db"]"#),
    ("volumes", r#"a table such as volumes.data = { path = "/data", sizeMb = 1024 }"#),
    ("volumes.path", r#"a name before it, as in volumes.data = { path = "/data", sizeMb = 1024 }"#),
    ("sizeMb", "a whole number of MiB, such as 1024"),
    ("image.args", r#"a table such as { PYTHON = "3.13" }"#),
    ("image.from", r#"an image such as "postgres:17""#),
    ("image.secrets", r#"an array such as [{ name = "npm", env = "NPM_TOKEN" }]"#),
    ("image.steps", r#"an array such as [{ copy = ["package.json"], run = "npm install" }]"#),
    ("copy", r#"an array of files and directories, such as ["package.json"]"#),
    ("image.target", "the name of a stage of the Dockerfile, in quotes"),
    ("limits.memoryMb", "a whole number of MiB, such as 512"),
    ("limits.startTimeoutSeconds", "a whole number of seconds from 1 to 3600"),
    ("limits.stopTimeoutSeconds", "a whole number of seconds from 1 to 3600"),
];

/// Tables whose keys the user chooses, so that a key may equal the name of a field.
const TABLES_OF_STRINGS: [&str; 4] = ["env", "image.args", "metadata", "placement"];

/// Rewrites `PATH: invalid type: …` and similar errors. Returns `None` for other messages.
pub(super) fn describe(message: &str) -> Option<String> {
    let (path, why) = message.split_once(": ")?;
    let (found, expected) = why.rsplit_once(", expected ")?;
    let value = value_as_written(found)?;
    if is_field(path, "image") && expected == "a table" {
        let image = if value.starts_with('"') {
            value.as_str()
        } else {
            "\"nginx\""
        };
        return Some(format!(
            "{path} is {value}, expected a table; for a prebuilt image, write image.from = {image}"
        ));
    }
    let table = path.rsplit_once('.').map_or("", |(table, _)| table);
    let is_key = TABLES_OF_STRINGS.iter().any(|name| is_field(table, name));
    let of_field = EXPECTED_BY_FIELD
        .into_iter()
        .find(|(field, _)| !is_key && is_field(path, field));
    let expected = of_field.map_or_else(|| type_as_written(expected), |(_, text)| text.to_owned());
    Some(format!("{path} is {value}, expected {expected}"))
}

fn is_field(path: &str, field: &str) -> bool {
    path.strip_suffix(field)
        .is_some_and(|before| before.is_empty() || before.ends_with('.'))
}

fn value_as_written(found: &str) -> Option<String> {
    if let Some(name) = found.strip_prefix("unknown variant ") {
        return Some(format!("{:?}", name.trim_matches('`')));
    }
    let found = found
        .strip_prefix("invalid type: ")
        .or_else(|| found.strip_prefix("invalid value: "))
        .or_else(|| found.starts_with("invalid length ").then_some("sequence"))?;
    let value = match found {
        "sequence" => "an array",
        "map" => "a table",
        // serde puts strings in quotes, and other values in backticks.
        _ => found
            .strip_prefix("string ")
            .or_else(|| found.split('`').nth(1))?,
    };
    Some(value.to_owned())
}

fn type_as_written(expected: &str) -> String {
    let text = match expected {
        "a boolean" => "true or false, without quotes",
        "a string" => "a string in quotes",
        "a sequence" => "an array",
        "a map" => "a table",
        "u32" => "a whole number from 0 to 4294967295",
        "u64" => "a whole number, 0 or more",
        "f32" | "f64" => "a number",
        other => other,
    };
    text.replace('`', "\"")
}
