//! The manifest's `image` table, which sets an image's source and name.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use super::steps::StepSpec;
use super::{Manifest, image_part, is_image_name};
use crate::build_context::is_ignored;
use crate::{Build, Error, Origin, SecretSource};

#[cfg(test)]
mod tests;

/// How to get the image.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, expecting = "a table")]
pub(super) struct Image {
    name: Option<String>,
    dockerfile: Option<String>,
    #[serde(default)]
    args: BTreeMap<String, String>,
    target: Option<String>,
    #[serde(default)]
    pub(super) secrets: Vec<BuildSecret>,
    from: Option<String>,
    #[serde(default)]
    pub(super) steps: Vec<StepSpec>,
    pub(super) user: Option<String>,
}

/// A local secret that is exposed only to the build.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table with name, and env or file")]
pub(super) struct BuildSecret {
    pub(super) name: String,
    env: Option<String>,
    file: Option<String>,
}

impl Manifest {
    /// The path of the Dockerfile, relative to the directory.
    pub fn dockerfile(&self) -> &str {
        let image = &self.file.image;
        image.dockerfile.as_deref().unwrap_or("Dockerfile")
    }

    /// The image name without a tag: `image.name`, or a name derived from those of application and function.
    ///
    /// # Errors
    /// When an engine would reject the name.
    pub fn image_name(&self) -> Result<String, Error> {
        let Some(name) = &self.file.image.name else {
            let name = match &self.application {
                Some(application) => format!("{application}-{}", self.id),
                None => self.id.to_string(),
            };
            return Ok(format!("hearth/{}", image_part(&name)));
        };
        if is_image_name(name) {
            return Ok(name.clone());
        }
        Err(self.error(&format!(
            "image.name is \"{name}\", expected a name such as hearth/hello: lower case letters, digits, '.', '-' and \
             '_' between slashes, without a tag"
        )))
    }

    /// What the image is made from.
    pub fn image_origin(&self) -> Origin {
        let image = &self.file.image;
        if let Some(reference) = &image.from {
            return Origin::Ready(reference.clone());
        }
        let secrets = image.secrets.iter();
        let secrets =
            secrets.filter_map(|secret| Some((secret.name.clone(), secret.source(&self.dir)?)));
        Origin::Built(Build {
            dir: self.dir.canonicalize().unwrap_or_else(|_| self.dir.clone()),
            dockerfile: self.dockerfile().to_owned(),
            args: image.args.clone(),
            target: image.target.clone(),
            secrets: secrets.collect(),
        })
    }

    /// Whether both functions start from the same image, before their steps and files.
    pub fn shares_image_with(&self, other: &Self) -> bool {
        self.file.image.name == other.file.image.name && self.image_origin() == other.image_origin()
    }

    /// Whether `image.from` is set, so that no Dockerfile is needed.
    pub(super) fn has_ready_image(&self) -> bool {
        self.file.image.from.is_some()
    }

    /// Checks that this machine has the files and the build secrets, and that the Dockerfile cannot copy the secrets.
    ///
    /// # Errors
    /// When a variable or file is missing, or a file is a part of the build's context.
    pub fn check_build_inputs(&self) -> Result<(), Error> {
        self.check_files_exist()?;
        self.check_copies_exist()?;
        for (index, secret) in self.file.image.secrets.iter().enumerate() {
            let field = format!("image.secrets[{index}]");
            match secret.source(&self.dir) {
                Some(SecretSource::Variable(name)) if std::env::var_os(&name).is_none() => {
                    return Err(self.error(&format!(
                        "{field}.env is \"{name}\", expected a variable that is set"
                    )));
                }
                Some(SecretSource::File(path)) => self.check_secret_file(&field, &path)?,
                Some(SecretSource::Variable(_)) | None => {}
            }
        }
        Ok(())
    }

    /// Validates the table without accessing files or environment variables.
    pub(super) fn check_image(&self) -> Result<(), Error> {
        let image = &self.file.image;
        let checked = image.check_from().and_then(|()| image.check_build());
        let checked = checked.and_then(|()| self.check_steps());
        checked.map_err(|why| self.error(&why))?;
        self.check_file_paths()
    }

