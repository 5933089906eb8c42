//! Checks the secrets that the templates of a single function refer to. For an application, a dry run does that.

use protocol::{Function, Space};

use super::{Artifact, Manifest, translate_field_names};
use crate::failure::Failure;

impl Manifest {
    /// Returns each secret of the templates, with the failure to report if the space lacks it.
    ///
    /// # Errors
    /// When the API would reject the record.
    pub(crate) fn template_secrets(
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
        let mut secrets = Vec::new();
        for (field, text) in function.texts() {
            for name in text.secret_names() {
                let message = format!(
                    "{field} refers to \"{name}\", expected a secret that is set in the space"
                );
                let failure = self.error(&translate_field_names(&message));
                secrets.push((name.to_owned(), failure));
            }
        }
        Ok(secrets)
    }
}
