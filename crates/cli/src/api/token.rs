//! Loads bearer tokens from a login or a file. Tokens are never arguments, to keep them out of process lists and shell
//! history.

use std::path::Path;

use reqwest::header::HeaderValue;

use crate::failure::Failure;

/// Anything larger is not a token file.
const TOKEN_BYTES_MAX: u64 = 64 * 1024;

/// The `Authorization` header for the token of a login.
///
/// # Errors
/// When the token is not valid in a header, for example because somebody edited the credentials file.
pub(super) fn of_login(token: &str) -> Result<HeaderValue, Failure> {
    match HeaderValue::from_str(&format!("Bearer {token}")) {
        Ok(mut value) => {
            value.set_sensitive(true);
            Ok(value)
        }
        Err(_) => Err(Failure::usage("the credentials file has no valid token")
            .hint("log in again with `hearth login`")),
    }
}

/// Reads the file and returns the value of the `Authorization` header. White space around the token is ignored.
///
/// # Errors
/// When the file cannot be read, is empty, or has no valid token. The messages never show the token.
pub(super) fn bearer(path: &Path) -> Result<HeaderValue, Failure> {
    let shown = path.display();
    let text = support::input::read_text(path)
        .map_err(|error| Failure::usage(format!("cannot read the token file {shown}: {error}")))?;
    let token = text.trim();
    if token.is_empty() {
        return Err(Failure::usage(format!("the token file {shown} is empty")));
    }
    let is_token =
        text.len() as u64 <= TOKEN_BYTES_MAX && token.bytes().all(|byte| byte.is_ascii_graphic());
    match HeaderValue::from_str(&format!("Bearer {token}")) {
        Ok(mut value) if is_token => {
            value.set_sensitive(true);
            Ok(value)
        }
        _ => Err(Failure::usage(format!(
            "the token file {shown} is not valid, expected one token on one line"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::Exit;

    fn check(content: &str, expected: Result<&str, &str>) {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), content).unwrap();
        match (bearer(file.path()), expected) {
            (Ok(value), Ok(expected)) => assert_eq!(value, expected),
            (Err(failure), Err(expected)) => {
                assert_eq!(failure.exit, Exit::Usage);
                assert!(failure.message.contains(expected), "{}", failure.message);
            }
            (outcome, _) => panic!("{content:?} gave {outcome:?}"),
        }
    }

    #[test]
    fn a_token_file_holds_one_token() {
        check("  secret-token\n", Ok("Bearer secret-token"));
        check("\u{feff}token\r\n", Ok("Bearer token"));
        check("\n", Err("is empty"));
        check("two tokens", Err("one token on one line"));
        check("two\ntokens", Err("one token on one line"));
        check(&"x".repeat(70_000), Err("one token on one line"));
    }

    #[test]
    fn a_missing_token_file_is_named() {
        let failure = bearer(Path::new("/does/not/exist")).unwrap_err();
        assert!(
            failure.message.contains("/does/not/exist"),
            "{}",
            failure.message
        );
    }
}
