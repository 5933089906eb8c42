//! Keeps a command in one project from replacing the secrets of another application in the same space.

use std::path::Path;

use manifest::Project;
use protocol::Reason;

use crate::api::types::Applications;
use crate::api::{Api, paths};
use crate::failure::{Exit, Failure};
use crate::options::Options;
use crate::project_space::{hint_at_joining, nearest_manifest};

/// Checks that each of these secrets is new, unused, or used by the application in the current directory.
///
/// # Errors
/// When only other applications use one, or the manifest is too broken to tell, unless the user `is_sure`.
pub(super) async fn check(options: &Options, names: &[&str], is_sure: bool) -> Result<(), Failure> {
    let dir = nearest_manifest(Path::new(".")).filter(|_| !is_sure);
    let own = match dir.map(|dir| Project::read(&dir, options.environment.as_deref())) {
        Some(Ok(Project::Application(own))) => Ok(own.name.clone()),
        Some(Err(error)) => Err(error),
        Some(Ok(Project::Function(_))) | None => return Ok(()),
    };
    let api = Api::config(options)?;
    let space = &options.space;
    let listed = api
        .request(paths::secrets(space).get())
        .await
        .map_err(|failure| {
            if failure.has_reason(Reason::SpaceAccessDenied) {
                hint_at_joining(options, failure)
            } else {
                failure
            }
        })?;
    let mut secrets = listed.list("secrets")?;
    secrets.retain(|secret| names.iter().any(|name| secret["name"] == *name));
    if secrets.is_empty() {
        return Ok(());
    }
    let Applications { applications } = api.fetch(paths::applications(space).get()).await?;
    for secret in secrets {
        // An entry is a function's ID, with a version after a colon.
        let users = secret["functions"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|user| user.as_str()?.split(':').next());
        let users: Vec<_> = users.collect();
        let owners = applications.iter().filter(|application| {
            application
                .functions
                .keys()
                .any(|id| users.contains(&id.as_str()))
        });
        let owners: Vec<_> = owners
            .map(|application| application.name.as_str())
            .collect();
        if owners.is_empty() {
            continue;
        }
        let own = own.clone().map_err(|error| {
            Failure::from(error).hint("nothing was changed; an application uses the secret, so correct hearth.toml, or pass --yes to replace it")
        })?;
        if owners.contains(&own.as_str()) {
            continue;
        }
        let message = format!(
            "the secret {} in space {space} is used by {}, and not by this directory's application, {own}",
            secret["name"].as_str().unwrap_or_default(),
            owners.join(", "),
        );
        return Err(Failure::new(Exit::Failed, message).hint("nothing was changed; give this application its own `space` in hearth.toml, or pass --yes to replace the secret"));
    }
    Ok(())
}
