//! Reads a user's email, label and groups from the claims of an ID token or a userinfo response.

use std::collections::BTreeSet;

use config::settings::OidcSettings;
use serde_json::Value;

use crate::Error;

const LABEL_PART_CHARS_MAX: usize = 100;

/// The claims of the ID token, followed by the userinfo response if it was read. The first source that has a claim wins.
pub(super) struct UserClaims(Vec<Value>);

impl UserClaims {
    pub(super) fn new(id_token: Value) -> Self {
        Self(vec![id_token])
    }

    pub(super) fn add_user_info(&mut self, user_info: Value) {
        self.0.push(user_info);
    }

    /// The email, unless the provider calls it unverified.
    pub(super) fn email(&self) -> Option<String> {
        let mut trusted = (self.0.iter()).filter(|claims| is_email_verified(claims) != Some(false));
        trusted.find_map(|claims| claims["email"].as_str().map(str::to_owned))
    }

    /// The user's name and login, such as `Ada Lovelace (ada@example.com)`. Users can often choose both.
    pub(super) fn label(&self) -> Option<String> {
        let name = self.printable(&["name"]);
        let login = self.printable(&[
            "preferred_username",
            "upn",
            "cognito:username",
            "nickname",
            "email",
        ]);
        match (name, login) {
            (Some(name), Some(login)) if name != login => Some(format!("{name} ({login})")),
            (name, login) => name.or(login),
        }
    }

    /// The user's groups, or `None` if no source has the claim.
    ///
    /// # Errors
    /// Fails if the provider withheld the groups, or sent them in an unknown shape.
    pub(super) fn groups(
        &self,
        settings: &OidcSettings,
    ) -> Result<Option<BTreeSet<String>>, Error> {
        if settings.groups_are_emails() {
            let mut verified =
                (self.0.iter()).filter(|claims| is_email_verified(claims) == Some(true));
            let email = verified.find_map(|claims| claims["email"].as_str());
            return Ok(email.map(|email| [email.to_owned()].into()));
        }
        let name = settings.groups_claim.as_str();
        for claims in &self.0 {
            if is_withheld(claims, name) {
                return Err(Error::SignIn(format!(
                    "the provider left the claim {name:?} out of the token, usually because the user is in too many \
                     groups (group overage); ask an admin to send only the groups that are assigned to this application"
                )));
            }
            if let Some(claim) = find(claims, name) {
                return names_in(claim).map(Some).ok_or_else(|| {
                    Error::SignIn(format!(
                        "the claim {name:?} (oidc.groups_claim) is {:.100}, expected a string, a list of strings or an object",
                        claim.to_string()
                    ))
                });
            }
        }
        Ok(None)
    }

    /// Checks `oidc.required_claims`, and that the email is verified if it grants access.
    pub(super) fn check(&self, settings: &OidcSettings) -> Result<(), Error> {
        for required in &settings.required_claims {
            let (name, wanted) = required.split_once('=').unwrap_or((required, ""));
            let claim = self.0.iter().find_map(|claims| find(claims, name));
            if !claim.is_some_and(|claim| has_value(claim, wanted)) {
                let actual = claim.map_or_else(|| "absent".to_owned(), Value::to_string);
                return Err(Error::SignIn(format!(
                    "the claim {name:?} is {actual:.100}, expected {wanted:?} (oidc.required_claims)"
                )));
            }
        }
        if settings.groups_are_emails()
            && let Some(email) = self.printable(&["email"])
            && self.groups(settings)?.is_none()
        {
            return Err(Error::SignIn(format!(
                "the provider has not verified the email {email:?}: expected the claim email_verified or xms_edov to be true"
            )));
        }
        Ok(())
    }

    /// The first of these claims that has text, shortened and safe to print in a terminal.
    fn printable(&self, names: &[&str]) -> Option<String> {
        let values = names
            .iter()
            .flat_map(|name| self.0.iter().filter_map(|claims| claims[*name].as_str()));
        let mut texts = values.map(|text| {
            let chars = text.trim().chars().filter(|c| is_printable(*c));
            chars.take(LABEL_PART_CHARS_MAX).collect::<String>()
        });
        texts.find(|text| !text.is_empty())
    }
}

/// Finds a claim by its name or, if that begins with `/`, by its path. A null claim is absent.
fn find<'a>(claims: &'a Value, name: &str) -> Option<&'a Value> {
    let claim = if name.starts_with('/') {
        claims.pointer(name)
    } else {
        claims.get(name)
    };
    claim.filter(|claim| !claim.is_null())
}

/// Whether the provider says that a claim exists, but must be fetched elsewhere. Entra does so above 200 groups.
fn is_withheld(claims: &Value, name: &str) -> bool {
    let top_level = (name.strip_prefix('/'))
        .and_then(|path| path.split('/').next())
        .unwrap_or(name);
    claims["_claim_names"].get(top_level).is_some()
        || (top_level == "groups" && flag(&claims["hasgroups"]) == Some(true))
}

fn names_in(claim: &Value) -> Option<BTreeSet<String>> {
    let mut names: BTreeSet<String> = match claim {
        Value::String(name) => [name.clone()].into(),
        Value::Object(roles) => roles.keys().cloned().collect(),
        Value::Array(items) => {
            let names = items.iter().map(|item| item.as_str().map(str::to_owned));
            names.collect::<Option<_>>()?
        }
        _ => return None,
    };
    names.remove("");
    Some(names)
}

fn has_value(claim: &Value, wanted: &str) -> bool {
    match claim {
        Value::String(text) => text == wanted,
        Value::Array(items) => items.iter().any(|item| has_value(item, wanted)),
        Value::Bool(value) => wanted.parse() == Ok(*value),
        Value::Number(number) => number.to_string() == wanted,
        Value::Null | Value::Object(_) => false,
    }
}

/// Entra has no `email_verified`. Its optional `xms_edov` says whether the tenant owns the address's domain.
fn is_email_verified(claims: &Value) -> Option<bool> {
    flag(&claims["email_verified"]).or_else(|| flag(&claims["xms_edov"]))
}

/// Reads a boolean claim, which some providers send as a string.
fn flag(claim: &Value) -> Option<bool> {
    match claim.as_str() {
        Some("true" | "True" | "1") => Some(true),
        Some("false" | "False" | "0") => Some(false),
        _ => claim.as_bool(),
    }
}

/// Excludes control characters, and those that change the direction of the text that follows.
fn is_printable(c: char) -> bool {
    !c.is_control() && !matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}
