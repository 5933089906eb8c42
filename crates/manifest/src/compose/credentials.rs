//! Recognises passwords and keys by their names, their shapes and their places in URLs and commands.

use std::ops::Range;

use super::variables::MARK;

/// Words that make a name secret, also as the end of a longer word such as `PGPASSWORD`.
const SECRET_ENDINGS: &str = "PASSWORD PASSWD PASSPHRASE SECRET TOKEN APIKEY SECRETKEY ACCESSKEY PRIVATEKEY MASTERKEY \
    LICENSEKEY REQUIREPASS MASTERAUTH DBPASS CREDENTIALS";
const SECRET_WORDS: &str = "PASS PWD PW KEY KEYS SECRETS TOKENS PASSWORDS SALT PEPPER";

/// A name that ends with one of these words describes a secret, and does not contain it.
const DESCRIPTIONS: &str = "FILE FILENAME PATH DIR DIRECTORY FOLDER LOCATION URL URI ENDPOINT HOST PORT NAME USER \
    USERNAME EMAIL TYPE MODE METHOD ALGORITHM FORMAT PREFIX HEADER LENGTH SIZE TTL EXPIRY EXPIRATION EXPIRES IN TIME \
    TIMEOUT LIFETIME DURATION SECONDS MINUTES HOURS DAYS POLICY PROVIDER BACKEND STORAGE ENABLED DISABLED REQUIRED";

const SWITCHES: &str = "true false yes no on off none null 0 1";

pub(super) fn has_word(list: &str, word: &str) -> bool {
    list.split(' ')
        .any(|known| known.eq_ignore_ascii_case(word))
}

/// Splits a name at its punctuation.
pub(super) fn words(name: &str) -> impl DoubleEndedIterator<Item = &str> {
    name.split(|c: char| !c.is_ascii_alphanumeric())
        .filter(|word| !word.is_empty())
}

fn is_secret_word(word: &str) -> bool {
    let upper = word.to_ascii_uppercase();
    has_word(SECRET_WORDS, word)
        || SECRET_ENDINGS
            .split(' ')
            .any(|ending| upper.ends_with(ending))
}

pub(super) fn is_secret_name(name: &str) -> bool {
    words(name).any(is_secret_word)
        && !words(name).any(|word| has_word("PUBLISHABLE", word))
        && !name.to_ascii_uppercase().ends_with("PUBLIC_KEY")
        && words(name)
            .next_back()
            .is_some_and(|last| !has_word(DESCRIPTIONS, last))
}

/// Whether the whole value of a variable is secret.
pub(super) fn is_secret(name: &str, value: &str) -> bool {
    let last = words(name).next_back().unwrap_or_default();
    if value.is_empty() || has_word(SWITCHES, value) || is_path(value) || name == "PWD" {
        return false;
    }
    if is_secret_name(name) {
        // `MAX_TOKENS=4096` is a count.
        return (is_secret_word(last) && !has_word("TOKENS KEYS", last))
            || value.len() > 6
            || value.parse::<u32>().is_err();
    }
    // `NEO4J_AUTH=user/password`
    let is_login = has_word("AUTH", last)
        && (value.contains(['/', ':']) || name.contains("REDIS"))
        && !value.contains("://");
    let is_random = !has_word(
        "ID SHA COMMIT REVISION VERSION DIGEST CHECKSUM IMAGE TAG",
        last,
    ) && words(value).any(looks_random)
        && embedded(value, Syntax::Value).is_empty();
    is_login || is_random || value.contains("PRIVATE KEY-----")
}

/// Whether a line of a `.env` file sets a password or a key. Comments count, because they often keep an earlier value.
pub(crate) fn env_file_has_secret(text: &str) -> bool {
    let mut entries = text.lines().filter_map(|line| line.split_once('='));
    entries.any(|(name, value)| {
        let name = name.split_whitespace().next_back().unwrap_or_default();
        let value = value.trim().trim_matches(['"', '\'']);
        is_secret(name, value) || !embedded(value, Syntax::Value).is_empty()
    })
}

/// Whether the argument after `flag` is secret. `command` is the whole command.
pub(super) fn is_secret_flag(flag: &str, command: &str) -> bool {
    match flag {
        "-a" => command.contains("redis-cli") || command.contains("valkey-cli"),
        "-p" => command.contains("mongosh") || command.contains("mongo "),
        "-P" => command.contains("sqlcmd"),
        _ => flag.starts_with('-') && !flag.contains(['=', ' ']) && names_a_password(flag),
    }
}

