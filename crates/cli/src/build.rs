//! `hearth build`: builds the images of a function or an application.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use manifest::{Build, Manifest, Origin, Project};
use protocol::FunctionId;
use tokio::time::Instant;

use self::layer::{Layer, ROOT};
use crate::console::Console;
use crate::engine::{BuildOptions, Engine};
use crate::failure::Failure;
use crate::options::{self, Options};

pub(crate) mod context;
pub(crate) mod layer;

const EXAMPLES: &str = "\
Examples:
  hearth build
  # For a cluster, whose nodes pull the image from the registry.
  hearth build --push registry.example.com/team/hello
  # Standard output has only the image's name.
  hearth function register hello --image \"$(hearth build)\"

Images are built with docker, or with podman if docker is not installed. Each is named hearth/NAME and tagged with its content hash. \
In an application, the name is hearth/APP-NAME, after the first function that uses the image.

Exit codes:
  0 built, 1 the build failed, 64 invalid usage or hearth.toml, 69 no container engine";

/// The image of each function.
pub(crate) type Images = BTreeMap<FunctionId, String>;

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
    /// Directory that contains hearth.toml
    #[arg(value_name = "DIR", default_value = ".")]
    pub(crate) dir: PathBuf,

    /// Run every build step again, instead of using its cached result
    #[arg(long)]
    pub(crate) no_cache: bool,

    /// Timeout for each build, step or push
    #[arg(long, value_name = "DURATION", default_value = "30m", value_parser = options::duration)]
    pub(crate) build_timeout: Duration,
}

/// How images are built.
#[derive(Debug, Clone, Args)]
pub(crate) struct ImageOptions {
    /// Container engine to build with [default: docker, or podman if docker is not installed]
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
    let manifest = match Project::read(&args.source.dir, None)? {
        Project::Function(manifest) => manifest,
        Project::Application(application) => {
            for function in &application.functions {
                function.check_buildable(false)?;
            }
            let source = &args.source;
            let how = &args.how;
            let engine = Engine::find(how.engine.as_deref()).await?;
            let functions: Vec<_> = application.functions.iter().collect();
            let built = images(
                &engine,
                &functions,
                &mut Images::new(),
                source,
                None,
                console,
            )
            .await?;
            push(&built, source, how, console).await?;
            let names = names_for_nodes(&built, how);
            if options.json {
                console.json(&serde_json::json!({ "images": names }).to_string())?;
            } else {
                for name in names.values() {
                    console.text(name)?;
                }
            }
            return Ok(());
        }
    };
    manifest.check_build_inputs()?;
    let image = image(&manifest, &args.source, &args.how, console).await?;
    if options.json {
        let built = serde_json::json!({ "image": image });
        return Ok(console.json(&built.to_string())?);
    }
    Ok(console.text(&image)?)
}

/// Builds the image, pushes it if requested, and returns the name that nodes use for it.
async fn image(
    manifest: &Manifest,
    source: &Source,
    how: &ImageOptions,
    console: &mut Console<'_>,
) -> Result<String, Failure> {
    let engine = Engine::find(how.engine.as_deref()).await?;
    let mut built = images(
        &engine,
        &[manifest],
        &mut Images::new(),
        source,
        None,
        console,
    )
    .await?;
    // Without a Dockerfile, only the manifest says what to run, but the image may be registered without the manifest.
    if let Some(image) = built
        .get_mut(manifest.id())
        .filter(|_| manifest.has_steps())
    {
        let layer = Layer::of_program(image, manifest)?;
        let options = BuildOptions {
            platform: None,
            no_cache: false,
            timeout: source.build_timeout,
        };
        *image = format!("{}:{}", manifest.image_name()?, layer.tag());
        engine.build_once(layer.context(), image, options).await?;
    }
    push(&built, source, how, console).await?;
    Ok(names_for_nodes(&built, how)[manifest.id()].clone())
}

/// Builds images for `platform`, or for the engine's default. A shared image is named after the first function that
/// uses it. `bases` receives each function's image without its steps and `files`, and an entry that it already has is not built again.
///
/// # Errors
/// When a build fails.
pub(crate) async fn images(
    engine: &Engine,
    functions: &[&Manifest],
    bases: &mut Images,
    source: &Source,
    mut platform: Option<&str>,
    console: &mut Console<'_>,
) -> Result<Images, Failure> {
    if let Some(wanted) = platform
        && engine.defaults_to(wanted).await
    {
        platform = None;
    }
    let options = BuildOptions {
        platform,
        no_cache: source.no_cache,
        timeout: source.build_timeout,
    };
    let unbuilt = functions
        .iter()
        .filter(|function| !bases.contains_key(function.id()));
    let unbuilt: Vec<_> = unbuilt.collect();
    for (index, function) in unbuilt.iter().enumerate() {
        let earlier = &unbuilt[..index];
        if let Some(first) = earlier
            .iter()
            .find(|other| other.shares_image_with(function))
        {
            let image = bases[first.id()].clone();
            bases.insert(function.id().clone(), image);
            continue;
        }
        let origin = function.image_origin();
        let name = function.image_name()?;
        if let Origin::Built(build) = &origin {
            context::protect_secrets(&build.dir, &build.dockerfile, console)?;
        }
        let began = Instant::now();
        let image = Box::pin(engine.build(&origin, &name, options)).await;
        let image = image.map_err(|failure| hint_at_emulation(failure, platform))?;
        writeln!(console.err, "built {image} in {:.1?}", began.elapsed())?;
        bases.insert(function.id().clone(), image);
    }
    let mut with_steps = Images::new();
    let mut built = Images::new();
    for (index, function) in functions.iter().enumerate() {
        let base = &bases[function.id()];
        let same = functions[..index]
            .iter()
            .find(|other| bases[other.id()] == *base && other.steps() == function.steps());
        let base = match same {
            Some(other) => with_steps[other.id()].clone(),
            None => Box::pin(add_steps(engine, function, base, options, console)).await?,
        };
        let image = Box::pin(add_files(engine, function, &base, options, console)).await?;
        with_steps.insert(function.id().clone(), base);
        built.insert(function.id().clone(), image);
    }
    Box::pin(warn_of_volumes(engine, functions, &built, console)).await?;
    Ok(built)
}

