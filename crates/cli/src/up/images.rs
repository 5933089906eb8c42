//! Decides where each function's image comes from: the live release, the cluster, or this machine's engine. See
//! docs/adr/0097.

use std::collections::BTreeMap;

use manifest::{Manifest, Origin};
use protocol::FunctionId;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::pulled::Base;
use super::{UpArgs, live_record};
use crate::api::{Api, paths};
use crate::build::layer::Layer;
use crate::build::{self, Images};
use crate::console::Console;
use crate::engine::Engine;
use crate::failure::Failure;
use crate::options::Options;

/// The key in a function's metadata that holds its [`Pin`].
const PIN_KEY: &str = "imageSource";
/// The tag of an image that a dry run does not make.
const PENDING: &str = "pending";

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
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Pin {
    /// The manifest's `image.from`.
    from: String,
    /// The hash of the manifest's `files`.
    files: String,
    /// The number of layers below those of the files.
    layers: usize,
    /// The TCP ports that the image exposes.
    ports: Vec<u16>,
    /// The name of the image without the files, if an engine made it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    base: Option<String>,
}

/// The image of a live function.
struct LiveImage {
    name: String,
    digest: String,
    pin: Pin,
}

struct Preparation<'a> {
    options: &'a Options,
    args: &'a UpArgs,
    /// Whether the cluster, rather than an engine, gets new prebuilt images.
    cluster_pulls: bool,
    prepared: Prepared,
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
        cluster_pulls: args.cluster_pull || !Engine::is_installed(args.how.engine.as_deref()),
        prepared: Prepared::default(),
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
        let files = Layer::stage("scratch", &function.files())
            .map_err(|error| function.files_error(&error))?;
        let mut live = None;
        if !self.args.pull {
            live = LiveImage::read(self.options, id, &from).await?;
        }
        let mut pin = match &live {
            Some(live) => live.pin.clone(),
            None => Pin {
                from,
                files: String::new(),
                layers: 0,
                ports: Vec::new(),
                base: None,
            },
        };
        pin.files = files.tag();
        if let Some(live) = &live {
            writeln!(
                console.err,
                "{id} keeps its version of {}; --pull updates it",
                pin.from
            )?;
            if live.pin.files == pin.files {
                return self
                    .prepared
                    .add(function, live.name.clone(), &live.pin.ports, Some(pin));
            }
        }
        if self.uses_engine(&pin, live.is_some()).await {
            self.for_engine.push((function, Some(pin)));
            return Ok(());
        }
        if live.is_none() {
            let verb = if self.args.dry_run {
                "would pull"
            } else {
                "pulls"
            };
            let registry = registry_of(&pin.from);
            writeln!(
                console.err,
                "the cluster {verb} {} for {id} from {registry}, unless it has an image of that name",
                pin.from
            )?;
        }
        if self.args.dry_run {
            self.prepared
                .names
                .insert(id.clone(), format!("{}:{PENDING}", function.image_name()?));
            return Ok(());
        }
        Box::pin(self.add_pulled(function, live.as_ref(), pin, &files, console)).await
    }

    /// Whether the engine makes a prebuilt image. It can change the files of a live one only if it still has the base.
    async fn uses_engine(&self, pin: &Pin, is_live: bool) -> bool {
        let find = async || Engine::find(self.args.how.engine.as_deref()).await.ok();
        match &pin.base {
            _ if self.cluster_pulls => false,
            Some(base) => match find().await {
                Some(engine) => engine.inspect(base).await.is_some(),
                None => false,
            },
            None if is_live => false,
            None => !self.args.dry_run || find().await.is_some(),
        }
    }

    async fn add_pulled(
        &mut self,
        function: &Manifest,
        live: Option<&LiveImage>,
        mut pin: Pin,
        files: &Layer,
        console: &mut Console<'_>,
    ) -> Result<(), Failure> {
        let image = live.map_or(&pin.from, |live| &live.digest);
        let base = Base::pull(self.options, image, files, console).await.map_err(|failure| {
failure.hint(match live {
Some(_) => format!("this is the live image of {}; to pull {} again, pass --pull", function.id(), pin.from),
None => format!("image.from of {} is {}; if only this machine can get it, deploy with docker or podman, or ask an admin to run `hearth image import`", function.id(), pin.from), }) })?;
        if live.is_none() {
            pin.layers = base.layer_count();
            pin.ports = exposed_ports(base.settings());
        }
        files.warn_of_skipped(console)?;
        let volumes = base.settings()["Volumes"]
            .as_object()
            .into_iter()
            .flat_map(Map::keys);
        for warning in volumes.filter_map(|path| function.warning_for_image_volume(path)) {
            writeln!(console.err, "{warning}")?;
        }
        let name = base
            .store(self.options, function, pin.layers, files, console)
            .await?;
        writeln!(console.err, "stored {name} in space {}", self.options.space)?;
        self.prepared
            .add(function, name, &pin.ports.clone(), Some(pin))
    }

    async fn build(&mut self, engine: &Engine, console: &mut Console<'_>) -> Result<(), Failure> {
        let source = &self.args.source;
        let mut functions = Vec::new();
        let mut bases = Images::new();
        for (function, pin) in &self.for_engine {
            functions.push(*function);
            bases.extend(
                pin.as_ref()
                    .and_then(|pin| Some((function.id().clone(), pin.base.clone()?))),
            );
            if let (true, Origin::Ready(from)) = (self.args.pull, function.image_origin()) {
                engine.update(&from, source.build_timeout).await?;
            }
        }
        let api = Api::config(self.options)?;
        let platform = api.fetch(paths::capabilities().get()).await?.platform;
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

impl LiveImage {
    /// Returns `None` unless the live function was deployed from an image of this name.
    async fn read(options: &Options, id: &FunctionId, from: &str) -> Result<Option<Self>, Failure> {
        let record = live_record(options, id).await?;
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

async fn find_engine(args: &UpArgs, function: &Manifest) -> Result<Engine, Failure> {
    let id = function.id();
    Engine::find(args.how.engine.as_deref()).await.map_err(|mut failure| {
failure.hints.insert(0, match function.image_origin() {
Origin::Built(_) => format!("function {id} needs an engine, because it is built from a Dockerfile"),
Origin::Ready(from) => format!("to let the cluster pull {from} for function {id} from {}, pass --cluster-pull", registry_of(&from)), });
failure })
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
