//! `hearth image`: imports, lists, deletes and shares container images.

pub(crate) mod archive;
pub(crate) mod blob;
mod export;
pub(crate) mod progress;
pub(crate) mod send;
mod stored;

use std::fs::File;
use std::io::{self, Read, Seek};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use reqwest::header::HeaderValue;

use crate::api::types::{ImportedImage, ImportedImages, SharedImage, SharedImages};
use crate::api::{Api, paths};
use crate::console::{Console, shown};
use crate::failure::Failure;
use crate::options::Options;
use crate::records::fetch_or_print;

/// Longer than the node's usual `docker.pull_timeout`.
const IMPORT_TIMEOUT: Duration = Duration::from_hours(1);
/// The largest archive accepted from a pipe, given enough disk space.
const PIPE_BYTES_MAX: u64 = 32 << 30;

#[derive(Debug, Clone, Subcommand)]
pub enum ImageCommand {
    /// Import an image archive into the cluster
    Import(ImportArgs),

    /// List the space's images, and the imported images that it can use
    List(stored::ListArgs),

    /// Untag an image; its data is removed once nothing references it
    Delete(stored::DeleteArgs),

    /// Let all spaces use an imported or private image
    Share(ShareArgs),

    /// Stop sharing an image; functions that use it keep running
    Unshare(ShareArgs),

    /// List the images that are shared with all spaces
    Shared,
}

/// Arguments of `hearth image share` and `unshare`.
#[derive(Debug, Clone, Args)]
pub struct ShareArgs {
    /// Image reference, as used in functions
    #[arg(value_name = "IMAGE")]
    image: String,
}

#[derive(Debug, Clone, Args)]
pub struct ImportArgs {
    /// Archive from `docker save`, `podman save` or `buildah push`, optionally compressed; `-` for standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,

    /// Additional name for the image; the archive must contain exactly one
    #[arg(long, value_name = "NAME[:TAG]")]
    name: Option<String>,
}

/// Runs one of the subcommands.
///
/// # Errors
/// When a file cannot be read, or the node rejects the request.
pub(crate) async fn run(
    options: &Options,
    command: &ImageCommand,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    match command {
        ImageCommand::Import(args) => import(options, args, console).await,
        ImageCommand::List(args) => stored::list(options, args, console).await,
        ImageCommand::Delete(args) => stored::delete(options, args, console).await,
        ImageCommand::Share(args) => share(options, &args.image, console).await,
        ImageCommand::Unshare(args) => unshare(options, &args.image, console).await,
        ImageCommand::Shared => list_shared(options, console).await,
    }
}

async fn share(options: &Options, image: &str, console: &mut Console<'_>) -> Result<(), Failure> {
    let query = name_query(image);
    let call = paths::share_image().put().query(&query);
    let Some(SharedImage { name }) = fetch_or_print(options, call, console).await? else {
        return Ok(());
    };
    Ok(console.text(&format!("shared {name} with all spaces"))?)
}

async fn unshare(options: &Options, image: &str, console: &mut Console<'_>) -> Result<(), Failure> {
    let query = name_query(image);
    let call = paths::shared_images().delete().query(&query);
    Api::config(options)?.request(call).await?;
    if !options.json {
        console.text(&format!("stopped sharing {image}"))?;
    }
    Ok(())
}

async fn list_shared(options: &Options, console: &mut Console<'_>) -> Result<(), Failure> {
    let call = paths::shared_images().get();
    let Some(SharedImages { images }) = fetch_or_print(options, call, console).await? else {
        return Ok(());
    };
    for SharedImage { name } in images {
        console.text(&name)?;
    }
    Ok(())
}

fn name_query(name: &str) -> String {
    url::form_urlencoded::Serializer::new(String::new())
        .append_pair("name", name)
        .finish()
}

