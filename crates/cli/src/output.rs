//! The format of the output: `--output`, and its short form `--json`.
//!
//! Commands print either text or JSON. For YAML, they print JSON, which a writer converts.

use clap::ValueEnum;

use crate::failure::Failure;
use crate::options::Options;

mod yaml;

pub(crate) use yaml::YamlWriter;

/// The format of the output.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum OutputFormat {
    /// Human-readable tables and text
    Table,
    /// The API's JSON response
    Json,
    /// The same data as YAML
    Yaml,
}

impl OutputFormat {
    /// Returns the selected format.
    ///
    /// # Errors
    /// When `--json` and `--output` select different formats.
    pub(crate) fn of(options: &Options) -> Result<Self, Failure> {
        match (options.json, options.output) {
            (true, Some(format @ (Self::Table | Self::Yaml))) => {
                let name = match format {
                    Self::Yaml => "yaml",
                    _ => "table",
                };
                let message = format!("--json and --output {name} select different formats");
                Err(Failure::usage(message).hint("remove one of them"))
            }
            (true, _) => Ok(Self::Json),
            (false, format) => Ok(format.unwrap_or(Self::Table)),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::{Server, check_ok, parse, run_against};

    const FUNCTION: &str = r#"{"functionId":"f","limits":{"concurrency":2},"tags":["1","b"]}"#;

    #[test]
    fn each_format_prints_the_same_record() {
        let server = Server::new(&[("200 OK", &[], FUNCTION)]);
        let json = format!("{FUNCTION}\n");
        let yaml = "functionId: f\nlimits:\n  concurrency: 2\ntags:\n- \"1\"\n- b\n";
        for (options, expected) in [
            ("", json.as_str()),
            ("--json", &json),
            ("-o json", &json),
            ("--json --output json", &json),
            ("-o table", &json),
            ("-o yaml", yaml),
        ] {
            let before = server.run(&format!("{options} function get f"));
            check_ok(&before, expected);
            let after = server.run(&format!("function get f {options}"));
            check_ok(&after, expected);
        }
    }

    #[test]
    fn table_is_the_text_without_an_option() {
        let spaces = r#"{"spaces":["default","team"]}"#;
        let server = Server::new(&[("200 OK", &[], spaces)]);
        check_ok(&server.run("space list -o table"), "default\nteam\n");
        let yaml = "spaces:\n- default\n- team\n";
        check_ok(&server.run("space list -o yaml"), yaml);
        let on_a_terminal = run_against(&server.url, "space list -o yaml", "", true);
        check_ok(&on_a_terminal, yaml);
    }

    #[test]
    fn lines_of_logs_become_documents() {
        let lines = "{\"at_ms\":1,\"text\":\"a\"}\n{\"at_ms\":2,\"text\":\"b\"}\n";
        let server = Server::new(&[("200 OK", &[], lines)]);
        let expected = "at_ms: 1\ntext: a\n---\nat_ms: 2\ntext: b\n";
        check_ok(&server.run("logs f -o yaml"), expected);
        check_ok(&server.run("logs f -o json"), lines);
    }

    #[test]
    fn error_of_the_api_is_printed_in_the_format() {
        let server = Server::new(&[("404 Not Found", &[], r#"{"error":"no function f"}"#)]);
        let outcome = server.run("function get f -o yaml");
        assert_eq!(
            (outcome.code, outcome.out.as_str()),
            (1, "error: no function f\n")
        );
        assert!(outcome.err.contains("no function f"), "{}", outcome.err);
    }

    #[test]
    fn different_formats_are_refused() {
        for name in ["yaml", "table"] {
            let server = Server::new(&[("200 OK", &[], FUNCTION)]);
            let outcome = server.run(&format!("--json function get f --output {name}"));
            assert_eq!((outcome.code, outcome.out.as_str()), (64, ""));
            let expected = format!("--json and --output {name}");
            assert!(outcome.err.contains(&expected), "{}", outcome.err);
            assert!(server.requests().is_empty());
        }
        let unknown = parse("function get f -o xml").unwrap_err().to_string();
        assert!(unknown.contains("table, json, yaml"), "{unknown}");
    }

    #[test]
    fn short_option_of_export_still_names_its_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("backup.json");
        let server = Server::new(&[("200 OK", &[], r#"{"records":[]}"#)]);
        let exported = server.run(&format!("export -o {}", file.display()));
        check_ok(
            &exported,
            &format!("exported the configuration to {}\n", file.display()),
        );
        let written = std::fs::read_to_string(&file).unwrap();
        assert_eq!(written, r#"{"records":[]}"#);
        check_ok(&server.run("export --output yaml"), "records: []\n");
        check_ok(&server.run("-o yaml export"), "records: []\n");
    }
}