/// How strictly [`embedded`] reads a text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Syntax<'a> {
    /// A variable or a configuration file.
    Value,
    /// An argument of this command.
    Argument(&'a str),
    /// Source code, where only a quoted word is a value.
    Code,
}

/// Finds the passwords inside a text, in ascending order: in URLs, in assignments, and after flags.
pub(super) fn embedded(text: &str, syntax: Syntax<'_>) -> Vec<Range<usize>> {
    let mut found = url_passwords(text);
    let command = match syntax {
        Syntax::Argument(command) => command,
        Syntax::Value | Syntax::Code => "",
    };
    let is_mysql = command.contains("mysql") || command.contains("mariadb");
    let is_name_part = |c: char| c.is_ascii_alphanumeric() || "_.-".contains(c);
    for name in text
        .split(|c| !is_name_part(c))
        .filter(|name| !name.is_empty())
    {
        let start = offset(text, name);
        if text[..start].ends_with(['$', '/', '@']) || text[..start].ends_with("${") {
            continue;
        }
        let rest = &text[start + name.len()..];
        let value = if is_mysql && name.starts_with("-p") {
            Some(&text[start + 2..])
        } else if rest.starts_with(' ')
            && (is_secret_flag(name, command) || has_word("requirepass masterauth", name))
        {
            Some(rest.trim_start_matches(' '))
        } else if rest.starts_with(" '")
            && (name == "PASSWORD" || text[..start].ends_with("IDENTIFIED "))
        {
            Some(&rest[1..])
        } else if names_a_password(name) {
            after_assignment(rest)
        } else {
            None
        };
        let value = value.and_then(|value| first_value(value, syntax));
        found.extend(value.map(|value| range(text, value)));
    }
    found.retain(|range| is_literal(&text[range.clone()]));
    found.sort_by_key(|range| range.start);
    found.dedup_by(|next, earlier| next.start < earlier.end);
    found
}

/// Finds `value` where it is a whole word of `text`.
pub(super) fn occurrences(text: &str, value: &str) -> Vec<Range<usize>> {
    let is_part = |c: char| c.is_alphanumeric() || "_-".contains(c) || c == MARK;
    let continues = |mut side: std::str::Chars<'_>| match side.next() {
        Some('.') => side.next().is_some_and(is_part),
        next => next.is_some_and(is_part),
    };
    let found = text
        .match_indices(value)
        .map(|(start, _)| start..start + value.len());
    found
        .filter(|found| {
            !text[..found.start].ends_with(|c| is_part(c) || c == '.')
                && !continues(text[found.end..].chars())
        })
        .collect()
}

/// Whether a name inside a text announces a password. A plain `key` or `secret` has too many other meanings.
fn names_a_password(name: &str) -> bool {
    let last = words(name).next_back().unwrap_or_default();
    let is_alone = words(name).count() == 1;
    is_secret_name(name)
        && is_secret_word(last)
        && !(is_alone && has_word("KEY KEYS SECRETS TOKENS CREDENTIALS", last))
        && !words(name).any(|word| {
            has_word("NO PROXY FASTCGI UWSGI GRPC SCGI", word) && has_word("PASS", last)
        })
        && !words(name).any(|word| has_word("NO SKIP ASK", word))
}

fn url_passwords(text: &str) -> Vec<Range<usize>> {
    let mut found = Vec::new();
    for token in text.split(|c: char| c.is_whitespace() || "\"'".contains(c)) {
        let urls = token
            .split("://")
            .skip(1)
            .map(|rest| rest.split('/').next().unwrap_or_default());
        // Go's MySQL driver has no scheme: `user:password@tcp(db:3306)/name`.
        let dsn = token
            .find("@tcp(")
            .map(|at| &token[..=at])
            .filter(|dsn| !dsn.contains("://"));
        for (user, _) in urls
            .chain(dsn)
            .filter_map(|authority| authority.rsplit_once('@'))
        {
            match user.split_once(':') {
                Some((_, password)) => found.push(range(text, password)),
                None if looks_random(user) => found.push(range(text, user)),
                None => {}
            }
        }
    }
    found
}

/// Skips the `=`, `=>` or `: ` after a name.
fn after_assignment(text: &str) -> Option<&str> {
    let text = text.trim_start_matches(['"', '\'']);
    // An empty value must not take the next word for its own.
    if let Some(value) = text
        .strip_prefix('=')
        .filter(|value| !value.starts_with('>'))
    {
        return Some(value);
    }
    let text = text.trim_start_matches([' ', '\t']);
    let value = ["=>", "=", ": "]
        .iter()
        .find_map(|sign| text.strip_prefix(sign));
    let value = value.or_else(|| {
        text.strip_prefix(':')
            .filter(|value| value.starts_with('"'))
    })?;
    Some(value.trim_start_matches(' '))
}

