//! Decides where each function's image comes from: the live release, the cluster, or this machine's engine. See
//! docs/adr/0097.

use std::collections::BTreeMap;
use std::io;

use manifest::{Manifest, Origin};
use protocol::FunctionId;
use protocol::image::PullRequest;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::pulled::Draft;
use super::steps::{self, Steps};
use super::{UpArgs, live_record};
use crate::api::{Api, paths};
use crate::build::layer::Layer;
use crate::build::{self, Images};
use crate::console::Console;
use crate::engine::Engine;
use crate::failure::{Exit, Failure};
use crate::options::Options;

/// The key in a function's metadata that holds its [`Pin`].
const PIN_KEY: &str = "imageSource";
/// The tag of an image that a dry run does not make.
const PENDING: &str = "pending";

const NATIVE_RUNTIME_HINT: &str = "to run steps in the cluster, an admin switches a node to the native runtime: install the drop-in \
/usr/share/hearth/native.conf as /etc/systemd/system/hearth.service.d/native.conf, and restart the service";

/// The images of a deploy.
#[derive(Debug, Default)]
pub(super) struct Prepared {
    /// The name by which nodes know each function's image.
    pub(super) names: Images,
    /// The images that this machine's engine has made. The cluster may lack them.
    pub(super) local: Images,
    ports: BTreeMap<FunctionId, u16>,
    pins: BTreeMap<FunctionId, Pin>,
}

/// What a deploy records about a prebuilt image, so that later deploys can keep it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Pin {
    /// The manifest's `image.from`.
    from: String,
    /// The hash of the manifest's `files`.
    files: String,
    /// The hash of each step, with the files that it copies.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    steps: Vec<String>,
    /// The number of layers below the steps and files.
    layers: usize,
    /// The TCP ports that the image exposes.
    ports: Vec<u16>,
    /// The name of the image without the steps and files, if an engine made it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    base: Option<String>,
}

/// An image that the cluster has.
#[derive(Clone)]
struct PinnedImage {
    name: String,
    digest: String,
    pin: Pin,
}

/// A function whose image this deploy has kept or stored.
struct Finished<'a> {
    function: &'a Manifest,
    /// The name of the image that it had before.
    replaced: Option<String>,
    image: PinnedImage,
}

/// What a function adds to its prebuilt image.
struct Additions<'a> {
    steps: Steps<'a>,
    files: Layer,
}

struct Preparation<'a> {
    options: &'a Options,
    args: &'a UpArgs,
    api: Api,
    /// Whether the cluster, rather than an engine, gets new prebuilt images.
    cluster_pulls: bool,
    /// Whether any function has steps. Such a project must deploy even if the installed engine does not work.
    has_steps: bool,
    prepared: Prepared,
    finished: Vec<Finished<'a>>,
    /// The functions that are left to the engine, with the pins that they need.
    for_engine: Vec<(&'a Manifest, Option<Pin>)>,
}

/// Keeps, pulls or builds the image of each function.
///
/// # Errors
/// When an image cannot be made, or a function needs an engine and none works.
pub(super) async fn prepare(
    options: &Options,
    args: &UpArgs,
    functions: &[Manifest],
    console: &mut Console<'_>,
) -> Result<Prepared, Failure> {
    let mut preparation = Preparation {
        options,
        args,
        api: Api::config(options)?,
        cluster_pulls: args.cluster_pull || !Engine::is_installed(args.how.engine.as_deref()),
        has_steps: functions.iter().any(Manifest::has_steps),
        prepared: Prepared::default(),
        finished: Vec::new(),
        for_engine: Vec::new(),
    };
    // A missing engine should fail the deploy before a long download.
    let needs_engine = |function: &&Manifest| matches!(function.image_origin(), Origin::Built(_));
    let mut engine = None;
    if let Some(function) = functions.iter().find(needs_engine) {
        engine = Some(find_engine(args, function).await?);
    }
    for function in functions {
        match function.image_origin() {
            Origin::Built(_) => preparation.for_engine.push((function, None)),
            Origin::Ready(from) => {
                Box::pin(preparation.add_prebuilt(function, from, console)).await?;
            }
        }
    }
    if let Some((first, _)) = preparation.for_engine.first() {
        let engine = match engine {
            Some(engine) => engine,
            None => find_engine(args, first).await?,
        };
        Box::pin(preparation.build(&engine, console)).await?;
    }
    Ok(preparation.prepared)
}

impl Prepared {
    /// Adds what is only known once the image exists to a function's record.
    pub(super) fn complete(&self, id: &FunctionId, record: &mut Map<String, Value>) {
        if let Some(port) = self.ports.get(id) {
            record["provider"]["port"] = json!(port);
        }
        if let Some(pin) = self.pins.get(id) {
            record["metadata"][PIN_KEY] = json!(json!(pin).to_string());
        }
    }

