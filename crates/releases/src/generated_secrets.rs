//! Stages the secrets that a deploy generates. They are stored with the release's claim, and belong to the space, so
//! neither the release's failure nor the application's deletion removes them. See docs/adr/0036.

use catalog::staging::refused;
use catalog::{Catalog, Error};
use protocol::application::Release;
use protocol::{ErrorCode, SecretName, Volume};

use crate::{ReleaseMode, ReleaseRequest, ReleaseSource};

/// The maximum number of generated secrets per application. Each needs a read from the store.
const GENERATED_MAX: usize = 200;

/// Stages the secrets that the request generates and the space lacks. Returns their names.
pub(crate) async fn stage<'a>(
    staged: &Catalog,
    request: &'a ReleaseRequest,
) -> Result<Vec<&'a SecretName>, Error> {
    let ReleaseSource::Spec(spec) = &request.source else {
        return Ok(Vec::new());
    };
    let mut names = Vec::new();
    for (name, secret) in &spec.secrets {
        names.extend(secret.generate.then_some(name));
    }
    if names.len() > GENERATED_MAX {
        let count = names.len();
        let why = format!("secrets has {count} entries, expected at most {GENERATED_MAX}");
        return Err(refused(ErrorCode::InvalidRequest, why));
    }
    let is_dry_run = request.mode != ReleaseMode::Apply;
    let secrets = staged.secrets();
    secrets
        .generate_missing(&request.space, &names, is_dry_run)
        .await
}

/// Warns about new secrets of functions with existing volumes, because a database keeps the password of its first start.
pub(crate) async fn warnings(
    catalog: &Catalog,
    release: &Release,
    generated: &[&SecretName],
) -> Result<Vec<String>, Error> {
    let space = release.space.as_str();
    let mut warnings = Vec::new();
    for (id, function) in &release.functions {
        let record = &function.record;
        let mut names = generated.iter();
        let Some(secret) = names.find(|name| record.has_secret(name.as_str())) else {
            continue;
        };
        for volume in record.volumes.keys() {
            let stored = catalog.read::<Volume>(space, volume.as_str()).await?;
            if stored.is_some() {
                warnings.push(format!(
                    "secret {secret} gets a new value, but volume {volume} of function {id} already exists; if its \
                     data needs an earlier value, set that with `hearth secret set {secret}`"
                ));
            }
        }
    }
    Ok(warnings)
}
