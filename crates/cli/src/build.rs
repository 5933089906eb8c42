//! `hearth build`: builds the images of a function or an application.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use tokio::time::Instant;

use crate::console::Console;
use crate::engine::Engine;
use crate::failure::Failure;
use crate::manifest::{Manifest, Project};
use crate::options::{self, Options};

const EXAMPLES: &str = "\
Examples:
  hearth build
  # For a cluster, whose nodes pull the image from the registry.
  hearth build --push registry.example.com/team/hello
  # Standard output has only the image's name.
  hearth function register hello --image \"$(hearth build)\"

Docker builds the image, or podman if docker is not installed. The image is named hearth/NAME, and its tag is the hash of its content.
For an application, each function has an image, named hearth/APP-NAME.

Exit codes:
  0 built, 1 the build failed, 64 invalid usage or hearth.toml, 69 no container engine";

/// Arguments of `hearth build`.
#[derive(Debug, Clone, Args)]
#[command(after_help = EXAMPLES)]
pub struct BuildArgs {
    #[command(flatten)]
    pub(crate) source: Source,

    #[command(flatten)]
    pub(crate) how: ImageOptions,
}

/// The function's directory.
#[derive(Debug, Clone, Args)]
pub(crate) struct Source {
    /// Directory of the function or application, with a hearth.toml
    #[arg(value_name = "DIR", default_value = ".")]
    pub(crate) dir: PathBuf,

    /// Time limit for a build or a push
    #[arg(long, value_name = "DURATION", default_value = "30m", value_parser = options::duration)]
    pub(crate) build_timeout: Duration,
}

/// How images are built.
#[derive(Debug, Clone, Args)]
pub(crate) struct ImageOptions {
    /// Program that builds images [default: docker, or podman if docker is not installed]
    #[arg(
        long,
        value_name = "PROGRAM",
        env = "HEARTH_ENGINE",
        hide_env_values = true
    )]
    pub(crate) engine: Option<OsString>,

    /// Push the image to a registry under this name, so that every node can pull it
    #[arg(long, value_name = "REGISTRY/NAME")]
    pub(crate) push: Option<String>,
}

/// Builds the image and prints its name.
///
/// # Errors
/// When there is no engine, or the build fails.
pub(crate) async fn run(
    options: &Options,
    args: &BuildArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let manifest = match Project::read(&args.source.dir, None, console)? {
        Project::Function(manifest) => manifest,
        Project::Application(application) => {
            let mut images = BTreeMap::new();
            for function in &application.functions {
                function.check_buildable(false)?;
            }
            for function in &application.functions {
                let built = image(function, &args.source, &args.how, console).await?;
                if !options.json {
                    console.text(&built)?;
                }
                images.insert(function.id(), built);
            }
            if options.json {
                console.json(&serde_json::json!({ "images": images }).to_string())?;
            }
            return Ok(());
        }
    };
    let image = image(&manifest, &args.source, &args.how, console).await?;
    if options.json {
        let built = serde_json::json!({ "image": image });
        return Ok(console.json(&built.to_string())?);
    }
    Ok(console.text(&image)?)
}

/// Builds the image, pushes it if requested, and returns the name that nodes use for it.
///
/// # Errors
/// When there is no engine, the build fails, or the registry refuses the image.
pub(crate) async fn image(
    manifest: &Manifest,
    source: &Source,
    how: &ImageOptions,
    console: &mut Console<'_>,
) -> Result<String, Failure> {
    let name = manifest.image_name()?;
    let engine = Engine::find(how.engine.as_deref()).await?;
    let began = Instant::now();
    let limit = source.build_timeout;
    let image = engine
        .build(&manifest.dir, manifest.dockerfile(), &name, limit)
        .await?;
    writeln!(console.err, "built {image} in {:.1?}", began.elapsed())?;
    let Some(target) = &how.push else {
        return Ok(image);
    };
    let pushed = pushed_name(target, &image);
    engine.tag(&image, &pushed).await?;
    engine.push(&pushed, limit).await?;
    writeln!(console.err, "pushed {pushed}")?;
    Ok(pushed)
}

/// The name of an image in the repository of `--push`.
pub(crate) fn pushed_name(target: &str, image: &str) -> String {
    let tag = image.rsplit_once(':').map_or("latest", |(_, tag)| tag);
    format!("{target}:{tag}")
}
