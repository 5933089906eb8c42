//! The command line of the serverless Event Gateway, whose flags `hearth` also accepts.
//!
//! The flags have Go's syntax: one dash or two, `-flag value` or `-flag=value`, and no subcommands. If the first argument is such a flag,
//! the arguments are translated to Hearth's own. Hearth's own flags among them stay unchanged.

use std::ffi::{OsStr, OsString};
use std::fmt::Write;

use clap::CommandFactory;

use super::Arguments;

#[cfg(test)]
mod tests;

/// A flag of the Event Gateway.
#[derive(Debug, Clone, Copy)]
struct Flag {
    name: &'static str,
    /// Placeholder for the flag's value, or `None` for a boolean flag.
    value: Option<&'static str>,
    translation: Translation,
    /// A note for the table in the documentation.
    note: &'static str,
}

/// The Hearth equivalent of a flag.
#[derive(Debug, Clone, Copy)]
enum Translation {
    /// `hearth dev` instead of `hearth node`.
    Dev,
    /// A Hearth flag without a value.
    Switch(&'static str),
    /// A Hearth flag that takes the same value.
    Flag(&'static str),
    /// A repeatable Hearth flag that takes the same value.
    Repeated(&'static str),
    /// A Hearth flag that takes an address. The value becomes a port on loopback.
    Port(&'static str),
    /// `--etcd`, with each `HOST:PORT` converted to a URL.
    Etcd,
    /// A setting, passed with `--set`.
    Setting(&'static str),
    /// A setting that accepts only the listed values.
    Choice(&'static str, &'static [&'static str]),
    /// The flag is rejected, and its note says what to do instead.
    Refused,
}

const NO_LISTENER: &str =
    "refused: a single node has an embedded store without a listener; leave out this flag";

/// All flags of the Event Gateway.
const FLAGS: [Flag; 18] = [
    switch(
        "version",
        Translation::Switch("--version"),
        "prints the version",
    ),
    switch("help", Translation::Switch("--help"), ""),
    switch(
        "dev",
        Translation::Dev,
        "uses the embedded store and allows local commands; not with `-db-hosts`",
    ),
    valued(
        "db-hosts",
        "HOST:PORT,..",
        Translation::Etcd,
        "the default without `-dev` is `127.0.0.1:2379`",
    ),
    valued(
        "log-level",
        "LEVEL",
        Translation::Choice("logs.level", &["debug", "info", "warn", "error"]),
        "",
    ),
    valued(
        "log-format",
        "FORMAT",
        Translation::Choice("logs.format", &["text", "json"]),
        "`text` or `json`; the default is `text`",
    ),
    valued(
        "config-port",
        "PORT",
        Translation::Port("--config-listen"),
        "on loopback; for other addresses use `--config-listen` and `--auth required`",
    ),
    valued(
        "events-port",
        "PORT",
        Translation::Port("--events-listen"),
        "the same",
    ),
    valued(
        "workers",
        "COUNT",
        Translation::Setting("queue.permits"),
        "concurrent deliveries",
    ),
    valued(
        "workers-backlog",
        "COUNT",
        Translation::Setting("queue.len_max"),
        "maximum number of queued deliveries; the default is 100,000",
    ),
    valued(
        "embed-data-dir",
        "DIR",
        Translation::Flag("--data-dir"),
        "data directories of etcd are not supported",
    ),
    valued("embed-peer-addr", "URL", Translation::Refused, NO_LISTENER),
    valued("embed-cli-addr", "URL", Translation::Refused, NO_LISTENER),
    valued(
        "config-tls-cert",
        "FILE",
        Translation::Setting("tls.config.cert_file"),
        "",
    ),
    valued(
        "config-tls-key",
        "FILE",
        Translation::Setting("tls.config.key_file"),
        "",
    ),
    valued(
        "events-tls-cert",
        "FILE",
        Translation::Setting("tls.events.cert_file"),
        "",
    ),
    valued(
        "events-tls-key",
        "FILE",
        Translation::Setting("tls.events.key_file"),
        "",
    ),
    valued(
        "plugin",
        "PATH",
        Translation::Repeated("--plugin"),
        "repeatable; a WebAssembly module, because Hearth cannot load the Event Gateway's plugins, which are Go programs",
    ),
];

const fn switch(name: &'static str, translation: Translation, note: &'static str) -> Flag {
    Flag {
        name,
        value: None,
        translation,
        note,
    }
}

const fn valued(
    name: &'static str,
    value: &'static str,
    translation: Translation,
    note: &'static str,
) -> Flag {
    Flag {
        name,
        value: Some(value),
        translation,
        note,
    }
}

/// A flag of the Event Gateway that cannot be translated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("-{flag}{}: {why}", given.as_deref().map(|given| format!(" {given:?}")).unwrap_or_default())]
pub struct FlagError {
    flag: &'static str,
    given: Option<String>,
    why: String,
}

/// Translates the arguments if they begin with an Event Gateway flag, and otherwise returns them unchanged. The first
/// argument is the program name.
///
/// # Errors
/// Fails at the first flag that has no equivalent or an invalid value.
pub fn translate(
    arguments: impl IntoIterator<Item = OsString>,
) -> Result<Vec<OsString>, FlagError> {
    let mut arguments: Vec<OsString> = arguments.into_iter().collect();
    if arguments
        .get(1)
        .is_none_or(|first| recognize(first).is_none())
        || is_client_of_dev_node(&arguments)
    {
        return Ok(arguments);
    }
    let mut words = arguments.split_off(1).into_iter();
    let mut translated = Translated::default();
    while let Some(word) = words.next() {
        let Some((flag, given)) = recognize(&word) else {
            translated.ours.push(word);
            continue;
        };
        let value = match (flag.value, given) {
            (_, Some(given)) => given,
            (None, None) => "true".to_owned(),
            (Some(name), None) => {
                let next = words.next().and_then(|word| word.into_string().ok());
                next.ok_or_else(|| flag.error(None, format!("expected {name} after it")))?
            }
        };
        translated.take(flag, value)?;
    }
    arguments.extend(translated.finish()?);
    Ok(arguments)
}

/// Alone, `--dev` starts a node, as in the Event Gateway. Before a command, it is Hearth's option that selects that node.
fn is_client_of_dev_node(arguments: &[OsString]) -> bool {
    let [_, first, second, ..] = arguments else {
        return false;
    };
    let has_command = || {
        let parsed = Arguments::command()
            .ignore_errors(true)
            .try_get_matches_from(arguments);
        parsed.is_ok_and(|matches| matches.subcommand().is_some())
    };
    first == "--dev" && (!second.as_encoded_bytes().starts_with(b"-") || has_command())
}

/// Renders the Markdown table of flags for the documentation.
pub fn table() -> String {
    let mut table = String::from("| flag of the Event Gateway | here | |\n|---|---|---|\n");
    for flag in FLAGS {
        let value = flag.value.map(|value| format!(" {value}"));
        let here = match flag.translation {
            Translation::Dev => "`hearth dev`".to_owned(),
            Translation::Switch(ours) => format!("`hearth {ours}`"),
            Translation::Flag(ours) | Translation::Repeated(ours) => {
                format!("`{ours}{}`", value.as_deref().unwrap_or(""))
            }
            Translation::Port(ours) => format!("`{ours} 127.0.0.1:PORT`"),
            Translation::Etcd => "`--etcd http://HOST:PORT,..`".to_owned(),
            Translation::Setting(key) | Translation::Choice(key, _) => {
                format!("`--set {key}={}`", flag.value.unwrap_or(""))
            }
            Translation::Refused => String::new(),
        };
        let name = flag.name;
        let value = value.unwrap_or_default();
        writeln!(table, "| `-{name}{value}` | {here} | {} |", flag.note)
            .expect("writing to a string never fails");
    }
    table
}

/// Parses an argument as an Event Gateway flag with an optional `=value`.
fn recognize(word: &OsStr) -> Option<(&'static Flag, Option<String>)> {
    let word = word.to_str()?.strip_prefix('-')?;
    let word = word.trim_prefix('-');
    let (name, value) = match word.split_once('=') {
        Some((name, value)) => (name, Some(value.to_owned())),
        None => (word, None),
    };
    let flag = FLAGS.iter().find(|flag| flag.name == name)?;
    Some((flag, value))
}

impl Flag {
    fn error(&self, given: Option<&str>, why: impl Into<String>) -> FlagError {
        FlagError {
            flag: self.name,
            given: given.map(str::to_owned),
            why: why.into(),
        }
    }
}

/// The translated arguments. If a flag is repeated, the last value wins, as in Go.
#[derive(Debug, Default)]
struct Translated {
    is_dev: bool,
    word: Option<&'static str>,
    etcd: Option<String>,
    /// The values by flag or setting.
    values: std::collections::BTreeMap<&'static str, (Translation, String)>,
    /// Hearth's own flags among the arguments.
    ours: Vec<OsString>,
}

impl Translated {
    fn take(&mut self, flag: &Flag, value: String) -> Result<(), FlagError> {
        match flag.translation {
            Translation::Dev => self.is_dev = parse_bool(flag, &value)?,
            Translation::Switch(ours) => self.word = parse_bool(flag, &value)?.then_some(ours),
            Translation::Etcd => self.etcd = Some(etcd_urls(flag, &value)?),
            Translation::Port(ours) => {
                let port: Option<u16> = value.parse().ok();
                let port = port.ok_or_else(|| flag.error(Some(&value), "expected a port"))?;
                let address = format!("127.0.0.1:{port}");
                self.values.insert(ours, (flag.translation, address));
            }
            Translation::Choice(_, known) if !known.contains(&value.as_str()) => {
                let why = format!("expected one of {}", known.join(", "));
                return Err(flag.error(Some(&value), why));
            }
            Translation::Repeated(ours) => self.ours.extend([ours.into(), value.into()]),
            Translation::Flag(name) | Translation::Setting(name) | Translation::Choice(name, _) => {
                self.values.insert(name, (flag.translation, value));
            }
            Translation::Refused => {
                let why = flag.note.trim_prefix("refused: ");
                return Err(flag.error(None, why));
            }
        }
        Ok(())
    }

    fn finish(self) -> Result<Vec<OsString>, FlagError> {
        if let Some(word) = self.word {
            return Ok(vec![word.into()]);
        }
        let is_store_option = |word: &OsString| {
            let word = word.to_string_lossy();
            ["--etcd", "--settings"]
                .iter()
                .any(|name| word.starts_with(name))
        };
        let etcd = match (self.is_dev, self.etcd) {
            (true, Some(_)) => {
                let why = "-dev uses the embedded store: leave out one of the two";
                return Err(FlagError {
                    flag: "db-hosts",
                    given: None,
                    why: why.to_owned(),
                });
            }
            (false, None) if !self.ours.iter().any(is_store_option) => {
                Some("http://127.0.0.1:2379".to_owned())
            }
            (_, etcd) => etcd,
        };
        let command = if self.is_dev { "dev" } else { "node" };
        let mut words: Vec<OsString> = vec![command.into()];
        if let Some(etcd) = etcd {
            words.extend(["--etcd".into(), etcd.into()]);
        }
        for (name, (translation, value)) in self.values {
            match translation {
                Translation::Setting(_) | Translation::Choice(..) => {
                    words.extend(["--set".into(), format!("{name}={value}").into()]);
                }
                _ => words.extend([name.into(), value.into()]),
            }
        }
        words.extend(self.ours);
        Ok(words)
    }
}

/// Parses a boolean as Go does.
fn parse_bool(flag: &Flag, value: &str) -> Result<bool, FlagError> {
    match value {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err(flag.error(Some(value), "expected true or false")),
    }
}

/// Converts hosts with ports to client URLs.
fn etcd_urls(flag: &Flag, hosts: &str) -> Result<String, FlagError> {
    let hosts = hosts
        .split(',')
        .map(str::trim)
        .filter(|host| !host.is_empty());
    let urls: Vec<String> = hosts
        .map(|host| {
            if host.contains("://") {
                host.to_owned()
            } else {
                format!("http://{host}")
            }
        })
        .collect();
    if urls.is_empty() {
        Err(flag.error(Some(""), "expected HOST:PORT of etcd"))
    } else {
        Ok(urls.join(","))
    }
}
