//! Moves passwords and keys out of the services, and decides how each secret gets its value.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;

use super::credentials::{
    Syntax, embedded, has_word, is_literal, is_secret, is_secret_flag, is_secret_name, occurrences,
    words,
};
use super::report::Report;
use super::service::Service;
use super::table::{quoted, shell_word};
use super::variables::{
    MARK, Origin, Piece, Reference, Usage, Variable, pieces, placeholder, placeholders, reveal,
};
use super::yaml::relative;

/// A name that consists of these words and of service names belongs to no outside provider.
const INTERNAL_WORDS: &str = "APP APPLICATION BASE SESSION JWT COOKIE CSRF AUTH ENCRYPTION ENCRYPT CRYPTO SIGNING HASH \
    HMAC OTP TOTP VAULT MASTER ADMIN ROOT SUPERUSER INTERNAL SHARED ACCESS REFRESH DJANGO RAILS FLASK NEXTAUTH BETTER";

/// The most secrets that one import may set.
const IMPORT_LEN_MAX: usize = 100;

/// Shorter values appear in other texts by chance.
const DISTINCT_LEN_MIN: usize = 6;

/// Equal values of this length are the same secret, whatever their names.
const UNIQUE_LEN_MIN: usize = 16;

#[derive(Debug)]
pub(super) struct Secrets {
    references: Vec<Reference>,
    /// The secret of each placeholder.
    names: BTreeMap<usize, String>,
    secrets: BTreeMap<String, Secret>,
    /// The secrets that the manifest refers to.
    used: BTreeSet<String>,
    /// The values that are unlike any name or setting of the project, each with a placeholder.
    distinct: Vec<(String, usize)>,
}

#[derive(Debug)]
pub(super) enum Secret {
    Generated,
    /// The user must obtain a value.
    Missing,
    /// The user has a value. `what` describes it, such as "the password in DATABASE_URL".
    Given {
        value: String,
        what: String,
        origin: Origin,
    },
}

/// How the services use an unset variable.
#[derive(Default)]
struct Uses {
    /// The variables that it is assigned to.
    keys: BTreeSet<String>,
    services: BTreeSet<String>,
    is_in_database: bool,
    is_url_password: bool,
    /// Whether a service writes `${NAME}`, rather than listing the name only.
    is_interpolated: bool,
    is_required: bool,
    /// Whether some text depends on the variable having a value, as in `${NAME:+TEXT}`.
    is_condition: bool,
    is_blank: bool,
}

impl Secrets {
    /// Afterwards, the services' variables and commands contain no secret value, and each placeholder is a secret.
    pub(super) fn extract(
        services: &mut [Service],
        references: Vec<Reference>,
        report: &mut Report,
    ) -> Self {
        let mut secrets = Self {
            references,
            names: BTreeMap::new(),
            secrets: BTreeMap::new(),
            used: BTreeSet::new(),
            distinct: Vec::new(),
        };
        secrets.resolve_unset(services, report);
        for index in 0..secrets.references.len() {
            secrets.name_reference(index, "the value of");
        }
        // Databases come first, so that their variables name the passwords that others repeat.
        let service_names: Vec<_> = services
            .iter()
            .map(|service| service.name.clone())
            .collect();
        let mut ordered: Vec<_> = services.iter_mut().collect();
        ordered.sort_by_key(|service| !service.is_database());
        for service in &mut ordered {
            for (name, variable) in &mut service.env {
                let is_service = service_names.contains(&variable.value);
                secrets.hide_secret_variable(name, variable, is_service);
            }
        }
        for service in ordered {
            secrets.hide_embedded(service);
        }
        secrets.hide_repetitions(services);
        secrets
    }