    fn add(
        &mut self,
        function: &Manifest,
        name: String,
        exposed: &[u16],
        pin: Option<Pin>,
    ) -> Result<(), Failure> {
        let id = function.id();
        if function.uses_image_port() {
            self.ports
                .insert(id.clone(), function.choose_image_port(exposed)?);
        }
        self.pins.extend(pin.map(|pin| (id.clone(), pin)));
        self.names.insert(id.clone(), name);
        Ok(())
    }
}

impl<'a> Preparation<'a> {
    async fn add_prebuilt(
        &mut self,
        function: &'a Manifest,
        from: String,
        console: &mut Console<'_>,
    ) -> Result<(), Failure> {
        let id = function.id();
        let mut live = None;
        if !self.args.pull {
            live = PinnedImage::read_live(&self.api, self.options, id, &from).await?;
        }
        let replaced = live.as_ref().map(|live| live.name.clone());
        let same = self.finished.iter().find(|other| {
            (replaced.is_none() || other.replaced == replaced)
                && has_same_image(other.function, function)
        });
        let image = match same {
            Some(other) => {
                writeln!(
                    console.err,
                    "{id} uses the image of {}",
                    other.function.id()
                )?;
                Some(other.image.clone())
            }
            None => Box::pin(self.keep_or_make(function, from, live, console)).await?,
        };
        if let Some(image) = image {
            let pin = Some(image.pin.clone());
            self.prepared
                .add(function, image.name.clone(), &image.pin.ports, pin)?;
            self.finished.push(Finished {
                function,
                replaced,
                image,
            });
        }
        Ok(())
    }

    /// Returns `None` if the image is left to the engine, or to a deploy that is no dry run.
    async fn keep_or_make(
        &mut self,
        function: &'a Manifest,
        from: String,
        live: Option<PinnedImage>,
        console: &mut Console<'_>,
    ) -> Result<Option<PinnedImage>, Failure> {
        let id = function.id();
        let no_cache = self.args.source.no_cache;
        let additions = Additions {
            steps: Steps::stage(function)?,
            files: Layer::of_files("scratch", function)?,
        };
        let pin = Pin {
            from,
            files: additions.files.tag(),
            steps: additions.steps.hashes(),
            ..live
                .as_ref()
                .map(|live| live.pin.clone())
                .unwrap_or_default()
        };
        let from = &pin.from;
        if let Some(image) = &live {
            writeln!(
                console.err,
                "{id} keeps its version of {from}; --pull updates it"
            )?;
            if image.pin == pin && !(no_cache && function.has_steps()) {
                return Ok(live);
            }
        }
        let uses_engine = if function.has_steps() {
            let has_work = live
                .as_ref()
                .is_none_or(|live| self.reusable_steps(&live.pin, &pin) < pin.steps.len());
            !self.args.dry_run
                && (self.args.how.push.is_some()
                    || (has_work && self.needs_engine_for_steps(function, console).await?))
        } else {
            self.uses_engine(&pin, live.is_some()).await
        };
        if uses_engine {
            self.for_engine.push((function, Some(pin)));
            return Ok(None);
        }
        if self.args.dry_run {
            if live.is_none() {
                announce_pull("would pull", function, from, console)?;
            }
            if function.has_steps() {
                writeln!(console.err, "a deploy would build the image of {id}")?;
            }
            let name = format!("{}:{PENDING}", function.image_name()?);
            self.prepared.names.insert(id.clone(), name);
            return Ok(None);
        }
        let made = Box::pin(self.make(function, live.as_ref(), &pin, &additions, console)).await?;
        if made.is_none() {
            self.for_engine.push((function, Some(pin)));
        }
        Ok(made)
    }

    /// The number of leading steps whose layers can be taken from an existing image.
    fn reusable_steps(&self, existing: &Pin, wanted: &Pin) -> usize {
        // An engine makes other layers for a step than the cluster does.
        if self.args.source.no_cache || existing.base.is_some() {
            return 0;
        }
        let pairs = existing.steps.iter().zip(&wanted.steps);
        pairs.take_while(|(old, new)| old == new).count()
    }

