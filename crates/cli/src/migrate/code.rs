//! Copies the code and configuration of a function and its versions.

use reqwest::Method;
use serde_json::{Value, json};

use super::endpoint::{Endpoint, failed};
use super::location::Location;
use super::plan::Action;
use super::{Migration, differences, is_empty, items, pick, text};
use crate::api::paths::lambda;
use crate::confirmation;
use crate::console::Console;
use crate::failure::Failure;

/// A version's code and settings, normalized for comparison between AWS and Hearth.
pub(super) struct Definition {
    /// The members of `UpdateFunctionConfiguration`.
    settings: Value,
    /// The archive hash or image reference.
    code: Value,
    is_image: bool,
}

impl Definition {
    /// Reads a response of `GetFunction`.
    pub(super) fn of(function: &Value) -> Self {
        let config = &function["Configuration"];
        let is_image = config["PackageType"] == "Image";
        let mut settings = pick(
            config,
            &[
                "Role",
                "Timeout",
                "MemorySize",
                "EphemeralStorage",
                "TracingConfig",
            ],
        );
        settings["Description"] = json!(text(&config["Description"]));
        let mut variables = config["Environment"]["Variables"]
            .as_object()
            .cloned()
            .unwrap_or_default();
        let logging = &config["LoggingConfig"];
        settings["LoggingConfig"] = json!({"LogFormat": "Text"});
        if logging["LogFormat"] == "JSON" {
            settings["LoggingConfig"] = pick(
                logging,
                &["LogFormat", "ApplicationLogLevel", "SystemLogLevel"],
            );
            variables.retain(|name, _| {
                !matches!(
                    name.as_str(),
                    "AWS_LAMBDA_LOG_FORMAT" | "AWS_LAMBDA_LOG_LEVEL"
                )
            });
        }
        settings["Environment"] = json!({"Variables": variables});
        let durable = pick(
            &config["DurableConfig"],
            &["ExecutionTimeout", "RetentionPeriodInDays"],
        );
        if !is_empty(&durable) {
            settings["DurableConfig"] = durable;
        }
        let code = if is_image {
            settings["ImageConfig"] = pick(
                &config["ImageConfigResponse"]["ImageConfig"],
                &["EntryPoint", "Command", "WorkingDirectory"],
            );
            &function["Code"]["ImageUri"]
        } else {
            settings["Runtime"] = config["Runtime"].clone();
            settings["Handler"] = config["Handler"].clone();
            settings["Layers"] = items(&config["Layers"])
                .iter()
                .map(|layer| layer["Arn"].clone())
                .collect();
            &config["CodeSha256"]
        };
        Self {
            settings,
            code: code.clone(),
            is_image,
        }
    }

    /// The names of the environment variables that only `present` has.
    fn removed_variables<'a>(&self, present: &'a Self) -> Vec<&'a str> {
        let kept = &self.settings["Environment"]["Variables"];
        let existing = present.settings["Environment"]["Variables"].as_object();
        let names = existing
            .into_iter()
            .flatten()
            .map(|(name, _)| name.as_str());
        names.filter(|name| kept.get(name).is_none()).collect()
    }

    fn differences(&self, present: &Self) -> Vec<&str> {
        let mut members = differences(&self.settings, &present.settings);
        members.extend((self.code != present.code).then_some("Code"));
        members
    }
}

