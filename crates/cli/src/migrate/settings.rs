//! Copies the settings that have separate API operations: tags, concurrency, recursion and URLs.

use reqwest::Method;
use serde_json::{Value, json};

use super::endpoint::Endpoint;
use super::function::VersionNumbers;
use super::plan::Action;
use super::policy::Policy;
use super::{Migration, is_empty, pick, qualifier, text};
use crate::api::paths::lambda;
use crate::failure::Failure;

impl Migration<'_> {
    /// `source` is the response of `GetFunction`.
    pub(super) async fn copy_settings(&mut self, name: &str, source: &Value) {
        let outcomes = [
            ("tags", self.copy_tags(name, &source["Tags"]).await),
            (
                "concurrency",
                self.copy_reserved(name, &source["Concurrency"]).await,
            ),
            (
                "dead-letters",
                self.copy_dead_letters(name, &source["Configuration"]).await,
            ),
            ("loops", self.copy_loops(name).await),
            ("url", self.copy_url(name).await),
        ];
        for (kind, outcome) in outcomes {
            self.plan.check(&format!("{kind} {name}"), outcome);
        }
    }

    pub(super) async fn copy_url(&mut self, qualified: &str) -> Result<(), Failure> {
        let path = lambda::URL.of(qualified);
        let Some(source) = self.source.get(&path).await? else {
            return Ok(());
        };
        let comparable = |config: &Value| {
            let cors = [
                "AllowCredentials",
                "AllowHeaders",
                "AllowMethods",
                "AllowOrigins",
                "ExposeHeaders",
                "MaxAge",
            ];
            let mut members = pick(config, &["AuthType", "InvokeMode"]);
            members["Cors"] = pick(&config["Cors"], &cors);
            members
        };
        let wanted = comparable(&source);
        let present = self.target.get(&path).await?;
        let resource = format!("url {qualified}");
        // Hearth enforces no resource policies, so the copy would be open to everybody.
        if wanted["AuthType"] == "NONE"
            && !Policy::read(&self.source, qualified)
                .await?
                .has_public_url()
        {
            let advice = match &present {
                Some(config) => {
                    format!("the URL here keeps AuthType {}", text(&config["AuthType"]))
                }
                None => "create the URL here yourself if you need it".to_owned(),
            };
            let detail =
                format!("AuthType NONE, but its policy does not let everybody call it; {advice}");
            self.plan.add(Action::Skip, &resource, detail);
            return Ok(());
        }
        let action = Action::to_reach(&wanted, present.as_ref().map(comparable).as_ref());
        let config = match action {
            Action::Create => self.target.write(Method::POST, &path, &wanted).await?,
            Action::Update => self.target.write(Method::PUT, &path, &wanted).await?,
            _ => present.unwrap_or_default(),
        };
        let detail = format!(
            "AuthType {} {}",
            text(&wanted["AuthType"]),
            text(&config["FunctionUrl"])
        );
        self.plan.add(action, &resource, detail.trim_end());
        Ok(())
    }

    pub(super) async fn copy_provisioned(
        &mut self,
        name: &str,
        config: &Value,
        numbers: &VersionNumbers,
    ) -> Result<(), Failure> {
        let member = "RequestedProvisionedConcurrentExecutions";
        let qualifier = qualifier(&config["FunctionArn"]).unwrap_or_default();
        let here = format!("{name}:{}", numbers.translate(qualifier)?);
        let path = lambda::PROVISIONED.of(&here);
        let action = Action::to_reach(
            &pick(config, &[member]),
            self.target.get(&path).await?.as_ref(),
        );
        if action != Action::Keep {
            self.target
                .write(
                    Method::PUT,
                    &path,
                    &json!({"ProvisionedConcurrentExecutions": config[member]}),
                )
                .await?;
        }
        self.plan.add(
            action,
            &format!("provisioned {name}:{qualifier}"),
            config[member].to_string(),
        );
        Ok(())
    }

    /// Copies the setting that allows recursive loops. Other functions keep the default, which matches AWS.
    async fn copy_loops(&mut self, name: &str) -> Result<(), Failure> {
        let path = lambda::RECURSION.of(name);
        let wanted = json!({"RecursiveLoop": "Allow"});
        let setting = |config: Value| pick(&config, &["RecursiveLoop"]);
        // Emulators and older policies lack the operation.
        let source = self.source.get(&path).await.ok().flatten();
        if source.map(setting).as_ref() != Some(&wanted) {
            return Ok(());
        }
        let present = self.target.get(&path).await?.map(setting);
        let action = Action::to_reach(&wanted, present.as_ref());
        if action != Action::Keep {
            self.target.write(Method::PUT, &path, &wanted).await?;
        }
        self.plan.add(action, &format!("loops {name}"), "Allow");
        Ok(())
    }

    async fn copy_tags(&mut self, name: &str, tags: &Value) -> Result<(), Failure> {
        let mut tags = tags.as_object().cloned().unwrap_or_default();
        // Reserved `aws:` tags, such as CloudFormation's, cannot be set.
        tags.retain(|key, _| !key.starts_with("aws:"));
        if tags.is_empty() {
            return Ok(());
        }
        let path = lambda::item(lambda::TAGS, name);
        let wanted = Value::Object(tags);
        let present = self.target.get(&path).await?.unwrap_or_default();
        let action = Action::to_reach(
            &wanted,
            present.get("Tags").filter(|tags| **tags != json!({})),
        );
        if action != Action::Keep {
            self.target
                .write(Method::POST, &path, &json!({"Tags": wanted}))
                .await?;
        }
        self.plan.add(action, &format!("tags {name}"), "");
        Ok(())
    }

    async fn copy_reserved(&mut self, name: &str, wanted: &Value) -> Result<(), Failure> {
        let Some(reserved) = wanted["ReservedConcurrentExecutions"].as_u64() else {
            return Ok(());
        };
        let present = self.target.get(&lambda::GET_CONCURRENCY.of(name)).await?;
        let action = Action::to_reach(
            wanted,
            present.as_ref().filter(|present| !is_empty(present)),
        );
        if action != Action::Keep {
            self.target
                .write(Method::PUT, &lambda::PUT_CONCURRENCY.of(name), wanted)
                .await?;
        }
        self.plan
            .add(action, &format!("concurrency {name}"), reserved.to_string());
        Ok(())
    }
}
