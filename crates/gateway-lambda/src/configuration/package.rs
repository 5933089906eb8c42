//! The members of a configuration that only functions with a zip package have: `Runtime`, `Handler` and `Layers`.

use gateway_core::Error;
use protocol::Function;
use protocol::function::{ContainerProvider, Provider};
use protocol::package::{Archive, LAYERS_MAX, LayerUse, Package};
use serde_json::{Value, json};

use crate::context::Context;
use crate::sent::{RequestBody, mismatch, refuse};
use crate::{code, layer_name};

const HANDLER_LEN_MAX: usize = 128;

/// The changes to a package that a client requests.
#[derive(Debug, Default)]
pub(super) struct PackageChanges {
    /// The runtime and its base image.
    pub(super) runtime: Option<(String, String)>,
    handler: Option<String>,
    layers: Option<Vec<NamedLayer>>,
}

#[derive(Debug)]
struct NamedLayer {
    arn: String,
    name: String,
    version: u32,
    /// `None` if the space has no such version.
    content: Option<Archive>,
}

impl PackageChanges {
    pub(super) async fn take(context: &Context, sent: &mut RequestBody) -> Result<Self, Error> {
        let mut changes = Self {
            handler: sent.text("Handler")?.filter(|text| !text.is_empty()),
            ..Self::default()
        };
        if let Some(handler) = &changes.handler
            && (handler.len() > HANDLER_LEN_MAX
                || handler.contains(|c: char| c.is_whitespace() || c.is_control()))
        {
            return Err(mismatch(
                "Handler",
                &json!(handler),
                "at most 128 characters without spaces",
            ));
        }
        if let Some(runtime) = sent.text("Runtime")?.filter(|text| !text.is_empty()) {
            let image = blob_store::base_image(context.shared.packages()?.settings(), &runtime)?;
            changes.runtime = Some((runtime, image));
        }
        if let Some(arns) = sent.list("Layers")? {
            changes.layers = Some(find_layers(context, arns).await?);
        }
        Ok(changes)
    }

    /// The `provider` of a new function with this code.
    pub(super) fn new_provider(&self, code: Archive) -> Result<Value, Error> {
        let (Some((runtime, image)), Some(_)) = (&self.runtime, &self.handler) else {
            return Err(refuse(
                "Runtime and Handler are mandatory parameters for functions created with deployment packages.",
            ));
        };
        Ok(
            json!({"image": image, "contract": "lambda", "package": {"runtime": runtime, "code": code}}),
        )
    }

    pub(super) fn apply(&self, function: &mut Function) -> Result<(), Error> {
        let Provider::Container(ContainerProvider {
            package: Some(package),
            image,
            command,
            ..
        }) = &mut function.provider
        else {
            if self.runtime.is_none()
                && self.handler.is_none()
                && self.layers.iter().all(Vec::is_empty)
            {
                return Ok(());
            }
            return Err(refuse(format!(
                "Handler, Runtime and Layers cannot be set, because function {} is not of PackageType Zip",
                function.function_id
            )));
        };
        if let Some(runtime) = &self.runtime {
            (package.runtime, *image) = runtime.clone();
        }
        if let Some(handler) = &self.handler {
            *command = vec![handler.clone().into()];
        }
        if let Some(layers) = &self.layers {
            package.layers = layers
                .iter()
                .map(|layer| layer.resolve(package))
                .collect::<Result<_, _>>()?;
        }
        Ok(())
    }
}

impl NamedLayer {
    /// Finds the layer's content. A function can keep using a version that was deleted.
    fn resolve(&self, package: &Package) -> Result<LayerUse, Error> {
        let name = self.name.clone();
        let version = self.version;
        let current = package
            .layers
            .iter()
            .find(|layer| layer.name == name && layer.version == version);
        match self.content.or_else(|| Some(current?.content)) {
            Some(content) => Ok(LayerUse {
                name,
                version,
                content,
            }),
            None => Err(refuse(format!(
                "Layer version {} does not exist.",
                self.arn
            ))),
        }
    }
}

async fn find_layers(context: &Context, arns: Vec<String>) -> Result<Vec<NamedLayer>, Error> {
    if arns.len() > LAYERS_MAX {
        return Err(refuse(format!(
            "Cannot reference more than {LAYERS_MAX} layers."
        )));
    }
    let mut found: Vec<NamedLayer> = Vec::new();
    for arn in arns {
        let (name, version) = layer_name::parse_version_arn("layers", &arn)?;
        if let Some(other) = found.iter().find(|other| other.name == name) {
            return Err(refuse(format!(
                "Two different versions of the same layer are not allowed to be referenced in the same function. {} and {arn} are versions of the same layer.",
                other.arn
            )));
        }
        let stored = context
            .catalog()
            .layers()
            .get(context.space.as_str(), name, version)
            .await?;
        let name = name.to_owned();
        let content = stored.map(|stored| stored.record.content);
        found.push(NamedLayer {
            arn,
            name,
            version,
            content,
        });
    }
    Ok(found)
}

/// The members of a `FunctionConfiguration` that describe a package.
pub(super) fn fields(
    context: &Context,
    container: &ContainerProvider,
    package: &Package,
) -> Vec<(&'static str, Value)> {
    let mut fields = vec![
        ("PackageType", json!("Zip")),
        ("Runtime", json!(package.runtime)),
        ("Handler", json!(container.command.first())),
        ("CodeSha256", json!(code::sha256(&package.code))),
        ("CodeSize", json!(package.code.size)),
    ];
    if !package.layers.is_empty() {
        let describe = |layer: &LayerUse| {
            let arn = format!("{}:{}", context.layer_arn(&layer.name), layer.version);
            json!({"Arn": arn, "CodeSize": layer.content.size})
        };
        fields.push(("Layers", package.layers.iter().map(describe).collect()));
    }
    fields
}
