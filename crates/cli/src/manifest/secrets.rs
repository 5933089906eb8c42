//! Lists the secrets that a function needs, so that `hearth up` can name the missing ones before it builds.

use protocol::{Function, Space};

use super::{Artifact, Manifest, translate_field_names};
use crate::failure::{Exit, Failure};

impl Manifest {
    /// Returns each secret of the function and its domains, with the failure to report if the space lacks it.
    ///
    /// # Errors
    /// When the API would reject the record.
    pub(crate) fn required_secrets(
        &self,
        space: &Space,
        is_process: bool,
    ) -> Result<Vec<(String, Failure)>, Failure> {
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
        for (field, text) in function.texts() {
            let usage = format!("{field} refers to");
            let names = text.secret_names();
            secrets.extend(names.map(|name| (name.to_owned(), failure(&usage, name))));
        }
        let listed = function.secrets().iter().enumerate();
        let listed =
            listed.map(|(index, secret)| (format!("secrets[{index}].name is"), &secret.name));
        let password = self.file.basic_auth.as_ref();
        let password = password.map(|auth| ("basicAuth.secret is".to_owned(), &auth.secret));
        for (usage, name) in listed.chain(password) {
            // Scripts get the same exit code as when the API rejects the record.
            let rejected = Failure {
                exit: Exit::Failed,
                ..failure(&usage, name.as_str())
            };
            secrets.push((name.to_string(), rejected));
        }
        Ok(secrets)
    }
}
