//! Asks an engine about images, for both runtimes.

use std::time::{Duration, SystemTime};

use bollard::auth::DockerCredentials;
use bollard::models::{ImageInspect, ImageSummary};
use bollard::query_parameters::{InspectImageOptions, ListImagesOptionsBuilder};
use config::settings::DockerSettings;
use protocol::image::{ImagePull, is_build_name};

use super::private;
use super::pull::is_permanent;
use crate::Error;
use crate::containers::credentials::{Login, credentials};
use crate::containers::reference::Reference;
use crate::docker::engine::{CallError, Engine};

/// The digits of an image ID that engines show.
const SHORT_ID_LEN: usize = 12;

impl From<Login> for DockerCredentials {
    fn from(login: Login) -> Self {
        Self {
            username: login.username,
            password: login.password,
            identitytoken: login.identitytoken,
            serveraddress: login.serveraddress,
            ..Self::default()
        }
    }
}

pub(crate) async fn list(engine: &Engine) -> Result<Vec<ImageSummary>, CallError> {
    let options = ListImagesOptionsBuilder::new()
        .all(false)
        .digests(true)
        .build();
    engine
        .call("listing images", |client| client.list_images(Some(options)))
        .await
}

/// Returns the id of an image by its tag or digest. The digest is the registry's or the engine's own.
pub(crate) async fn find(
    engine: &Engine,
    image: &str,
    digest: Option<&str>,
) -> Result<Option<String>, Error> {
    let repository = Reference::parse(image).repository;
    let names = match digest {
        Some(digest) => vec![digest.to_owned(), format!("{repository}@{digest}")],
        None => vec![image.to_owned()],
    };
    for name in names {
        if let Some(inspected) = inspect(engine, &name).await? {
            return Ok(Some(inspected.id.unwrap_or(name)));
        }
    }
    Ok(None)
}

/// Returns the `VOLUME` paths of an image; `None` if the engine lacks it.
pub(crate) async fn volumes(
    engine: &Engine,
    image: ImagePull<'_>,
) -> Result<Option<Vec<String>>, Error> {
    let Some(id) = find(engine, image.image, Some(image.digest)).await? else {
        return Ok(None);
    };
    let inspected = inspect(engine, &id).await?;
    Ok(inspected.map(|image| {
        image
            .config
            .and_then(|config| config.volumes)
            .unwrap_or_default()
    }))
}

/// Inspects an image, ignoring images that have only [`private`] names, and matches that are only [guesses](is_guess).
pub(crate) async fn inspect(engine: &Engine, name: &str) -> Result<Option<ImageInspect>, Error> {
    let inspected = inspect_any(engine, name).await?;
    Ok(inspected.filter(|image| {
        let tags = image.repo_tags.as_deref().unwrap_or_default();
        !private::is_hidden(tags, image.repo_digests.as_deref().unwrap_or_default())
            && !is_guess(name, image)
    }))
}

/// Whether an engine has found an image by a guess that would evade the access rules for builds. Engines accept any
/// prefix of an ID, and Podman also the last part of a name.
fn is_guess(name: &str, image: &ImageInspect) -> bool {
    let tags = image.repo_tags.as_deref().unwrap_or_default();
    let id = image.id.as_deref().unwrap_or_default();
    let digits = name.trim_start_matches("sha256:");
    if id.trim_start_matches("sha256:").starts_with(digits) {
        let is_tag = tags.contains(&format!("{name}:latest"));
        return digits.len() < SHORT_ID_LEN && !is_tag;
    }
    let digests = image.repo_digests.as_deref().unwrap_or_default();
    let digest = Reference::parse(name).digest.unwrap_or(name);
    let has_digest = digests
        .iter()
        .any(|known| Reference::parse(known).digest == Some(digest));
    let is_build = !tags.is_empty() && tags.iter().all(|tag| is_build_name(tag));
    is_build && !is_build_name(name) && !has_digest
}

