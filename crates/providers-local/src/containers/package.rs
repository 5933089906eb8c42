//! Turns a function with a zip package into a plain container with two mounts, laid out as on AWS Lambda.

use std::borrow::Cow;
use std::io::ErrorKind;
use std::sync::Arc;

use blob_store::UnpackedPackage;
use container::ReadOnlyDir;
use contracts::lambda::invalid_entrypoint;
use protocol::function::{ContainerProvider, Provider};
use protocol::package::Package;

use super::Setup;
use crate::{Error, LaunchSpec};

pub(super) const CODE_DIR: &str = "/var/task";
pub(super) const LAYERS_DIR: &str = "/opt";

/// The variables that AWS sets unless the function does. The runtime of the base image adds the search paths of its language.
const DEFAULT_VARIABLES: [(&str, &str); 3] = [
    ("LANG", "en_US.UTF-8"),
    (
        "PATH",
        "/var/lang/bin:/usr/local/bin:/usr/bin/:/bin:/opt/bin",
    ),
    (
        "LD_LIBRARY_PATH",
        "/var/lang/lib:/lib64:/usr/lib64:/var/runtime:/var/runtime/lib:/var/task:/var/task/lib:/opt/lib",
    ),
];

/// Unpacks the package of a function, if it has one, and completes its record. The instance must hold the directories.
///
/// # Errors
/// When the package cannot be fetched or unpacked, or lacks the program of its custom runtime.
pub(crate) async fn prepare<'a>(
    setup: &Setup,
    spec: &'a LaunchSpec,
) -> Result<(Cow<'a, LaunchSpec>, Option<UnpackedPackage>), Error> {
    let Some(package) = spec.function.package() else {
        return Ok((Cow::Borrowed(spec), None));
    };
    let failed = |why: String| Error::StartFailed { why };
    let packages = setup.packages.as_ref();
    let packages = packages.ok_or_else(|| failed("this node stores no zip archives".to_owned()))?;
    let unpacked = Box::pin(packages.unpack(&spec.function.space, package)).await;
    let unpacked = unpacked.map_err(|error| unpack_error(&error))?;
    let unpacked = packages.with_bytecode(&spec.function, unpacked);
    let mut spec = spec.clone();
    if let Provider::Container(container) = &mut Arc::make_mut(&mut spec.function).provider {
        complete(container, package, &unpacked)?;
    }
    Ok((Cow::Owned(spec), Some(unpacked)))
}

/// Blames the node for errors of its disk, except those that the names or the content of an archive can cause.
fn unpack_error(error: &blob_store::Error) -> Error {
    let why = format!("unpacking the function's code: {error}");
    let blob_store::Error::Disk(cause) = error else {
        return Error::StartFailed { why };
    };
    match cause.kind() {
        ErrorKind::InvalidInput
        | ErrorKind::InvalidData
        | ErrorKind::InvalidFilename
        | ErrorKind::UnexpectedEof
        | ErrorKind::NotFound
        | ErrorKind::AlreadyExists
        | ErrorKind::TooManyLinks
        | ErrorKind::Other => Error::StartFailed { why },
        _ => Error::NodeFault { why },
    }
}

/// The mounts of a package: its code, then its layers.
pub(crate) fn mounts(unpacked: Option<&UnpackedPackage>) -> Vec<ReadOnlyDir> {
    let code = unpacked.map(|unpacked| (unpacked.code(), CODE_DIR));
    let layers = unpacked
        .and_then(UnpackedPackage::layers)
        .map(|path| (path, LAYERS_DIR));
    let both = code.into_iter().chain(layers);
    both.map(|(source, target)| ReadOnlyDir {
        source: source.to_owned(),
        target: target.to_owned(),
    })
    .collect()
}

fn complete(
    container: &mut ContainerProvider,
    package: &Package,
    unpacked: &UnpackedPackage,
) -> Result<(), Error> {
    container
        .working_directory
        .get_or_insert_with(|| CODE_DIR.to_owned());
    let env = &mut container.env;
    for (name, value) in DEFAULT_VARIABLES {
        env.entry(name.to_owned()).or_insert_with(|| value.into());
    }
    if !package.has_custom_runtime() {
        env.insert(
            "AWS_EXECUTION_ENV".to_owned(),
            format!("AWS_Lambda_{}", package.runtime).into(),
        );
    } else if container.entrypoint.is_empty() {
        container.entrypoint = vec![find_bootstrap(unpacked)?.into()];
        // A custom runtime gets no arguments.
        if let Some(handler) = std::mem::take(&mut container.command).into_iter().next() {
            env.entry("_HANDLER".to_owned()).or_insert(handler);
        }
    }
    Ok(())
}

fn find_bootstrap(unpacked: &UnpackedPackage) -> Result<String, Error> {
    let mut dirs = mounts(Some(unpacked)).into_iter();
    // A link is not followed: its target is a path of the container.
    let has_bootstrap = |dir: &ReadOnlyDir| {
        let found = dir.source.join("bootstrap").symlink_metadata();
        found.is_ok_and(|found| !found.is_dir())
    };
    match dirs.find(has_bootstrap) {
        Some(dir) => Ok(format!("{}/bootstrap", dir.target)),
        // The text is AWS's.
        None => Err(invalid_entrypoint(
            "Couldn't find valid bootstrap(s): [/var/task/bootstrap /opt/bootstrap]",
        )),
    }
}

#[cfg(test)]
mod tests {
    use nix::errno::Errno;
    use protocol::ErrorCode::{EngineUnavailable, StartFailed};

    use super::*;

    #[test]
    fn failed_unpacking_blames_the_node_only_for_its_disk() {
        let disk = |errno: Errno| blob_store::Error::Disk(errno.into());
        for (error, expected) in [
            (disk(Errno::ENOSPC), EngineUnavailable),
            (disk(Errno::EROFS), EngineUnavailable),
            (disk(Errno::EIO), EngineUnavailable),
            (disk(Errno::EMFILE), EngineUnavailable),
            (disk(Errno::ENAMETOOLONG), StartFailed),
            (blob_store::Error::TooLarge(1), StartFailed),
            (
                blob_store::Error::Unavailable("no copy".into()),
                StartFailed,
            ),
        ] {
            assert_eq!(unpack_error(&error).code(), expected, "{error}");
        }
    }
}