    /// Adds a secret, and returns its name.
    pub(super) fn add(&mut self, name: &str, secret: Secret) -> String {
        let valid = |c: char| {
            if c.is_ascii_alphanumeric() || "-_.".contains(c) {
                c
            } else {
                '_'
            }
        };
        let name: String = name.chars().map(valid).take(100).collect();
        let is_password = |name: &str| name.to_ascii_uppercase().contains("PASS");
        let is_same = |(known_name, known): &(&String, &Secret)| match (&secret, known) {
            (
                Secret::Given {
                    origin: Origin::File(path),
                    ..
                },
                Secret::Given {
                    origin: Origin::File(known),
                    ..
                },
            ) => path == known,
            (Secret::Given { value, origin, .. }, Secret::Given { value: known, .. }) => {
                let is_repeated = value.len() >= UNIQUE_LEN_MIN
                    || (is_password(&name) && is_password(known_name));
                value == known
                    && (**known_name == name
                        || (matches!(
                            origin,
                            Origin::Line(_) | Origin::EnvLine(_) | Origin::Default(_)
                        ) && is_repeated))
            }
            (Secret::Given { .. }, _) | (_, Secret::Given { .. }) => false,
            _ => **known_name == name,
        };
        let same_name = self.secrets.get_key_value(&name).filter(is_same);
        if let Some((known, _)) = same_name.or_else(|| self.secrets.iter().find(is_same)) {
            return known.clone();
        }
        let mut unique = name.clone();
        let mut number = 1;
        while self.secrets.contains_key(&unique) {
            number += 1;
            unique = format!("{name}_{number}");
        }
        self.secrets.insert(unique.clone(), secret);
        unique
    }

    pub(super) fn mark_used(&mut self, name: &str) {
        self.used.insert(name.to_owned());
    }

    /// Returns the secret's name if the text consists of one placeholder.
    pub(super) fn name_of_placeholder(&self, text: &str) -> Option<String> {
        let index = placeholders(text)
            .next()
            .filter(|index| placeholder(*index) == text)?;
        self.names.get(&index).cloned()
    }

    /// Writes a text as a TOML string, or as a template if it contains secrets.
    pub(super) fn toml(&mut self, text: &str) -> String {
        // A deploy takes `${NAME}` in a plain string for a mistake.
        if !text.contains(MARK) && !text.contains("${") {
            return quoted(text);
        }
        let mut template = String::new();
        let mut pieces = pieces(text).peekable();
        while let Some(piece) = pieces.next() {
            match piece {
                Piece::Literal(text) => template += &text.replace('$', "$$"),
                Piece::Placeholder(index) => {
                    let name = &self.names[&index];
                    let value = self.references[index].value.as_deref().unwrap_or_default();
                    // A value with a percent sign is encoded already, or Compose could not have used it here.
                    let is_encoded = template.contains("://")
                        && matches!(pieces.peek(), Some(Piece::Literal(next)) if next.starts_with('@'))
                        && !value.contains('%');
                    template += &format!("${{{name}{}}}", if is_encoded { "|url" } else { "" });
                    self.used.insert(name.clone());
                }
            }
        }
        format!("{{ template = {} }}", quoted(&template))
    }

    /// Returns the value of a build argument or a config, or `None` if it contains a secret.
    pub(super) fn public_value(&self, text: &str) -> Option<String> {
        let has_secret = placeholders(text).any(|index| self.names.contains_key(&index));
        let value = reveal(text, &self.references);
        (!has_secret && !self.appear_in(&value, Syntax::Value)).then_some(value)
    }

    /// Writes a config as a template. Returns `None` if it has a password that no variable stands for.
    pub(super) fn template(&mut self, text: &str) -> Option<String> {
        let mut kept = String::new();
        for piece in pieces(text) {
            match piece {
                Piece::Literal(text) => kept += text,
                Piece::Placeholder(index) if self.names.contains_key(&index) => {
                    kept += &placeholder(index);
                }
                Piece::Placeholder(_) => {}
            }
        }
        (!self.appear_in(&kept, Syntax::Value)).then(|| self.toml(&kept))
    }

    /// Whether the content of a file has a password or a private key.
    pub(super) fn appear_in(&self, text: &str, syntax: Syntax<'_>) -> bool {
        let mut distinct = self
            .distinct
            .iter()
            .filter(|(value, _)| value.len() >= UNIQUE_LEN_MIN || syntax != Syntax::Code);
        // Comments often show samples.
        let mut lines = text
            .lines()
            .filter(|line| !line.trim_start().starts_with(['#', ';']));
        text.contains("PRIVATE KEY-----")
            || lines.any(|line| !embedded(line, syntax).is_empty())
            || distinct.any(|(value, _)| !occurrences(text, value).is_empty())
    }