/// Uploads an archive, and prints its images.
async fn import(
    options: &Options,
    args: &ImportArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let unreadable =
        |error: io::Error| Failure::usage(format!("cannot read {}: {error}", shown(&args.file)));
    let file = open(&args.file, console).map_err(unreadable)?;
    let length = HeaderValue::from(file.metadata().map_err(unreadable)?.len());
    let query = args.name.as_deref().map(name_query).unwrap_or_default();
    let call = paths::import_images()
        .post()
        .query(&query)
        .body("application/x-tar", tokio::fs::File::from_std(file).into())
        .header("content-length", &length)
        .timeout(IMPORT_TIMEOUT);
    let Some(ImportedImages { node, images }) = fetch_or_print(options, call, console).await?
    else {
        return Ok(());
    };
    for ImportedImage { name, digest } in images {
        console.text(&if name.starts_with("sha256:") {
            format!("imported {name} on node {node}; it has no name, so use --name to set one")
        } else {
            format!("imported {name} ({digest}) on node {node}")
        })?;
    }
    Ok(())
}

/// Copies a pipe to a temporary file first: `docker save` may pause for longer than the node waits.
fn open(path: &Path, console: &mut Console<'_>) -> io::Result<File> {
    if path != "-" && path.is_file() {
        return File::open(path);
    }
    let disk = support::Disk::of(&std::env::temp_dir())?;
    let bytes_max = PIPE_BYTES_MAX.min(disk.free_bytes / 10 * 9);
    if path == "-" {
        copy_within(&mut *console.input, bytes_max)
    } else {
        copy_within(File::open(path)?, bytes_max)
    }
}

fn copy_within(pipe: impl Read, bytes_max: u64) -> io::Result<File> {
    let mut copy = tempfile::tempfile()?;
    if io::copy(&mut pipe.take(bytes_max + 1), &mut copy)? > bytes_max {
        return Err(io::Error::other(format!(
            "it is larger than the {bytes_max} bytes available for a temporary copy; import it from a file"
        )));
    }
    copy.rewind()?;
    Ok(copy)
}

#[cfg(test)]
mod tests {
    use crate::testing::{Server, check_ok};

    #[test]
    fn images_are_shared_listed_and_unshared() {
        let one = r#"{"name":"a:1"}"#;
        let all = r#"{"images":[{"name":"a:1"}]}"#;
        let server = Server::new(&[
            ("200 OK", &[], one),
            ("200 OK", &[], all),
            ("204 No Content", &[], ""),
        ]);
        check_ok(
            &server.run("image share a:1"),
            "shared a:1 with all spaces\n",
        );
        check_ok(&server.run("image shared"), "a:1\n");
        check_ok(&server.run("image unshare a:1"), "stopped sharing a:1\n");
        let lines: Vec<_> = server
            .requests()
            .into_iter()
            .map(|request| request.line)
            .collect();
        let expected = [
            "PUT /v1/images/shared?name=a%3A1",
            "GET /v1/images/shared",
            "DELETE /v1/images/shared?name=a%3A1",
        ];
        assert_eq!(lines, expected);
    }

    #[test]
    fn archive_is_uploaded_with_its_name() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "archive").unwrap();
        let response = r#"{"node":"n1","images":[{"name":"a/b:1","digest":"sha256:12"}]}"#;
        let server = Server::new(&[("200 OK", &[], response)]);
        let outcome = server.run(&format!(
            "image import {} --name a/b:1",
            file.path().display()
        ));
        check_ok(&outcome, "imported a/b:1 (sha256:12) on node n1\n");
        let request = server.request();
        assert_eq!(request.line, "POST /v1/images?name=a%2Fb%3A1");
        assert_eq!(request.header("content-type"), Some("application/x-tar"));
        assert_eq!(request.body, "archive");
    }

    #[test]
    fn endless_pipe_does_not_fill_the_disk() {
        let error = super::copy_within(std::io::repeat(0), 10).unwrap_err();
        assert!(error.to_string().contains("larger than the 10 bytes"));
    }
}
