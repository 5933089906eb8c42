//! Decrypts a function's secrets, which happens only to start an instance or to call a webhook.

use std::collections::BTreeSet;
use std::sync::Arc;

use catalog::registry::RegisteredFunction;
use catalog::{Registry, Versioned};
use protocol::secret::Target;
use protocol::{Function, Record, SecretName, SecretRecord};
use providers::{Error, HeaderSecrets, Secrets};
use store::Store;
use vault::{Plaintext, Vault};

/// Decrypts secrets; cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct SecretResolver {
    vault: Vault,
    store: Arc<dyn Store>,
}

impl SecretResolver {
    pub(crate) fn new(vault: Vault, store: Arc<dyn Store>) -> Self {
        Self { vault, store }
    }

    /// Decrypts the secrets of a function.
    ///
    /// # Errors
    /// [`Error::StartFailed`], naming the function, the secret and what to do.
    pub(crate) async fn open(
        &self,
        registered: &RegisteredFunction,
    ) -> Result<Arc<Secrets>, Error> {
        let mut opened = Secrets::default();
        let function = &registered.function;
        let known = |name: &str| {
            let mut all = registered.secrets.iter();
            all.find(|known| known.record.name.as_str() == name)
        };
        let in_templates: BTreeSet<&str> = function.template_secret_names().collect();
        for name in in_templates {
            let value = self.value(function, name, known(name)).await?;
            if !std::str::from_utf8(value.expose()).is_ok_and(|text| !text.contains('\0')) {
                let why = "is not text, so it cannot be part of a template: pass it as a file";
                return Err(failed(function, name, why));
            }
            opened.in_templates.insert(name.to_owned(), value);
        }
        for secret in function.secrets() {
            let secret_name = secret.name.as_str();
            let value = self.value(function, secret_name, known(secret_name));
            let value = value.await?;
            match secret.target() {
                Target::Env(name) if value.expose().contains(&0) => {
                    let why = format!(
                        "has a NUL byte, so it cannot be the variable {name}: pass it as a file"
                    );
                    return Err(failed(function, secret_name, &why));
                }
                Target::Env(name) => opened.env.push((name.to_owned(), value)),
                Target::File(name) => opened.files.push((name.to_owned(), value)),
                Target::Path(path) => opened.add_mounted(path, value),
            }
        }
        for (path, text) in function.secret_files() {
            opened.add_mounted(path, Plaintext::from(opened.fill(text).into_bytes()));
        }
        Ok(Arc::new(opened))
    }

    /// Decrypts the secrets of a webhook's headers.
    ///
    /// # Errors
    /// [`Error::Unreachable`], naming the function, the secret and what to do.
    pub(crate) async fn open_headers(
        &self,
        function: &Function,
        registry: &Registry,
    ) -> Result<HeaderSecrets, Error> {
        let mut opened = HeaderSecrets::default();
        let names = function.header_secrets().map(|(_, name)| name.clone());
        let names: Vec<SecretName> = names.collect();
        for name in names {
            let all = registry.table::<SecretRecord>();
            let known = all.get(function.space.as_str(), name.as_str());
            let value = self.value(function, name.as_str(), known).await;
            let value = value.map_err(|error| match error {
                Error::StartFailed { why } => Error::Unreachable {
                    why,
                    retry_after_ms: None,
                },
                error => error,
            })?;
            opened.0.push((name, value));
        }
        Ok(opened)
    }

    async fn value(
        &self,
        function: &Function,
        name: &str,
        known: Option<&Versioned<SecretRecord>>,
    ) -> Result<Plaintext, Error> {
        let secret = match known {
            Some(known) => Arc::clone(&known.record),
            // A secret that was just set may reach the registry later than its function.
            None => self.look_up(function, name).await?,
        };
        let key = secret.key();
        let sealed = secret.sealed();
        let sealed = sealed
            .ok_or_else(|| failed(function, name, "is not base64 in the store: set it again"))?;
        let opened = self.vault.open_record(&key, &sealed).await;
        opened.map_err(|error| {
            let what_to_do = match &error {
                vault::Error::Altered { .. } => "; set it again with hearth secret set",
                vault::Error::Store(_) => {
                    "; this node has no copy of the cluster's data key, so it waits for the store"
                }
                vault::Error::UnknownSecret
                | vault::Error::UnknownBackupSecret
                | vault::Error::SeveralSecrets => "",
            };
            failed(
                function,
                name,
                &format!("cannot be opened: {error}{what_to_do}"),
            )
        })
    }

    async fn look_up(&self, function: &Function, name: &str) -> Result<Arc<SecretRecord>, Error> {
        let entry = self
            .store
            .get(&SecretRecord::key_of(function.space.as_str(), name))
            .await;
        let entry = entry.map_err(|error| {
            failed(
                function,
                name,
                &format!("is not known to this node, and the store cannot be read: {error}"),
            )
        })?;
        let secret = entry.and_then(|entry| Versioned::read(&entry));
        secret.map(|secret| secret.record).ok_or_else(|| {
            failed(
                function,
                name,
                "does not exist; create it with hearth secret set",
            )
        })
    }
}

fn failed(function: &Function, secret: &str, why: &str) -> Error {
    let space = &function.space;
    let id = &function.function_id;
    Error::StartFailed {
        why: format!("secret {secret} of function {id} in space {space} {why}"),
    }
}
