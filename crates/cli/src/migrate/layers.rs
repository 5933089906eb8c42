//! Copies layer versions. They are matched by archive hash, because their numbers may differ in Hearth.

use reqwest::Method;
use serde_json::Value;

use super::endpoint::{Endpoint, encode, failed};
use super::location::Location;
use super::plan::Action;
use super::{Migration, pick, text};
use crate::api::paths::lambda;
use crate::failure::Failure;

impl Migration<'_> {
    /// Copies the newest version of each layer of the account, also if no function uses it.
    pub(super) async fn copy_newest_layers(&mut self) -> Result<(), Failure> {
        for layer in self.source.list(lambda::LAYERS, "Layers").await? {
            let arn = text(&layer["LatestMatchingVersion"]["LayerVersionArn"]);
            let copied = self.copy_layer(arn).await;
            self.plan
                .check(&format!("layer {}", text(&layer["LayerName"])), copied);
        }
        Ok(())
    }

    /// Copies a layer version from any AWS account, and returns its ARN in Hearth.
    pub(super) async fn copy_layer(&mut self, arn: &str) -> Result<String, Failure> {
        if let Some(copied) = self.layers.get(arn) {
            return Ok(copied.clone());
        }
        let (layer, number) = arn.rsplit_once(':').unwrap_or_default();
        let name = layer.rsplit(':').next().unwrap_or_default();
        let versions = lambda::layer_versions(&encode(layer));
        let source = self.source.get(&lambda::item(&versions, number)).await?;
        let source = source.ok_or_else(|| {
            failed(format!(
                "layer {arn} was deleted, so it cannot be downloaded"
            ))
        })?;
        let location = Location::of(&source["Content"])?;
        let path = lambda::layer_versions(name);
        let (action, version) = match self
            .find_layer(&path, &source["Content"]["CodeSha256"])
            .await?
        {
            Some(version) => (Action::Keep, version),
            None if !self.args.apply => (Action::Create, Value::Null),
            None => {
                let mut body = pick(
                    &source,
                    &[
                        "Description",
                        "LicenseInfo",
                        "CompatibleRuntimes",
                        "CompatibleArchitectures",
                    ],
                );
                body["Content"] = self.source.archive(location).await?;
                (
                    Action::Create,
                    self.target.write(Method::POST, &path, &body).await?,
                )
            }
        };
        let detail = version["Version"]
            .as_u64()
            .map(|number| format!("version {number} here"));
        self.plan.add(
            action,
            &format!("layer {name}:{number}"),
            detail.unwrap_or_default(),
        );
        let copied = text(&version["LayerVersionArn"]).to_owned();
        self.layers.insert(arn.to_owned(), copied.clone());
        Ok(copied)
    }

    async fn find_layer(&self, path: &str, hash: &Value) -> Result<Option<Value>, Failure> {
        for listed in self.target.list(path, "LayerVersions").await? {
            let version = self
                .target
                .require(&lambda::item(path, &listed["Version"]))
                .await?;
            if version["Content"]["CodeSha256"] == *hash {
                return Ok(Some(version));
            }
        }
        Ok(None)
    }
}