/// Runs a function's steps on its image, and returns the name of the result.
async fn add_steps(
    engine: &Engine,
    function: &Manifest,
    base: &str,
    options: BuildOptions<'_>,
    console: &mut Console<'_>,
) -> Result<String, Failure> {
    let steps = function.steps();
    if steps.is_empty() {
        return Ok(base.to_owned());
    }
    let inspected = engine.inspect(base).await.unwrap_or_default();
    let user = inspected["Config"]["User"].as_str();
    let user = user.filter(|user| !user.is_empty()).unwrap_or(ROOT);
    let layer = Layer::of_steps(base, user, function, &steps)?;
    layer.warn_of_skipped(console)?;
    let origin = Origin::Built(Build {
        dir: layer.context().to_owned(),
        dockerfile: "Dockerfile".to_owned(),
        secrets: steps.into_iter().flat_map(|step| step.secrets).collect(),
        ..Build::default()
    });
    let name = function.image_name()?;
    let image = Box::pin(engine.build(&origin, &name, options)).await;
    let image = image.map_err(|failure| hint_at_emulation(failure, options.platform))?;
    writeln!(
        console.err,
        "built the steps of {} as {image}",
        function.id()
    )?;
    Ok(image)
}

/// Adds a function's `files` to its image, and returns the name of the result.
async fn add_files(
    engine: &Engine,
    function: &Manifest,
    base: &str,
    options: BuildOptions<'_>,
    console: &mut Console<'_>,
) -> Result<String, Failure> {
    if function.files().is_empty() {
        return Ok(base.to_owned());
    }
    let layer = Layer::of_files(base, function)?;
    layer.warn_of_skipped(console)?;
    let name = base.rsplit_once(':').map_or(base, |(name, _)| name);
    let image = format!("{name}:{}", layer.tag());
    engine.build_once(layer.context(), &image, options).await?;
    writeln!(
        console.err,
        "added the files of {} as {image}",
        function.id()
    )?;
    Ok(image)
}

/// Warns about each `VOLUME` without a matching volume. Runs after all builds, so that their output does not bury it.
async fn warn_of_volumes(
    engine: &Engine,
    functions: &[&Manifest],
    built: &Images,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let distinct: BTreeSet<_> = built.values().collect();
    for image in distinct {
        for path in engine.volumes(image).await {
            let users = functions
                .iter()
                .filter(|function| built[function.id()] == *image);
            for warning in users.filter_map(|user| user.warning_for_image_volume(&path)) {
                writeln!(console.err, "{warning}")?;
            }
        }
    }
    Ok(())
}

/// Pushes each image once, if `--push` is given.
///
/// # Errors
/// When there is no engine, or the registry rejects an image.
pub(crate) async fn push(
    built: &Images,
    source: &Source,
    how: &ImageOptions,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let Some(target) = how.push.as_ref().filter(|_| !built.is_empty()) else {
        return Ok(());
    };
    let engine = Engine::find(how.engine.as_deref()).await?;
    let distinct: BTreeSet<_> = built.values().collect();
    for image in distinct {
        let pushed = pushed_name(target, image);
        engine.tag(image, &pushed).await?;
        engine.push(&pushed, source.build_timeout).await?;
        writeln!(console.err, "pushed {pushed}")?;
    }
    Ok(())
}

/// The names that nodes use for the images.
pub(crate) fn names_for_nodes(built: &Images, how: &ImageOptions) -> Images {
    let mut names = built.clone();
    if let Some(target) = &how.push {
        for name in names.values_mut() {
            *name = pushed_name(target, name);
        }
    }
    names
}

fn hint_at_emulation(failure: Failure, platform: Option<&str>) -> Failure {
    match platform {
        Some(platform) => failure.hint(format!(
            "the image is built for the cluster's platform, {platform}; if you see \"exec format error\", \
             install QEMU for your container engine"
        )),
        None => failure,
    }
}

/// Returns an image's name in the `--push` repository.
fn pushed_name(target: &str, image: &str) -> String {
    let tag = image.rsplit_once(':').map_or("latest", |(_, tag)| tag);
    format!("{target}:{tag}")
}