    /// Whether the cluster cannot run steps.
    ///
    /// # Errors
    /// When no engine can run them either.
    async fn needs_engine_for_steps(
        &self,
        function: &Manifest,
        console: &mut Console<'_>,
    ) -> Result<bool, Failure> {
        let Some(why) = steps::why_unsupported(&self.api, &self.options.space).await? else {
            return Ok(false);
        };
        let problem = format!(
            "the cluster cannot run the steps of {}: {why}",
            function.id()
        );
        if let Err(mut failure) = Engine::find(self.args.how.engine.as_deref()).await {
            failure.message = format!("{problem}; this machine cannot either: {}", failure.message);
            return Err(failure.hint(NATIVE_RUNTIME_HINT));
        }
        writeln!(console.err, "{problem}; this machine's engine builds them")?;
        Ok(true)
    }

    /// Whether the engine makes a prebuilt image. It can change the files of a live one only if it still has the base.
    async fn uses_engine(&self, pin: &Pin, is_live: bool) -> bool {
        match &pin.base {
            _ if self.cluster_pulls => false,
            Some(base) => match self.working_engine().await {
                Some(engine) => engine.inspect(base).await.is_some(),
                None => false,
            },
            None if is_live => false,
            None => !(self.args.dry_run || self.has_steps) || self.working_engine().await.is_some(),
        }
    }

    async fn working_engine(&self) -> Option<Engine> {
        Engine::find(self.args.how.engine.as_deref()).await.ok()
    }

    /// Makes an image in the cluster, from the layers that an existing one has in common with it. Returns `None` if the
    /// cluster cannot get the base of the steps, but this machine's engine may.
    async fn make(
        &self,
        function: &Manifest,
        live: Option<&PinnedImage>,
        pin: &Pin,
        additions: &Additions<'_>,
        console: &mut Console<'_>,
    ) -> Result<Option<PinnedImage>, Failure> {
        let Additions { steps, files } = additions;
        let id = function.id();
        let from = &pin.from;
        let mut finished = self
            .finished
            .iter()
            .filter(|other| other.replaced.is_none());
        let pulled = finished.find(|other| function.has_steps() && other.image.pin.from == *from);
        let existing = live.or_else(|| pulled.map(|other| &other.image));
        let reused = existing.map_or(0, |image| self.reusable_steps(&image.pin, pin));
        let layer_count = existing.map(|image| image.pin.layers + steps.layer_count(reused));
        // The whole live image then has the right directories, and nodes of version 0.2 reject `layers`.
        let has_same_steps =
            live.is_some_and(|live| live.pin.steps == pin.steps && reused == pin.steps.len());
        let copies = steps.copies().into_iter().chain(files.copies());
        let request = PullRequest {
            image: existing.map_or(from, |image| &image.digest).clone(),
            directories: copies.map(|(dir, _)| dir.to_owned()).collect(),
            layers: layer_count.filter(|_| !has_same_steps),
        };
        if existing.is_none() {
            announce_pull("pulls", function, from, console)?;
        }
        let mut draft = match Draft::pull(&self.api, self.options, &request, console).await {
            Ok(draft) => draft,
            Err(failure) if existing.is_some() => {
                return Err(failure.hint(format!(
                    "this is the live image of {id}; to pull {from} again, pass --pull"
                )));
            }
            Err(failure) => {
                let may_use_engine = function.has_steps()
                    && !self.cluster_pulls
                    && failure.exit != Exit::Unreachable;
                if !may_use_engine || self.working_engine().await.is_none() {
                    return Err(hint_at_pull(failure, function, from));
                }
                writeln!(
                    console.err,
                    "{}; this machine's engine builds the steps of {id} instead",
                    failure.message
                )?;
                return Ok(None);
            }
        };
        let pin = Pin {
            layers: existing.map_or_else(|| draft.layer_count(), |image| image.pin.layers),
            ports: exposed_ports(draft.settings()),
            base: pin.base.clone().filter(|_| !function.has_steps()),
            ..pin.clone()
        };
        let volumes = draft.settings()["Volumes"]
            .as_object()
            .into_iter()
            .flat_map(Map::keys);
        for warning in volumes.filter_map(|path| function.warning_for_image_volume(path)) {
            writeln!(console.err, "{warning}")?;
        }
        draft.keep_layers(layer_count.unwrap_or(pin.layers));
        let space = &self.options.space;
        Box::pin(steps.run(
            &self.api,
            space,
            &mut draft,
            reused,
            &self.args.source,
            console,
        ))
        .await?;
        draft.add_files(files, console).await?;
        let (name, digest) = Box::pin(draft.store(function, console)).await?;
        writeln!(console.err, "stored {name} in space {space}")?;
        Ok(Some(PinnedImage { name, digest, pin }))
    }