    /// Whether the file with this name in messages contains the value of a secret.
    pub(super) fn are_written_in(&self, file: &str) -> bool {
        let mut secrets = self.secrets.values();
        secrets.any(|secret| matches!(secret, Secret::Given { origin: Origin::Line(at) | Origin::Default(at), .. } if at.source.shown == file))
    }

    pub(super) fn generated(&self) -> impl Iterator<Item = &String> {
        self.used
            .iter()
            .filter(|name| matches!(self.secrets[*name], Secret::Generated))
    }

    /// The shell commands, for the directory `dir`, that set the secrets which are not generated.
    pub(super) fn commands(&self, dir: &Path, space: &str) -> Vec<String> {
        let mut imports = BTreeMap::<&str, Vec<&str>>::new();
        let mut commands = Vec::new();
        for name in &self.used {
            let set = format!("hearth secret set {name} --space {space}");
            match &self.secrets[name] {
                Secret::Generated => {}
                Secret::Missing => commands.push(format!(
                    "{set}  # it has no value yet; if it is optional, remove it from the manifest"
                )),
                Secret::Given { what, origin, .. } => match origin {
                    Origin::ImportableLine(at)
                        if what.strip_prefix("the value of ") == Some(name) =>
                    {
                        imports.entry(&at.source.shown).or_default().push(name);
                    }
                    Origin::ImportableLine(at) | Origin::EnvLine(at) | Origin::Line(at) => {
                        commands.push(format!("{set}  # {what} at {}", at.file_and_line()));
                    }
                    Origin::Default(at) => commands.push(format!(
                        "{set}  # choose a value; the default at {} is not copied",
                        at.file_and_line()
                    )),
                    Origin::Shell => commands.push(format!("{set}  # {what} in your shell")),
                    Origin::File(path) => {
                        commands.push(format!("{set} --file {}", shell_word(&relative(dir, path))));
                    }
                },
            }
        }
        let batches = imports
            .iter()
            .flat_map(|(file, names)| names.chunks(IMPORT_LEN_MAX).map(move |names| (file, names)));
        let imports = batches.map(|(file, names)| {
            format!(
                "grep -E '^({})=' {} | hearth secret import - --space {space}",
                names.join("|"),
                shell_word(file)
            )
        });
        imports.chain(commands).collect()
    }

    /// Turns each unset variable into a secret, or into an empty string.
    fn resolve_unset(&mut self, services: &mut [Service], report: &mut Report) {
        let own_words: Vec<_> = services
            .iter()
            .filter(|service| !service.is_database())
            .flat_map(|service| words(&service.name))
            .collect();
        let own_words = own_words.join(" ");
        let mut kept = BTreeMap::new();
        for (name, uses) in self.uses_of_unset(services) {
            match uses.classify(&name, &own_words) {
                Some(secret) => drop(kept.insert(name.clone(), self.add(&name, secret))),
                None => report.unset(&name),
            }
        }
        // A blank line of an `env_file` is the same variable, and must get the same value.
        for (name, variable) in services.iter_mut().flat_map(|service| &mut service.env) {
            let is_unset = |other: &Reference| other.name == *name && other.value.is_none();
            if variable.value.is_empty()
                && matches!(
                    variable.origin,
                    Origin::EnvLine(_) | Origin::ImportableLine(_)
                )
                && let Some(index) = self.references.iter().position(is_unset)
            {
                variable.value = placeholder(index);
            }
        }
        for (index, reference) in self.references.iter().enumerate() {
            let name = kept
                .get(&reference.name)
                .filter(|_| reference.value.is_none());
            self.names.extend(name.map(|name| (index, name.clone())));
        }
        // Returns whether the text became empty.
        let remove_unset = |text: &mut String| {
            let had_placeholder = text.contains(MARK);
            let is_kept = |index: usize| {
                self.references[index].value.is_some() || self.names.contains_key(&index)
            };
            let kept = pieces(text).filter_map(|piece| match piece {
                Piece::Literal(text) => Some(text.to_owned()),
                Piece::Placeholder(index) => is_kept(index).then(|| placeholder(index)),
            });
            *text = kept.collect();
            had_placeholder && text.is_empty()
        };
        for service in services {
            let inherited = &service.inherited;
            service.env.retain(|name, variable| {
                !(remove_unset(&mut variable.value) && inherited.contains(name))
            });
            for command in service.commands_mut() {
                let is_split = command.is_split;
                command
                    .words
                    .retain_mut(|word| !(remove_unset(word) && is_split));
            }
        }
    }

