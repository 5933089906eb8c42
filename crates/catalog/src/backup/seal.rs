//! Re-encrypts the secrets, uploaded private keys and alert URLs of an export with this cluster's data key.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use protocol::alert::AlertTarget;
use protocol::certificate::UploadedCertificate;
use protocol::{Record, SecretRecord};
use serde_json::Value;
use vault::Plaintext;

use super::{Backup, Error, Records};

/// Whether the record of a key has the fields `sealed` and `version`.
pub(super) fn is_sealed(key: &str) -> bool {
    key.starts_with(SecretRecord::PREFIX)
        || key.starts_with(UploadedCertificate::PREFIX)
        || key.starts_with(AlertTarget::PREFIX)
}

/// Removes the previous value of a secret. It stays in its cluster, where it expires.
pub(super) fn remove_previous_value(key: &str, value: &mut Value) {
    if key.starts_with(SecretRecord::PREFIX)
        && let Some(fields) = value.as_object_mut()
    {
        fields.remove("previous");
    }
}

impl Backup {
    /// Re-encrypts imported secrets for this cluster. Secrets that already exist in the same version are left
    /// unchanged.
    pub(super) async fn reseal(
        &self,
        records: &mut Records,
        backup_key: Option<&Value>,
        from: &str,
        existing: &Records,
    ) -> Result<(), Error> {
        let mut exported_key = None;
        for (key, value) in records.iter_mut().filter(|(key, _)| is_sealed(key)) {
            if let Some(stored) = existing
                .get(key)
                .filter(|stored| stored["version"] == value["version"])
            {
                *value = stored.clone();
                continue;
            }
            let refused = |source| Error::Secret {
                key: key.clone(),
                source,
            };
            if exported_key.is_none() {
                let record = backup_key
                    .map(Value::to_string)
                    .ok_or_else(|| Error::Record {
                        key: key.clone(),
                        why: format!(
                            "the document has no {}, which is needed to decrypt this record",
                            vault::RECORD
                        ),
                    })?;
                let opened = self.vault.open_backup_key(from, record.as_bytes());
                exported_key = Some(opened.map_err(|error| Error::Record {
                    key: key.clone(),
                    why: format!("{error}; the document's cluster, {from:?}, must be the ID of the exported cluster"),
                })?);
            }
            let altered = || {
                refused(vault::Error::Altered {
                    record: key.clone(),
                })
            };
            let sealed = value["sealed"].as_str();
            let sealed = sealed.and_then(|text| STANDARD.decode(text).ok());
            let sealed = sealed.ok_or_else(altered)?;
            let opened = exported_key
                .as_ref()
                .and_then(|exported_key| exported_key.open(key, &sealed));
            let opened = Plaintext::from(opened.ok_or_else(altered)?);
            let data_key = self.vault.key().await.map_err(refused)?;
            value["sealed"] = STANDARD.encode(data_key.seal(key, opened.expose())).into();
        }
        Ok(())
    }
}
