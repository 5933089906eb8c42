//! The function {{name}}. It answers the payload `"Ada"` with `{"hello":"Ada"}`.

mod http;
mod invocation;

use std::error::Error;
use std::io;

fn main() -> io::Result<()> {
    http::serve(|payload, stream| {
        let (status, json) = invocation::respond(payload, answer);
        http::answer(stream, status, &json)
    })
}

/// Returns the result of an invocation. The payload and the result are JSON texts; to read and write them, add the crate
/// `serde_json`.
fn answer(payload: &str) -> Result<String, Box<dyn Error>> {
    Ok(format!(r#"{{"hello":{payload}}}"#))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn returns_greeting() {
        let expected = (200, r#"{"hello":"Ada"}"#.to_owned());
        assert_eq!(invocation::respond(br#""Ada""#, answer), expected);
    }

    #[test]
    fn refuses_invalid_payload() {
        assert_eq!(invocation::respond(b"", answer).0, 400);
        assert_eq!(invocation::respond(b"\xff", answer).0, 400);
    }

    #[test]
    fn returns_panic_as_error() {
        let expected = (500, r#"{"error":"panic: not \"Ada\""}"#.to_owned());
        let fail = |payload: &str| panic!("not {payload}");
        assert_eq!(invocation::respond(br#""Ada""#, fail), expected);
    }
}