    fn uses_of_unset(&self, services: &[Service]) -> BTreeMap<String, Uses> {
        let mut all = BTreeMap::<String, Uses>::new();
        for service in services {
            let variables = service
                .env
                .iter()
                .map(|(key, variable)| (key.as_str(), &variable.value));
            let arguments = service
                .commands()
                .into_iter()
                .flat_map(|command| &command.words);
            for (key, text) in variables.chain(arguments.map(|word| ("", word))) {
                for index in
                    placeholders(text).filter(|index| self.references[*index].value.is_none())
                {
                    let reference = &self.references[index];
                    if reference.usage == Usage::Optional {
                        continue;
                    }
                    let uses = all.entry(reference.name.clone()).or_default();
                    uses.keys.insert(key.to_owned());
                    uses.services.insert(service.name.clone());
                    uses.is_in_database |= service.is_database();
                    uses.is_url_password |= text.contains(&format!(":{}@", placeholder(index)));
                    uses.is_interpolated |= !service.inherited.contains(key);
                    uses.is_required |= reference.usage == Usage::Required;
                    uses.is_blank |= reference.is_blank;
                }
            }
        }
        for reference in &self.references {
            if let Some(uses) = all.get_mut(&reference.name) {
                uses.is_condition |= reference.usage == Usage::Condition;
            }
        }
        all
    }

    /// Gives a reference that has a value its secret. `relation` says how the value relates to the reference's name.
    fn name_reference(&mut self, index: usize, relation: &str) {
        let Reference {
            name,
            value: Some(value),
            origin,
            ..
        } = self.references[index].clone()
        else {
            return;
        };
        let what = format!("{relation} {name}");
        let name = if relation == "the value of" {
            name
        } else {
            format!("{}_PASSWORD", name.to_ascii_uppercase())
        };
        let name = self.add(
            &name,
            Secret::Given {
                value,
                what,
                origin,
            },
        );
        self.names.insert(index, name);
    }

    /// Returns the placeholder for a literal value.
    fn hide(&mut self, relation: &str, name: &str, value: &str, origin: &Origin) -> String {
        let index = self.references.len();
        self.references.push(Reference {
            name: name.to_owned(),
            value: Some(value.to_owned()),
            origin: origin.clone(),
            usage: Usage::Plain,
            is_blank: false,
        });
        self.name_reference(index, relation);
        placeholder(index)
    }

    fn hide_secret_variable(&mut self, name: &str, variable: &mut Variable, is_service: bool) {
        let text = &variable.value;
        let has_unset = placeholders(text).any(|index| self.references[index].value.is_none());
        let is_template = text.contains(MARK)
            && (has_unset || !is_secret_name(name) || self.name_of_placeholder(text).is_some());
        let value = reveal(text, &self.references);
        let is_private = !is_service && variable.origin.is_secret(name, &value);
        if !is_template && (is_private || is_secret(name, &value)) {
            variable.value = self.hide("the value of", name, &value, &variable.origin);
        }
    }

    fn hide_embedded(&mut self, service: &mut Service) {
        for (name, Variable { value, origin }) in &mut service.env {
            let origin = match origin {
                Origin::ImportableLine(at) => &Origin::EnvLine(at.clone()),
                other => other,
            };
            let found = embedded(value, Syntax::Argument(value));
            self.hide_ranges(value, found, name, origin);
        }
        let name = service.name.clone();
        for command in service.commands_mut() {
            let origin = Origin::Line(command.at.clone());
            let line = command.words.join(" ");
            let mut previous = String::new();
            for word in &mut command.words {
                let assigned = word
                    .split_once('=')
                    .filter(|(flag, _)| is_secret_flag(flag, ""));
                let (flag, value) = assigned.unwrap_or((&previous, word));
                let found = if is_secret_flag(flag, &line)
                    && is_literal(value)
                    && is_secret("PASSWORD", value)
                {
                    Vec::from_iter(Some(word.len() - value.len()..word.len()))
                } else {
                    embedded(word, Syntax::Argument(&line))
                };
                previous.clone_from(word);
                self.hide_ranges(word, found, &name, &origin);
            }
        }
    }

