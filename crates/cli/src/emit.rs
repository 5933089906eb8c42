//! `hearth emit`: emits an event through the events API.

use std::path::PathBuf;

use clap::Args;
use protocol::Space;
use reqwest::header::HeaderValue;

use crate::api::{Api, paths};
use crate::console::{Console, shown};
use crate::failure::Failure;
use crate::function::invoke;
use crate::options::Options;

const EXAMPLES: &str = "\
Examples:
  hearth subscription create order.placed hello
  hearth emit order.placed --data '{\"order\": 7}'
  # Read the data from a pipe.
  jq -c .order request.json | hearth emit order.placed --data-file -

The command prints the event's ID. Events are accepted even if they have no subscribers.

Exit codes:
  0 accepted, 1 rejected, 64 data is not JSON, 69 no response, 77 not authorised";

#[derive(Debug, Clone, Args)]
#[command(after_help = EXAMPLES)]
pub struct EmitArgs {
    /// Name of the event, such as `order.placed`
    #[arg(value_name = "EVENT", value_parser = event_name)]
    event: HeaderValue,

    /// Event data, as JSON
    #[arg(
        long,
        visible_alias = "payload",
        value_name = "JSON",
        conflicts_with = "data_file",
        allow_hyphen_values = true
    )]
    data: Option<String>,

    /// Read the JSON data from a file, or `-` for standard input
    #[arg(long, visible_alias = "payload-file", value_name = "FILE")]
    data_file: Option<PathBuf>,

    /// Group key, such as a customer ID; sets the event's `partitionkey`
    #[arg(long, value_name = "NAME", value_parser = crate::execution::group)]
    group: Option<String>,
}

/// Emits the event and prints its ID.
///
/// # Errors
/// When the data is not JSON, the request fails, or the node rejects the event.
pub(crate) async fn run(
    options: &Options,
    args: &EmitArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let data = match (&args.data, &args.data_file) {
        (Some(text), _) => invoke::json(text, "the data")?,
        (None, Some(path)) => {
            let origin = format!("the data in {}", shown(path));
            invoke::json(&console.read_large(path)?, &origin)?
        }
        (None, None) => invoke::json("null", "")?,
    };
    let space = space_header(&options.space);
    let group = args.group.as_deref().map(group_header);
    let mut call = paths::root()
        .post()
        .raw_json(data.get().as_bytes().to_vec())
        .header("event", &args.event)
        .header("space", &space);
    if let Some(group) = &group {
        call = call.header("ce-partitionkey", group);
    }
    let response = Api::events(options)?.request(call).await?;
    if args.data.is_none() && args.data_file.is_none() {
        options.warn_of_piped_input("--data-file");
    }
    let id = response.headers.get("x-hearth-invocation");
    let id = id.and_then(|id| id.to_str().ok()).unwrap_or_default();
    if options.json {
        console.json(&serde_json::json!({ "id": id }).to_string())?;
    } else {
        console.text(id)?;
    }
    Ok(())
}

fn space_header(space: &Space) -> HeaderValue {
    HeaderValue::from_str(space.as_str()).expect("the characters of a space are valid in a header")
}

/// Percent-encodes a group, as CloudEvents require of headers.
fn group_header(name: &str) -> HeaderValue {
    let encode = |byte: u8| {
        if byte.is_ascii_alphanumeric() {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    let encoded: String = name.bytes().map(encode).collect();
    HeaderValue::from_str(&encoded).expect("letters, digits and % are valid in a header")
}

fn event_name(text: &str) -> Result<HeaderValue, String> {
    let value = HeaderValue::from_str(text).ok();
    let value = value.filter(|_| !text.trim().is_empty() && text.trim() == text);
    match (text, value) {
        ("http" | "invoke", _) => Err(format!(
            "events named {text} are requests, not custom events: use curl or `hearth invoke`"
        )),
        (_, Some(value)) => Ok(value),
        (_, None) => Err("expected a name such as order.placed".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Server, check_ok, run_against};

    const ACCEPTED: (&str, &[&str], &str) = (
        "202 Accepted",
        &["x-hearth-invocation: 01a21f43-703a-7de3-bff6-b2553d68ccdc"],
        "",
    );

    #[test]
    fn event_is_posted_with_its_name_space_and_data() {
        let server = Server::new(&[ACCEPTED]);
        let line = format!(
            "--events-api {} --space shop emit order.placed --data [1] --group é1",
            server.url
        );
        let outcome = run_against("http://127.0.0.1:1", &line, "", false);
        check_ok(&outcome, "01a21f43-703a-7de3-bff6-b2553d68ccdc\n");
        let request = &server.requests()[0];
        assert_eq!(request.line, "POST /");
        assert_eq!(request.header("event"), Some("order.placed"));
        assert_eq!(request.header("space"), Some("shop"));
        assert_eq!(request.header("ce-partitionkey"), Some("%C3%A91"));
        assert_eq!(request.body, "[1]");
    }

    #[test]
    fn invalid_data_and_request_events_are_refused_before_any_request() {
        for (arguments, expected) in [
            ("emit order.placed --data {", "the data is not JSON"),
            ("emit order.placed --data-file -", "the data in"),
        ] {
            let outcome = run_against("http://127.0.0.1:1", arguments, "{", false);
            assert_eq!(outcome.code, 64, "{arguments}");
            assert!(outcome.err.contains(expected), "{}", outcome.err);
        }
        for name in ["http", "invoke", "", " a"] {
            assert!(event_name(name).is_err(), "{name}");
        }
    }
}
