//! Describes an error by its causes.

use std::error::Error;

/// Joins the error's message with those of its causes.
pub fn error_chain(mut error: &dyn Error) -> String {
    let mut text = error.to_string();
    while let Some(source) = error.source() {
        text = format!("{text}: {source}");
        error = source;
    }
    text
}

/// The message of the innermost cause. The outer errors of a request only repeat its URL, which may be signed.
pub fn root_cause(mut error: &dyn Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}