    async fn build(&mut self, engine: &Engine, console: &mut Console<'_>) -> Result<(), Failure> {
        let source = &self.args.source;
        let mut functions = Vec::new();
        let mut bases = Images::new();
        for (function, pin) in &self.for_engine {
            functions.push(*function);
            if let Some(Pin {
                base: Some(base), ..
            }) = pin
                && engine.inspect(base).await.is_some()
            {
                bases.insert(function.id().clone(), base.clone());
            } else if let Some(pin) = pin.as_ref().filter(|pin| pin.layers > 0) {
                writeln!(
                    console.err,
                    "the engine lacks the live version of {}, so it uses its own",
                    pin.from
                )?;
            }
            if let (true, Origin::Ready(from)) = (self.args.pull, function.image_origin()) {
                engine.update(&from, source.build_timeout).await?;
            }
        }
        let platform = self.api.fetch(paths::capabilities().get()).await?.platform;
        let built = build::images(
            engine,
            &functions,
            &mut bases,
            source,
            platform.as_deref(),
            console,
        )
        .await?;
        let names = build::names_for_nodes(&built, &self.args.how);
        for (function, pin) in std::mem::take(&mut self.for_engine) {
            let base = &bases[function.id()];
            let mut inspected = Value::Null;
            if pin.is_some() || function.uses_image_port() {
                inspected = engine.inspect(base).await.unwrap_or_default();
            }
            let ports = exposed_ports(&inspected["Config"]);
            let pin = pin
                .zip(inspected["RootFS"]["Layers"].as_array())
                .map(|(pin, layers)| Pin {
                    layers: layers.len(),
                    ports: ports.clone(),
                    base: Some(base.clone()),
                    ..pin
                });
            self.prepared
                .add(function, names[function.id()].clone(), &ports, pin)?;
        }
        self.prepared.local = built;
        Ok(())
    }
}

impl PinnedImage {
    /// Returns `None` unless the live function was deployed from an image of this name.
    async fn read_live(
        api: &Api,
        options: &Options,
        id: &FunctionId,
        from: &str,
    ) -> Result<Option<Self>, Failure> {
        let record = live_record(api, options, id).await?;
        let read = || {
            let pin: Pin = serde_json::from_str(record["metadata"][PIN_KEY].as_str()?).ok()?;
            let text = |field: &str| record["provider"][field].as_str().map(str::to_owned);
            Some(Self {
                name: text("image")?,
                digest: text("digest")?,
                pin,
            })
        };
        Ok(read().filter(|live| live.pin.from == from))
    }
}

fn has_same_image(first: &Manifest, second: &Manifest) -> bool {
    first.shares_image_with(second)
        && first.steps() == second.steps()
        && first.files() == second.files()
}

async fn find_engine(args: &UpArgs, function: &Manifest) -> Result<Engine, Failure> {
    let id = function.id();
    let hint = match function.image_origin() {
        Origin::Built(_) => format!(
            "function {id} needs an engine, because it is built from a Dockerfile; with `image.from` and `image.steps` in hearth.toml, the cluster builds it"
        ),
        Origin::Ready(_) if function.has_steps() => {
            format!("without --push, the cluster builds function {id}")
        }
        Origin::Ready(from) => format!(
            "to let the cluster pull {from} for function {id} from {}, pass --cluster-pull",
            registry_of(&from)
        ),
    };
    let found = Engine::find(args.how.engine.as_deref()).await;
    found.map_err(|failure| failure.hint(hint))
}

fn announce_pull(
    verb: &str,
    function: &Manifest,
    from: &str,
    console: &mut Console<'_>,
) -> io::Result<()> {
    let id = function.id();
    let registry = registry_of(from);
    writeln!(
        console.err,
        "the cluster {verb} {from} for {id} from {registry}, unless it has an image of that name"
    )
}

fn hint_at_pull(failure: Failure, function: &Manifest, from: &str) -> Failure {
    if failure.exit == Exit::Unreachable {
        return failure;
    }
    let id = function.id();
    let registry = registry_of(from);
    failure
        .hint(format!("image.from of {id} is {from}; if the registry needs a login or limits anonymous pulls, an admin can set docker.registries.\"{registry}\""))
        .hint("if only this machine can get the image, deploy with docker or podman, or ask an admin to run `hearth image import`")
}

fn registry_of(image: &str) -> &str {
    let host = image.split_once('/').map(|(first, _)| first);
    host.filter(|host| host.contains(['.', ':']) || *host == "localhost")
        .unwrap_or("docker.io")
}

/// The TCP ports in the settings of an image, in ascending order.
fn exposed_ports(settings: &Value) -> Vec<u16> {
    let names = settings["ExposedPorts"]
        .as_object()
        .into_iter()
        .flat_map(Map::keys);
    let mut ports: Vec<u16> = names
        .filter_map(|name| name.trim_end_matches("/tcp").parse().ok())
        .collect();
    ports.sort_unstable();
    ports
}