pub(crate) async fn inspect_any(
    engine: &Engine,
    name: &str,
) -> Result<Option<ImageInspect>, Error> {
    let inspected = engine
        .call("inspecting an image", |client| async move {
            client
                .inspect_image(name, None::<InspectImageOptions>)
                .await
        })
        .await;
    match inspected {
        Ok(image) => Ok(Some(image)),
        Err(CallError::Answered {
            status: 400 | 404, ..
        }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// The registry's digest of an image where it has one, else the engine's id.
pub(crate) fn digest(image: &str, inspected: &ImageInspect) -> Option<String> {
    let repository = Reference::parse(image).full_repository();
    let digests = inspected.repo_digests.as_deref().unwrap_or_default();
    let same_repository = digests
        .iter()
        .find(|digest| Reference::parse(digest).full_repository() == repository);
    let digest = same_repository
        .or_else(|| digests.first())
        .and_then(|text| Reference::parse(text).digest);
    digest.map(str::to_owned).or_else(|| inspected.id.clone())
}

/// Has the engine resolve the digest of an image in its registry.
pub(crate) async fn resolve_remote(
    engine: &Engine,
    settings: &DockerSettings,
    image: &str,
) -> Result<String, Error> {
    let credentials = credentials(settings, &Reference::parse(image))
        .await?
        .map(Into::into);
    let resolved = engine
        .transfer(
            settings.resolve_timeout,
            "resolving an image",
            |client| async move { client.inspect_registry_image(image, credentials).await },
        )
        .await;
    let not_found = |why: String| Error::ImageNotFound {
        image: image.to_owned(),
        why,
    };
    let unavailable = |why: String| Error::ImageUnavailable {
        image: image.to_owned(),
        why,
    };
    match resolved {
        Ok(image) => image
            .descriptor
            .digest
            .ok_or_else(|| not_found("the registry returned no digest".into())),
        Err(CallError::Answered { status, message }) if is_permanent(status, &message) => {
            Err(not_found(message))
        }
        Err(CallError::Answered { message, .. }) => Err(unavailable(message)),
        // A timeout may be due to the engine or the registry. Unless the engine is down, assume the registry.
        Err(CallError::Unavailable(why)) if engine.is_available() => Err(unavailable(why)),
        Err(error) => Err(error.into()),
    }
}

/// The bytes of an image, if the engine has it.
pub(crate) async fn size(engine: &Engine, name: &str) -> Option<u64> {
    let inspected = inspect_any(engine, name).await.ok()??;
    u64::try_from(inspected.size?).ok()
}

/// When an image was built or last tagged.
pub(crate) fn tagged_at(inspected: &ImageInspect) -> SystemTime {
    let metadata = inspected.metadata.as_ref();
    let tagged = metadata.and_then(|metadata| metadata.last_tag_time.as_deref());
    let times = [inspected.created.as_deref(), tagged].into_iter().flatten();
    let latest = times.filter_map(parse_time).max();
    latest.unwrap_or(SystemTime::UNIX_EPOCH)
}

/// Parses an RFC 3339 time. Engines use the zone of their machine, and `humantime` reads only UTC.
fn parse_time(text: &str) -> Option<SystemTime> {
    if text.ends_with('Z') {
        return humantime::parse_rfc3339(text).ok();
    }
    let (local, offset) = text.split_at(text.rfind(['+', '-'])?);
    let local = humantime::parse_rfc3339_weak(local).ok()?;
    let (hours, minutes) = offset[1..].split_once(':')?;
    let number = |text: &str| text.parse::<u8>().ok().map(u64::from);
    let shift = Duration::from_mins(number(hours)? * 60 + number(minutes)?);
    if offset.starts_with('+') {
        local.checked_sub(shift)
    } else {
        local.checked_add(shift)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn build_is_found_only_by_its_name_or_a_long_id() {
        for (name, tags, is_ignored) in [
            ("hearth/web", &["localhost/hearth/web:latest"][..], false),
            ("0123456789ab", &["hearth/web:latest"], false),
            ("sha256:0123456789abcdef", &[], false),
            ("own:1", &["hearth/web:latest", "own:1"], false),
            ("01", &["01:latest"], false),
            ("web", &["localhost/hearth/web:latest"], true),
            ("01", &["hearth/web:latest"], true),
            ("sha256:01", &[], true),
        ] {
            let image = ImageInspect {
                id: Some("sha256:0123456789abcdef".into()),
                repo_tags: Some(tags.iter().map(|&tag| tag.to_owned()).collect()),
                ..ImageInspect::default()
            };
            assert_eq!(is_guess(name, &image), is_ignored, "{name} {tags:?}");
        }
    }

    #[test]
    fn engine_times_are_read_in_any_zone() {
        let noon = Some(SystemTime::UNIX_EPOCH + Duration::from_millis(43_200_500));
        assert_eq!(parse_time("1970-01-01T12:00:00.5Z"), noon);
        assert_eq!(parse_time("1970-01-01T17:30:00.5+05:30"), noon);
        assert_eq!(parse_time("1970-01-01T04:00:00.5-08:00"), noon);
        assert_eq!(parse_time("0001-01-01T00:00:00Z"), None);
        assert_eq!(parse_time(""), None);
    }
}
