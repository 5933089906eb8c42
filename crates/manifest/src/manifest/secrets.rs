//! Lists the secrets that a function needs, so that `hearth up` can name the missing ones before it builds.

use protocol::{Function, Space};

use super::{Artifact, Manifest, translate_field_names};
use crate::Error;

/// A secret that a function needs.
#[derive(Debug)]
pub struct RequiredSecret {
    pub name: String,
    /// What to report if the space lacks it.
    pub error: Error,
    /// Whether only a template refers to it.
    pub is_in_template: bool,
}

impl Manifest {
    /// Returns each secret of the function and its domains.
    ///
    /// # Errors
    /// When the API would reject the record.
    pub fn required_secrets(
        &self,
        space: &Space,
        is_process: bool,
    ) -> Result<Vec<RequiredSecret>, Error> {
        let runs = if is_process {
            Artifact::Process("checked")
        } else {
            Artifact::Image("checked")
        };
        let function = Function::parse(space.as_str(), None, &self.record(space, runs)?)
            .map_err(|error| self.error(&error.to_string()))?;
        let failure = |usage: &str, name: &str| {
            let message = format!("{usage} \"{name}\", expected a secret that is set in the space");
            self.error(&translate_field_names(&message))
        };
        let mut secrets = Vec::new();
        let own = function
            .texts()
            .map(|(field, text)| (field.to_string(), text));
        let release = self.file.release.iter().enumerate();
        for (field, text) in
            own.chain(release.map(|(index, text)| (format!("release[{index}]"), text)))
        {
            let usage = format!("{field} refers to");
            let names = text.secret_names();
            secrets.extend(names.map(|name| RequiredSecret {
                name: name.to_owned(),
                error: failure(&usage, name),
                is_in_template: true,
            }));
        }
        let listed = function.secrets().iter().enumerate();
        let listed =
            listed.map(|(index, secret)| (format!("secrets[{index}].name is"), &secret.name));
        let password = self.file.basic_auth.as_ref();
        let password = password.map(|auth| ("basicAuth.secret is".to_owned(), &auth.secret));
        for (usage, name) in listed.chain(password) {
            secrets.push(RequiredSecret {
                name: name.to_string(),
                error: failure(&usage, name.as_str()),
                is_in_template: false,
            });
        }
        Ok(secrets)
    }
}
