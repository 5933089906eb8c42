//! Extracts a service's reason from the body of an error response. Such bodies often repeat the URL, which is a secret.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use url::{Url, form_urlencoded};

use crate::message::truncate;

const REASON_BYTES_MAX: usize = 300;
/// A shorter word of the URL, such as `hook`, is hidden only where it stands alone.
const EMBEDDED_LEN_MIN: usize = 6;
/// A word of this length is hidden even if it is only a part of a word of the URL.
const FRAGMENT_LEN_MIN: usize = 10;

/// Returns the body as one short line in which the words of the URL are hidden. HTML pages are not quoted.
pub(super) fn extract(body: &str, url: &Url) -> Option<String> {
    let body = Vec::from_iter(body.split_whitespace()).join(" ");
    if body.is_empty() || body.starts_with('<') {
        return None;
    }
    let secrets = words_of(url);
    let is_secret = |word: &str| {
        let word = word.to_lowercase();
        secrets.iter().any(|secret| {
            word == *secret
                || (secret.len() >= EMBEDDED_LEN_MIN && word.contains(secret))
                || (word.len() >= FRAGMENT_LEN_MIN && secret.contains(&word))
        })
    };
    let mut reason = String::new();
    for piece in body.replace("%2F", "/").split_inclusive(is_separator) {
        let word = piece.trim_end_matches(is_separator);
        reason.push_str(if is_secret(word) { "…" } else { word });
        reason.push_str(&piece[word.len()..]);
    }
    let mut reason = support::printable::line(&reason);
    truncate(&mut reason, REASON_BYTES_MAX);
    Some(reason)
}

/// The words of a URL in lower case, both as they are sent and decoded. The names of parameters are not secret.
fn words_of(url: &Url) -> Vec<String> {
    let login = format!("{}:{}", url.username(), url.password().unwrap_or_default());
    let mut parts = vec![
        url.host_str().unwrap_or_default(),
        url.path(),
        login.as_str(),
    ];
    let parameters = url.query().unwrap_or_default().split('&');
    // Hearth adds these to the URL of an ntfy topic.
    let parameters =
        parameters.filter(|pair| !pair.starts_with("title=") && !pair.starts_with("priority="));
    parts.extend(parameters.map(|pair| pair.split_once('=').map_or(pair, |(_, value)| value)));
    let sent = parts.join(" ");
    let decode = |text: &str| {
        String::from_iter(
            form_urlencoded::parse(text.as_bytes()).map(|(name, value)| format!("{name} {value} ")),
        )
    };
    let basic_auth = STANDARD.encode(decode(&login).trim_end());
    let all = format!("{sent} {} {basic_auth}", decode(&sent)).to_lowercase();
    all.split(is_separator)
        .filter(|word| !word.is_empty())
        .map(str::to_owned)
        .collect()
}

fn is_separator(character: char) -> bool {
    !character.is_alphanumeric()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[rustfmt::skip]
    fn reason_keeps_the_explanation_and_hides_the_url() {
        let url = "https://ada:p%C3%A4ss@t0ken.test/api/webhooks/Ab-0123456789abcdef?key=k3y%3D".parse().unwrap();
        for (body, expected) in [
            ("{\n  \"message\": \"Unknown Webhook\"\n}", Some(r#"{ "message": "Unknown Webhook" }"#)),
            ("Cannot POST /api/webhooks/Ab-0123456789abcdef?key=k3y=", Some("Cannot POST /…/…/…-…?key=…=")),
            ("%2Fwebhooks%2FAb-0123456789a is unknown at T0KEN", Some("/…/…-… is unknown at …")),
            ("ada:päss, Basic YWRhOnDDpHNz", Some("…:…, Basic …")),
            ("\u{1b}[2J", Some(r"\u001b[2J")),
            ("<!DOCTYPE html>", None),
            (" \n", None),
        ] {
            assert_eq!(extract(body, &url).as_deref(), expected);
        }
        assert_eq!(extract(&"a".repeat(8_000), &url).unwrap().len(), REASON_BYTES_MAX);
    }
}