impl Migration<'_> {
    /// Requires a confirmation if updating a function removes variables, or lets other code serve its calls for a
    /// moment. Without `--apply`, only warns.
    pub(super) async fn confirm_update(
        &self,
        name: &str,
        (before, wanted): (&Definition, &Definition),
        versions: &[(String, Definition)],
        console: &mut Console<'_>,
    ) -> Result<(), Failure> {
        let mut consequences = Vec::new();
        let removed = wanted.removed_variables(before);
        if !removed.is_empty() {
            consequences.push(format!(
                "removes the variables that are not set on AWS ({})",
                removed.join(", ")
            ));
        }
        // Lambda's API can only publish `$LATEST`, so each new version passes through it.
        for (number, version) in versions {
            let is_other = |latest: &Definition| !version.differences(latest).is_empty();
            if is_other(before)
                && is_other(wanted)
                && self.find_version(name, version).await?.is_none()
            {
                consequences.push(format!("briefly runs version {number} as $LATEST"));
            }
        }
        if consequences.is_empty() {
            return Ok(());
        }
        let message = format!("copying function {name} {}", consequences.join(", and "));
        if !self.args.apply {
            self.warnings
                .add(&format!("{message}; --apply will ask for a confirmation"));
            return Ok(());
        }
        // The plan shows a failure's message, but not its hint.
        confirmation::obtain(failed(message.clone()), self.args.yes, console).map_err(|_| {
            failed(format!(
                "not changed, because {message}; to go ahead anyway, add --yes"
            ))
        })
    }

    /// Updates `$LATEST` to match AWS. `before` is its definition in Hearth before any versions were copied.
    pub(super) async fn copy_latest(
        &mut self,
        name: &str,
        wanted: &Definition,
        before: Option<Definition>,
    ) -> Result<(), Failure> {
        self.deploy(name, &lambda::function(name), wanted).await?;
        let (action, detail) = match before.map(|before| wanted.differences(&before)) {
            None if wanted.is_image => (Action::Create, text(&wanted.code).to_owned()),
            None => (Action::Create, text(&wanted.settings["Runtime"]).to_owned()),
            Some(members) if members.is_empty() => (Action::Keep, String::new()),
            Some(members) => (Action::Update, members.join(", ")),
        };
        self.plan.add(action, &format!("function {name}"), detail);
        Ok(())
    }

    /// Publishes a version unless an identical one exists. Returns its number in Hearth, or a placeholder when only
    /// planning.
    pub(super) async fn copy_version(
        &mut self,
        name: &str,
        number: &str,
        wanted: &Definition,
    ) -> Result<String, Failure> {
        let path = lambda::version(name, number);
        let (action, version) = match self.find_version(name, wanted).await? {
            Some(version) => (Action::Keep, version),
            None => {
                self.deploy(name, &path, wanted).await?;
                (
                    Action::Create,
                    self.target
                        .write(Method::POST, &lambda::VERSIONS.of(name), &json!({}))
                        .await?,
                )
            }
        };
        let here = version["Version"].as_str();
        let detail = here.map(|here| format!("version {here} here"));
        self.plan.add(
            action,
            &format!("version {name}:{number}"),
            detail.unwrap_or_default(),
        );
        Ok(here.map_or_else(|| format!("copy-of-{number}"), str::to_owned))
    }

    /// Translates an AWS function's definition for Hearth, and copies its layers.
    pub(super) async fn define(&mut self, source: &Value) -> Result<Definition, Failure> {
        if let Some(why) = source["Configuration"]["Environment"]["Error"]["Message"].as_str() {
            return Err(failed(format!("its environment cannot be read: {why}")));
        }
        let mut wanted = Definition::of(source);
        if !wanted.is_image {
            // Check now, so that the plan reports code that cannot be copied.
            Location::of(&source["Code"])?;
        }
        // The tag may have moved since the function was deployed.
        if let Some(image) = source["Code"]["ResolvedImageUri"]
            .as_str()
            .filter(|_| wanted.is_image)
        {
            wanted.code = json!(image);
        }
        if let Some(Value::Array(layers)) = wanted.settings.get_mut("Layers") {
            for layer in layers {
                *layer = self.copy_layer(text(layer)).await?.into();
            }
        }
        Ok(wanted)
    }

    async fn find_version(
        &self,
        name: &str,
        wanted: &Definition,
    ) -> Result<Option<Value>, Failure> {
        let versions = self
            .target
            .list(&lambda::VERSIONS.of(name), "Versions")
            .await?;
        for version in versions
            .into_iter()
            .filter(|version| version["Version"] != "$LATEST")
        {
            let present = self
                .target
                .require(&lambda::version(name, text(&version["Version"])))
                .await?;
            if wanted.differences(&Definition::of(&present)).is_empty() {
                return Ok(Some(version));
            }
        }
        Ok(None)
    }

    /// Creates or changes the function so that it has this definition.
    async fn deploy(
        &self,
        name: &str,
        source_path: &str,
        wanted: &Definition,
    ) -> Result<(), Failure> {
        if !self.args.apply {
            return Ok(());
        }
        let path = lambda::function(name);
        let Some(present) = self.target.get(&path).await? else {
            let mut body = wanted.settings.clone();
            body["FunctionName"] = json!(name);
            body["PackageType"] = json!(if wanted.is_image { "Image" } else { "Zip" });
            let (code, architectures) = self.fetch_code(source_path, wanted).await?;
            body["Code"] = code;
            body["Architectures"] = architectures;
            return self
                .target
                .write(Method::POST, lambda::FUNCTIONS, &body)
                .await
                .map(drop);
        };
        let present = Definition::of(&present);
        if wanted.code != present.code {
            let (mut body, architectures) = self.fetch_code(source_path, wanted).await?;
            body["Architectures"] = architectures;
            self.target
                .write(Method::PUT, &lambda::CODE.of(name), &body)
                .await?;
        }
        if !differences(&wanted.settings, &present.settings).is_empty() {
            self.target
                .write(
                    Method::PUT,
                    &lambda::CONFIGURATION.of(name),
                    &wanted.settings,
                )
                .await?;
        }
        Ok(())
    }

    /// Returns `Code` and `Architectures`. The function is read again, since a location is valid for only ten minutes.
    async fn fetch_code(
        &self,
        source_path: &str,
        wanted: &Definition,
    ) -> Result<(Value, Value), Failure> {
        let source = self.source.require(source_path).await?;
        let code = if wanted.is_image {
            json!({"ImageUri": wanted.code})
        } else {
            self.source.archive(Location::of(&source["Code"])?).await?
        };
        Ok((code, source["Configuration"]["Architectures"].clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_missing_on_aws_count_as_removed() {
        let of = |variables: Value| {
            Definition::of(&json!({"Configuration": {"Environment": {"Variables": variables}}}))
        };
        let present = of(json!({"CHANGED": "1", "LOCAL": "1"}));
        let wanted = of(json!({"CHANGED": "2", "NEW": "2"}));
        assert_eq!(wanted.removed_variables(&present), ["LOCAL"]);
    }

    #[test]
    fn durable_config_is_copied_without_its_key() {
        let of = |config: Value| Definition::of(&json!({ "Configuration": config }));
        let durable = of(json!({"DurableConfig": {"ExecutionTimeout": 60, "KMSKeyArn": "arn"}}));
        assert_eq!(
            durable.settings["DurableConfig"],
            json!({"ExecutionTimeout": 60})
        );
        let plain = of(json!({}));
        assert_eq!(plain.settings.get("DurableConfig"), None);
        assert_eq!(durable.differences(&plain), ["DurableConfig"]);
    }
}
