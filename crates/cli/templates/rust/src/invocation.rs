//! Calls the function, and converts its errors and panics into responses.

use std::error::Error;
use std::panic::{self, AssertUnwindSafe};

/// Returns the status and the body of the response. Every status except 2xx means that the invocation failed.
pub fn respond<F>(payload: &[u8], function: F) -> (u16, String)
where
    F: Fn(&str) -> Result<String, Box<dyn Error>>,
{
    let payload = match std::str::from_utf8(payload) {
        Ok(payload) if !payload.trim().is_empty() => payload,
        _ => return (400, error("the payload is not JSON")),
    };
    match panic::catch_unwind(AssertUnwindSafe(|| function(payload))) {
        Ok(Ok(json)) => (200, json),
        Ok(Err(cause)) => {
            // Standard error is the function's log. A panic has written its message and backtrace there already.
            eprintln!("error: {cause}");
            (500, error(&cause.to_string()))
        }
        Err(cause) => {
            let message = cause.downcast_ref::<String>().map(String::as_str);
            let message = message.or_else(|| cause.downcast_ref::<&str>().copied());
            let message = message.unwrap_or("unknown");
            (500, error(&format!("panic: {message}")))
        }
    }
}

/// Returns `{"error": message}` as JSON.
fn error(message: &str) -> String {
    let mut text = String::new();
    for character in message.chars() {
        match character {
            '"' | '\\' => text.extend(['\\', character]),
            '\0'..' ' => text += &format!("\\u{:04x}", u32::from(character)),
            _ => text.push(character),
        }
    }
    format!(r#"{{"error":"{text}"}}"#)
}
