//! Recognises the values in `.env` files that can go into a manifest. Every other value becomes a secret.

use super::credentials::{has_word, words};

/// Values that select a mode.
const KEYWORDS: &str = "true false yes no on off none null auto default enabled disabled production prod development dev staging test local \
    trace debug info notice warn warning error fatal latest stable release http https tcp tls ssl starttls utc localhost json text file \
    postgres postgresql pgsql mysql mariadb sqlite sqlite3 redis smtp s3 en";

/// The last word of a name whose value identifies something, and grants no access.
const LABELS: &str = "USER USERNAME DB DATABASE SCHEMA NAME TITLE HOST HOSTNAME HOSTS SERVER DOMAIN ADDR ADDRESS EMAIL FROM TZ TIMEZONE LANG LANGUAGE \
    LOCALE ENV ENVIRONMENT MODE LEVEL TYPE DRIVER ENGINE BACKEND PROVIDER CONNECTION SCHEME PROTOCOL FORMAT REGION BUCKET VERSION TAG IMAGE \
    PATH DIR DIRECTORY FOLDER LOCATION FILE PORT";

/// Longer numbers can be PINs or account numbers.
const DIGITS_MAX: usize = 6;
/// A longer part of a URL's path can be a token, as in a webhook's.
const SEGMENT_LEN_MAX: usize = 12;

/// Whether a variable that [`super::credentials::is_secret`] does not recognise is plainly not a secret.
pub(super) fn is_harmless(name: &str, value: &str) -> bool {
    let is_label = words(name)
        .next_back()
        .is_some_and(|last| has_word(LABELS, last))
        && value
            .chars()
            .all(|c| c.is_alphanumeric() || " ._-/:@,+".contains(c))
        && !(value.contains(':') && value.contains('@'))
        && !value.contains("://");
    value.is_empty() || has_word(KEYWORDS, value) || is_quantity(value) || is_label || is_plain_url(value)
// Frameworks compile such variables into public pages.
|| name.starts_with("VITE_") || name.starts_with("PUBLIC_") || name.contains("_PUBLIC_")
}

/// Whether the text is a short number, perhaps with a unit, or several as in a version or an address.
fn is_quantity(value: &str) -> bool {
    let number = value.trim_end_matches(|c: char| c.is_ascii_alphabetic() || c == '%');
    let is_number = |part: &str| {
        (1..=DIGITS_MAX).contains(&part.len()) && part.bytes().all(|byte| byte.is_ascii_digit())
    };
    value.len() - number.len() <= 3
        && number
            .trim_start_matches(['-', 'v'])
            .split(['.', ':'])
            .all(is_number)
}

/// Whether the text is a URL without a token. A password for a service of the project is taken out of it later.
fn is_plain_url(value: &str) -> bool {
    let Some((_, rest)) = value.split_once("://") else {
        return false;
    };
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    let is_word = |text: &str| {
        text.bytes().all(|byte| {
            byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"._-".contains(&byte)
        })
    };
    if !host.split(':').all(is_word) {
        return false;
    }
    if !host.contains('.') {
        let is_setting = |pair: &str| {
            pair.split_once('=')
                .is_some_and(|(_, value)| is_word(value) && value.len() <= SEGMENT_LEN_MAX)
        };
        return (user.is_empty() || user.contains(':'))
            && is_word(path)
            && (query.is_empty() || query.split('&').all(is_setting));
    }
    user.is_empty()
        && query.is_empty()
        && !path.contains('/')
        && is_word(path)
        && path.len() <= SEGMENT_LEN_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_values_are_harmless() {
        for (line, expected) in [
            ("WORKERS=4", true),
            ("MAX_BODY=100MB", true),
            ("BIND=0.0.0.0:80", true),
            ("NODE_ENV=production", true),
            ("POSTGRES_USER=shop", true),
            ("TZ=Europe/Berlin", true),
            ("UPLOAD_LOCATION=./library", true),
            ("SITE=https://shop.example.com/", true),
            (
                "DATABASE_URL=postgres://shop:pw@db:5432/shop?sslmode=disable",
                true,
            ),
            ("NEXT_PUBLIC_MAP=AbC", true),
            ("ADMINPASS=Horse-Battery", false),
            ("ERLANG_COOKIE=horse", false),
            ("PIN=12345678", false),
            ("BASIC_AUTH_USERS=admin:horse", false),
            ("MAILER_DSN=mail://Horse@default", false),
            ("HOOK=https://hooks.example.com/services/abc/def", false),
            ("FEED=https://example.com/?k=v", false),
            ("DATABASE_URL=postgres://shop:pw@db.example.com/shop", false),
            ("PROXY_HOST=me:horse@proxy", false),
            ("HEADERS=Authorization=Bearer horse", false),
        ] {
            let (name, value) = line.split_once('=').unwrap();
            assert_eq!(is_harmless(name, value), expected, "{line}");
        }
    }
}
