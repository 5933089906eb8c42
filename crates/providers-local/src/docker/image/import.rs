//! Imports an image archive into the engine.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bollard::query_parameters::{ImportImageOptionsBuilder, TagImageOptionsBuilder};
use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use protocol::{ErrorCode, Failure};
use tokio::sync::mpsc;

use super::resolve_present;
use crate::Error;
use crate::containers::reference::Reference;
use crate::docker::Docker;
use crate::docker::engine::CallError;
use providers::import_failure;

/// See [`crate::Launch::import_image`].
pub(crate) async fn import(
    docker: &Docker,
    archive: BoxStream<'static, io::Result<Bytes>>,
    name: Option<&str>,
) -> Result<BTreeMap<String, String>, Failure> {
    if let Some(name) = name.filter(|name| !is_tag(name)) {
        let why =
            format!("name is {name:?}, expected [REGISTRY/]NAME[:TAG] with a name in lower case");
        return Err(import_failure(ErrorCode::InvalidRequest, why));
    }
    let output = load(docker, archive).await?;
    let mut digests = BTreeMap::new();
    for reference in loaded_references(&output) {
        digests.insert(reference.to_owned(), resolve(docker, reference).await?);
    }
    let Some(first) = digests.keys().next() else {
        let why = format!(
            "the engine found no image in the archive: {}",
            output.trim()
        );
        return Err(import_failure(ErrorCode::InvalidRequest, why));
    };
    if let Some(name) = name {
        let count = digests.values().collect::<BTreeSet<_>>().len();
        if count > 1 {
            let why = format!(
                "the archive has {count} images, expected one for the name {name:?}; the engine keeps them under their own names, for all spaces until you import the archive without a name"
            );
            return Err(import_failure(ErrorCode::InvalidRequest, why));
        }
        tag(docker, first, name).await?;
        digests.retain(|reference, _| !reference.starts_with("sha256:"));
        digests.insert(name.to_owned(), resolve(docker, name).await?);
    }
    Ok(digests)
}

/// Returns the engine's output.
pub(super) async fn load(
    docker: &Docker,
    mut archive: BoxStream<'static, io::Result<Bytes>>,
) -> Result<String, Failure> {
    let settings = &docker.shared.setup.settings;
    let bytes_max = settings.image_disk_max.as_u64();
    // The archive is read here, so that a failed upload does not count as a failure of the engine.
    let (sender, mut chunks) = mpsc::channel::<Option<Bytes>>(1);
    let upload = async {
        let mut bytes = 0;
        while let Some(chunk) = archive.next().await {
            let chunk = match chunk {
                Ok(chunk) => chunk,
                Err(error) => return import_failure(ErrorCode::InvalidRequest, error),
            };
            bytes += chunk.len() as u64;
            if bytes > bytes_max {
                let why = format!("it has more than {bytes_max} bytes (docker.image_disk_max)");
                return import_failure(ErrorCode::PayloadTooLarge, why);
            }
            // The engine's answer says why it stopped reading.
            let _ = sender.send(Some(chunk)).await;
        }
        let _ = sender.send(None).await;
        std::future::pending().await
    };
    let body = stream::poll_fn(move |context| {
        chunks.poll_recv(context).map(|received| match received {
            Some(chunk) => chunk.map(Ok),
            None => Some(Err(io::Error::from(io::ErrorKind::UnexpectedEof))),
        })
    });
    let options = ImportImageOptionsBuilder::new().quiet(true).build();
    let engine = &docker.shared.engine;
    let loading = engine.transfer(settings.pull_timeout, "loading an archive", |client| {
        let steps = client.import_image_stream(options, body, None);
        steps
            .map_ok(|step| step.stream.unwrap_or_default() + "\n")
            .try_collect()
    });
    tokio::select! {
        failure = upload => Err(failure),
        output = loading => output.map_err(classify),
    }
}

async fn tag(docker: &Docker, image: &str, name: &str) -> Result<(), Failure> {
    let (repository, tag) = split_tag(name);
    let options = TagImageOptionsBuilder::new()
        .repo(repository)
        .tag(tag)
        .build();
    let engine = &docker.shared.engine;
    let tagged = engine.call("tagging an image", |client| {
        client.tag_image(image, Some(options))
    });
    tagged.await.map_err(classify)
}

async fn resolve(docker: &Docker, image: &str) -> Result<String, Failure> {
    let digest = resolve_present(docker, image).await;
    digest
        .map_err(|error| Failure::from(&error))?
        .ok_or_else(|| {
            let why = format!("the engine loaded {image}, but does not have it");
            import_failure(ErrorCode::EngineUnavailable, why)
        })
}

fn classify(error: CallError) -> Failure {
    match error {
        CallError::Answered { message, .. } if !message.contains("no space left") => {
            let why =
                format!("the engine responded: {message}; expected an archive from docker save");
            import_failure(ErrorCode::InvalidRequest, why)
        }
        error => Failure::from(&Error::from(error)),
    }
}

/// The tags and ids in the output of Docker or Podman.
fn loaded_references(output: &str) -> impl Iterator<Item = &str> {
    let lines = output
        .lines()
        .filter(|line| line.starts_with("Loaded image"));
    let lists = lines.filter_map(|line| line.split_once(": "));
    lists.flat_map(|(_, list)| list.split(',')).map(str::trim)
}

fn split_tag(name: &str) -> (&str, &str) {
    let repository = Reference::parse(name).repository;
    let tag = name[repository.len()..].strip_prefix(':');
    (repository, tag.unwrap_or("latest"))
}

/// Finds the usual mistakes before the engine stores anything.
fn is_tag(name: &str) -> bool {
    let (repository, tag) = split_tag(name);
    let is_part = |part: &str| {
        part.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_')
            && part
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
    };
    name.split(['/', ':']).all(is_part)
        && is_part(tag)
        && !repository.contains(char::is_uppercase)
        && repository != "sha256"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_are_read_from_engine_output() {
        let output = "Loaded image: a:1\n\nThe image a:1 already exists\nLoaded image ID: sha256:12\nLoaded image(s): b:1,c:2";
        let references: Vec<_> = loaded_references(output).collect();
        assert_eq!(references, ["a:1", "sha256:12", "b:1", "c:2"]);
    }

    #[test]
    fn malformed_names_are_refused() {
        for name in ["a", "a:V1", "localhost:5000/a/b_c:1.2"] {
            assert!(is_tag(name), "{name}");
        }
        for name in [
            "",
            "A",
            "a:",
            "a b",
            "a//b",
            "../a",
            "a:1:2",
            "a@sha256:1",
            "sha256:12",
        ] {
            assert!(!is_tag(name), "{name}");
        }
    }
}