fn first_value<'a>(text: &'a str, syntax: Syntax<'_>) -> Option<&'a str> {
    let value = match text.chars().next()? {
        quote @ ('"' | '\'') => text[1..].split_once(quote)?.0,
        _ if syntax == Syntax::Code => return None,
        _ => text
            .split(|c: char| c.is_whitespace() || ";&,\"'".contains(c))
            .next()?,
    };
    let is_prose = syntax == Syntax::Code && value.contains(char::is_whitespace);
    (!is_prose && !value.contains('(') && !has_word(SWITCHES, value) && !is_path(value))
        .then_some(value)
}

/// Whether the text is a value, rather than a flag or a reference to a value.
pub(super) fn is_literal(text: &str) -> bool {
    !text.is_empty()
        && !text.contains(MARK)
        && !text.starts_with(['$', '-', '{', '<', '[', '=', '`', '\\', '^'])
}

fn is_path(value: &str) -> bool {
    let is_part = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "/._-".contains(c);
    value.starts_with("/run/secrets/")
        || (value.trim_start_matches('.').starts_with('/') && value.chars().all(is_part))
}

fn looks_random(word: &str) -> bool {
    word.len() >= 24
        && word.bytes().filter(u8::is_ascii_digit).count() >= 2
        && word.bytes().any(|byte| byte.is_ascii_alphabetic())
}

/// The position of `part`, which must be a slice of `text`.
fn offset(text: &str, part: &str) -> usize {
    part.as_ptr().addr() - text.as_ptr().addr()
}

fn range(text: &str, part: &str) -> Range<usize> {
    let start = offset(text, part);
    start..start + part.len()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn secrets_are_recognised_by_name_or_shape() {
        for (name, value, expected) in [
            ("PGPASSWORD", "1234", true),
            ("SECRET_KEY_BASE", "x", true),
            ("GITEA__database__PASSWD", "gitea", true),
            ("API_TOKENS", "a,b", true),
            ("MAX_TOKENS", "4096", false),
            ("REDIS_AUTH", "x", true),
            ("NEO4J_AUTH", "neo4j/x", true),
            (
                "HOOK",
                "https://hooks.example.com/T0/a1B2c3D4e5F6g7H8i9J0k1L2m3",
                true,
            ),
            ("POSTGRES_PASSWORD_FILE", "/run/secrets/db", false),
            ("ALLOW_EMPTY_PASSWORD", "yes", false),
            ("ACCESS_TOKEN_EXPIRE", "30", false),
            ("KEYCLOAK_ADMIN", "admin", false),
            ("TLS_KEY", "/certs/tls.key", false),
        ] {
            assert_eq!(is_secret(name, value), expected, "{name}");
        }
    }

    #[test]
    fn passwords_are_found_inside_texts() {
        for (text, expected) in [
            ("postgres://app:p@ss@db:5432/a", &["p@ss"][..]),
            ("app:pw@tcp(db:3306)/a", &["pw"]),
            ("Server=db;Password=pw;Port=1", &["pw"]),
            ("jdbc:mysql://db/a?user=u&password=pw&ssl=1", &["pw"]),
            ("redis-server --requirepass \"p w\" --port 1", &["p w"]),
            ("redis-cli -a pw ping", &["pw"]),
            ("mysqladmin ping -uroot -ppw", &["pw"]),
            (r#"{"apiKey":"pw"}"#, &["pw"]),
            ("CREATE USER a IDENTIFIED BY 'pw';", &["pw"]),
            ("mysql -p$PASSWORD --password=${PASSWORD:-x} -p db", &[]),
            (
                "--default-authentication-plugin=mysql_native_password --port 1",
                &[],
            ),
            ("proxy_pass http://secret:80; PASSWORD= run", &[]),
        ] {
            let found = embedded(text, Syntax::Argument(text));
            let found: Vec<_> = found.into_iter().map(|range| &text[range]).collect();
            assert_eq!(found, expected, "{text}");
        }
    }

    proptest! {
        #[test]
        fn ranges_are_ordered_slices(text in "([aä@:=/'\" ]|://|-p|--password|mysql|@tcp\\(){0,20}") {
            let mut end = 0;
            for range in embedded(&text, Syntax::Argument(&text)) {
                prop_assert!(range.start >= end && text.get(range.clone()).is_some());
                end = range.end;
            }
        }
    }
}