    fn check_secret_file(&self, field: &str, path: &Path) -> Result<(), Error> {
        let shown = path.display();
        let Some(file) = path.canonicalize().ok().filter(|file| file.is_file()) else {
            return Err(self.error(&format!(
                "{field}.file is {shown}, expected a file that exists"
            )));
        };
        let dir = self.dir.canonicalize().unwrap_or_else(|_| self.dir.clone());
        if let Some(source) = self.source_that_contains(&file, &dir) {
            return Err(self.error(&format!(
                "{field}.file is {shown}, expected a file outside {}, which is copied into the image",
                source.display()
            )));
        }
        // Steps follow only `.dockerignore`.
        let (dockerfile, copier) = if self.has_ready_image() {
            ("", "`copy` and `files`")
        } else {
            (self.dockerfile(), "COPY")
        };
        match file.strip_prefix(&dir) {
            Ok(relative) if !is_ignored(&dir, dockerfile, relative) => {
                let message = format!(
                    "{field}.file is {shown}, expected a file that {copier} cannot put into the image"
                );
                Err(self.error(&message).hint(format!(
                    "add the line {} to .dockerignore, or move the file out of the function's directory",
                    relative.display()
                )))
            }
            _ => Ok(()),
        }
    }
}

impl Image {
    fn check_from(&self) -> Result<(), String> {
        let Some(reference) = &self.from else {
            if self.steps.is_empty() {
                return Ok(());
            }
            return Err(
                "image.steps is set, but image.from is missing, expected the image that the steps start from"
                    .to_owned(),
            );
        };
        if !is_word(reference, b"._-/:@") {
            return Err(format!(
                "image.from is {reference:?}, expected an image such as postgres:17"
            ));
        }
        let of_builds = [
            ("dockerfile", self.dockerfile.is_some()),
            ("args", !self.args.is_empty()),
            ("target", self.target.is_some()),
            ("secrets", !self.secrets.is_empty() && self.steps.is_empty()),
        ];
        match of_builds.into_iter().find(|(_, is_set)| *is_set) {
            Some((field, _)) => Err(format!(
                "image.{field} is set, but image.from uses a prebuilt image; remove one of them"
            )),
            None => Ok(()),
        }
    }

    fn check_build(&self) -> Result<(), String> {
        if let Some(name) = self.args.keys().find(|name| !is_name(name)) {
            return Err(format!(
                "image.args has {name:?}, expected the name of an ARG of the Dockerfile"
            ));
        }
        if let Some(target) = self.target.as_ref().filter(|target| !is_name(target)) {
            return Err(format!(
                "image.target is {target:?}, expected the name of a stage of the Dockerfile"
            ));
        }
        check_user("image.user", self.user.as_deref())?;
        for (index, secret) in self.secrets.iter().enumerate() {
            let field = format!("image.secrets[{index}]");
            secret.check(&field)?;
            let name = &secret.name;
            if self.secrets[..index]
                .iter()
                .any(|earlier| earlier.name == *name)
            {
                return Err(format!("{field}.name is {name:?}, expected a unique name"));
            }
        }
        Ok(())
    }
}

impl BuildSecret {
    fn check(&self, field: &str) -> Result<(), String> {
        let name = &self.name;
        if !is_name(name) {
            return Err(format!(
                "{field}.name is {name:?}, expected letters, digits, '.', '-' and '_'"
            ));
        }
        match (&self.env, &self.file) {
            // The message omits the text, which may be the secret itself.
            (Some(env), None) if !is_word(env, b"_") => Err(format!(
                "{field}.env is not valid, expected the name of a variable"
            )),
            // Engines read the option as comma-separated values.
            (None, Some(file)) if file.is_empty() || file.contains([',', '"']) => Err(format!(
                "{field}.file is {file:?}, expected a path without commas and quotes"
            )),
            (Some(_), None) | (None, Some(_)) => Ok(()),
            (Some(_), Some(_)) => Err(format!("{field} has env and file, expected one of them")),
            (None, None) => Err(format!("{field} has no source, expected env or file")),
        }
    }

    pub(super) fn source(&self, dir: &Path) -> Option<SecretSource> {
        if let Some(name) = &self.env {
            return Some(SecretSource::Variable(name.clone()));
        }
        let file = self.file.as_deref()?;
        let path = match (file.strip_prefix("~/"), std::env::var_os("HOME")) {
            (Some(rest), Some(home)) => PathBuf::from(home).join(rest),
            _ => dir.join(file),
        };
        Some(SecretSource::File(path))
    }
}

pub(super) fn check_user(field: &str, user: Option<&str>) -> Result<(), String> {
    match user.filter(|user| !user.splitn(2, ':').all(is_name)) {
        Some(user) => Err(format!(
            "{field} is {user:?}, expected USER or USER:GROUP, by name or number"
        )),
        None => Ok(()),
    }
}

fn is_name(text: &str) -> bool {
    is_word(text, b"._-")
}

/// Whether the text contains only letters, digits and `signs`, and cannot be mistaken for a flag.
fn is_word(text: &str, signs: &[u8]) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || signs.contains(&byte);
    !text.is_empty() && !text.starts_with('-') && text.bytes().all(is_allowed)
}