    fn hide_ranges(
        &mut self,
        text: &mut String,
        ranges: Vec<Range<usize>>,
        name: &str,
        origin: &Origin,
    ) {
        for range in ranges.into_iter().rev() {
            let placeholder = self.hide("the password in", name, &text[range.clone()], origin);
            text.replace_range(range, &placeholder);
        }
    }

    /// Hides known values in places that give no sign of being secret, such as positional arguments.
    fn hide_repetitions(&mut self, services: &mut [Service]) {
        let is_ordinary = |value: &str| {
            let is_word = value
                .bytes()
                .all(|byte| byte.is_ascii_lowercase() || byte == b'_');
            let is_setting =
                |service: &Service| service.env.values().any(|variable| variable.value == value);
            let is_name =
                |service: &Service| service.name.contains(value) || service.image.contains(value);
            value.len() < DISTINCT_LEN_MIN
                || has_word("password secret", value)
                || services
                    .iter()
                    .any(|service| is_name(service) || (is_word && is_setting(service)))
        };
        let values = self.references.iter().enumerate();
        let values =
            values.filter_map(|(index, reference)| Some((reference.value.clone()?, index)));
        self.distinct = values.filter(|(value, _)| !is_ordinary(value)).collect();
        self.distinct.sort();
        self.distinct.dedup_by(|next, earlier| next.0 == earlier.0);
        let hide_all = |text: &mut String| {
            for (value, index) in &self.distinct {
                for range in occurrences(text, value).into_iter().rev() {
                    text.replace_range(range, &placeholder(*index));
                }
            }
        };
        for service in services {
            service
                .env
                .values_mut()
                .for_each(|variable| hide_all(&mut variable.value));
            for command in service.commands_mut() {
                command.words.iter_mut().for_each(hide_all);
            }
        }
    }
}

impl Uses {
    /// Returns `None` if the variable stays empty. `own_words` are the words of the services' names.
    fn classify(&self, name: &str, own_words: &str) -> Option<Secret> {
        if self.is_condition && !self.is_required {
            return None;
        }
        let names = || self.keys.iter().map(String::as_str).chain([name]);
        let is_secret = self.is_url_password || names().any(is_secret_name);
        let is_user = words(name).any(|word| has_word("USER USERNAME", word));
        let is_internal = |name: &str| {
            let is_own = |word: &str| has_word(own_words, word);
            // A token is usually issued by somebody else, unless it is named after one of the services that share it.
            let is_issued =
                words(name).any(|word| has_word("API TOKEN", word)) && !signs_tokens(name);
            is_secret_name(name)
                && (!is_issued || (self.services.len() > 1 && words(name).any(is_own)))
                && words(name).all(|word| {
                    has_word("SECRET KEY PASSWORD PASS SALT TOKEN API", word)
                        || has_word(INTERNAL_WORDS, word)
                        || is_own(word)
                })
        };
        if (self.is_in_database
            && (is_secret || (is_user && self.is_interpolated && self.services.len() > 1)))
            || names().any(is_internal)
        {
            return Some(Secret::Generated);
        }
        // A blank key of an outside service usually turns a feature off.
        let is_needed = self.is_required || (is_secret && self.is_interpolated);
        (is_needed && !self.is_blank).then_some(Secret::Missing)
    }
}

/// Whether a name such as `ACCESS_TOKEN_SECRET` stands for the key that signs tokens.
fn signs_tokens(name: &str) -> bool {
    let name = name.to_ascii_uppercase();
    name.ends_with("TOKEN_SECRET") || name.ends_with("TOKEN_SALT")
}
