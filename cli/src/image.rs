//! `hearth image`: container images on a node.

use std::fs::File;
use std::io::{self, Seek};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use reqwest::Method;
use reqwest::header::HeaderValue;
use serde::Deserialize;

use crate::api::{Api, Call};
use crate::console::{Console, shown};
use crate::failure::Failure;
use crate::options::Options;

/// Longer than the node's own limit, `docker.pull_timeout`, usually is.
const IMPORT_TIMEOUT: Duration = Duration::from_secs(3600);

/// Subcommands of `hearth image`.
#[derive(Debug, Clone, Subcommand)]
pub enum ImageCommand {
    /// Import an archive of images on the node of --api
    Import(ImportArgs),
}

/// Arguments of `hearth image import`.
#[derive(Debug, Clone, Args)]
pub struct ImportArgs {
    /// Archive of `docker save`, `podman save` or `buildah push`, which may be compressed; `-` for standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,

    /// Name for the archive's only image, besides the names in the archive
    #[arg(long, value_name = "NAME[:TAG]")]
    name: Option<String>,
}

#[derive(Deserialize)]
struct Imported {
    node: String,
    images: Vec<Image>,
}

#[derive(Deserialize)]
struct Image {
    name: String,
    digest: String,
}

/// Uploads an archive, and prints its images.
///
/// # Errors
/// When the file cannot be read, or the node refuses it.
pub(crate) async fn run(
    options: &Options,
    ImageCommand::Import(args): &ImageCommand,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let unreadable =
        |error: io::Error| Failure::usage(format!("cannot read {}: {error}", shown(&args.file)));
    let file = open(&args.file, console).map_err(unreadable)?;
    let length = HeaderValue::from(file.metadata().map_err(unreadable)?.len());
    let query = url::form_urlencoded::Serializer::new(String::new())
        .extend_pairs(args.name.iter().map(|name| ("name", name)))
        .finish();
    let mut call = Call::new(Method::POST, &["v1", "images"], None)
        .body("application/x-tar", tokio::fs::File::from_std(file).into())
        .header("content-length", &length)
        .timeout(IMPORT_TIMEOUT);
    if !query.is_empty() {
        call = call.query(&query);
    }
    let answer = Api::config(options)?.call(call).await?.accept()?;
    if options.json {
        return Ok(console.json(&answer.text())?);
    }
    let Imported { node, images } = answer.json()?;
    for Image { name, digest } in images {
        console.text(&match name.starts_with("sha256:") {
            true => format!(
                "imported {name} on node {node}; it has no name, which --name would give it"
            ),
            false => format!("imported {name} ({digest}) on node {node}"),
        })?;
    }
    Ok(())
}

/// Copies a pipe to a temporary file first: `docker save` may pause for longer than the node waits.
fn open(path: &Path, console: &mut Console<'_>) -> io::Result<File> {
    if path != "-" && path.is_file() {
        return File::open(path);
    }
    let mut copy = tempfile::tempfile()?;
    match path == "-" {
        true => io::copy(console.input, &mut copy)?,
        false => io::copy(&mut File::open(path)?, &mut copy)?,
    };
    copy.rewind()?;
    Ok(copy)
}

#[cfg(test)]
mod tests {
    use crate::testing::{Server, check_ok};

    #[test]
    fn archive_is_uploaded_with_its_name() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "archive").unwrap();
        let answer = r#"{"node":"n1","images":[{"name":"a/b:1","digest":"sha256:12"}]}"#;
        let server = Server::new(&[("200 OK", &[], answer)]);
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
}
