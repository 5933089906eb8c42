//! `hearth schema`: prints the JSON Schema for `hearth.toml`, which the documentation site also publishes.

use manifest::SCHEMA;
use serde_json::Value;

use crate::console::Console;
use crate::failure::Failure;
use crate::options::Options;

/// Prints the schema.
pub(crate) fn run(options: &Options, console: &mut Console<'_>) -> Result<(), Failure> {
    if options.json {
        let schema: Value = serde_json::from_str(SCHEMA).expect("a test parses it");
        return Ok(console.json(&schema.to_string())?);
    }
    Ok(console.text(SCHEMA)?)
}

#[cfg(test)]
mod tests {
    use crate::testing::run_line;

    #[test]
    fn schema_is_printed_as_json() {
        for line in ["schema", "schema --json"] {
            let schema: serde_json::Value =
                serde_json::from_str(&run_line(line, "", false).out).unwrap();
            assert!(schema["definitions"]["application"].is_object(), "{line}");
        }
    }
}
