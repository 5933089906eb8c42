//! Copies one function and its related resources, and reports what cannot be copied.

use std::collections::{BTreeMap, BTreeSet};

use reqwest::Method;
use serde_json::{Value, json};

use super::code::Definition;
use super::endpoint::{Endpoint, encode, failed};
use super::plan::Action;
use super::policy::Policy;
use super::{Migration, is_empty, qualifier, text};
use crate::api::paths::lambda;
use crate::console::Console;
use crate::failure::Failure;

/// Settings that are not copied, as pairs of JSON pointer and consequence.
const UNSUPPORTED: [(&str, &str); 5] = [
    (
        "/VpcConfig/SubnetIds",
        "it runs in the network of the nodes",
    ),
    ("/FileSystemConfigs", "no file system is mounted"),
    (
        "/KMSKeyArn",
        "its variables are stored in plain text; move confidential ones to `hearth secret`",
    ),
    ("/SigningJobArn", "signatures of code are not checked"),
    (
        "/DurableConfig/KMSKeyArn",
        "the histories of its executions are not encrypted with a KMS key",
    ),
];

/// Maps version numbers on AWS to their numbers in Hearth.
#[derive(Default)]
pub(super) struct VersionNumbers(BTreeMap<String, String>);

impl VersionNumbers {
    /// Translates an AWS qualifier for Hearth. Aliases keep their names.
    pub(super) fn translate<'a>(&'a self, qualifier: &'a str) -> Result<&'a str, Failure> {
        match self.0.get(qualifier) {
            Some(number) => Ok(number),
            None if qualifier.parse::<u64>().is_err() => Ok(qualifier),
            None => Err(failed(format!("version {qualifier} was not copied"))),
        }
    }
}

impl Migration<'_> {
    pub(super) async fn copy_function(
        &mut self,
        name: &str,
        console: &mut Console<'_>,
    ) -> Result<(), Failure> {
        let source = self
            .source
            .require(&lambda::function(&encode(name)))
            .await?;
        let config = &source["Configuration"];
        if config["FunctionName"] != name {
            return Err(failed(format!(
                "expected only the name of the function, {}",
                config["FunctionName"]
            )));
        }
        if !is_empty(&config["TenancyConfig"]) {
            return Err(failed(
                "it isolates its tenants (TenancyConfig), but here they would share instances"
                    .to_owned(),
            ));
        }
        let path = lambda::function(name);
        let aliases = self
            .source
            .list(&lambda::ALIASES.of(name), "Aliases")
            .await?;
        let provisioned = format!("{}?List=ALL", lambda::PROVISIONED.of(name));
        let provisioned = self
            .source
            .list(&provisioned, "ProvisionedConcurrencyConfigs")
            .await?;
        let mappings = self.mappings_of(name);
        let before = self.target.get(&path).await?.as_ref().map(Definition::of);
        let wanted = self.define(&source).await?;

        let named = provisioned
            .iter()
            .chain(&mappings)
            .filter_map(|user| qualifier(&user["FunctionArn"]));
        let used = aliases.iter().flat_map(versions_of).chain(named);
        let used = used.filter_map(|number| number.parse().ok()).collect();
        let versions = self.define_versions(name, &used).await?;
        if let Some(before) = &before {
            self.confirm_update(name, (before, &wanted), &versions, console)
                .await?;
        }
        let numbers = self.copy_versions(name, versions).await;
        self.copy_latest(name, &wanted, before).await?;
        self.copy_settings(name, &source).await;
        for alias in &aliases {
            let resource = format!("alias {name}:{}", text(&alias["Name"]));
            let copied = self.copy_alias(&resource, name, alias, &numbers).await;
            self.plan.check(&resource, copied);
        }
        for config in &provisioned {
            let copied = self.copy_provisioned(name, config, &numbers).await;
            self.plan.check(&format!("provisioned {name}"), copied);
        }
        self.copy_mappings(name, &mappings, &numbers).await;
        self.copied.insert(name.to_owned(), numbers);
        self.list_unsupported(name, config);
        self.list_triggers(name).await
    }

    /// Reads the versions that are in use, the oldest first.
    async fn define_versions(
        &mut self,
        name: &str,
        used: &BTreeSet<u64>,
    ) -> Result<Vec<(String, Definition)>, Failure> {
        let all = self
            .source
            .list(&lambda::VERSIONS.of(name), "Versions")
            .await?;
        let published = all
            .iter()
            .filter_map(|version| text(&version["Version"]).parse::<u64>().ok());
        let unused = published.filter(|number| !used.contains(number)).count();
        if unused > 0 {
            self.plan.add(
                Action::Skip,
                &format!("versions {name}"),
                format!("{unused} that no alias or event source uses"),
            );
        }
        let mut versions = Vec::new();
        for number in used {
            let number = number.to_string();
            let defined = match self.source.require(&lambda::version(name, &number)).await {
                Ok(source) => self.define(&source).await,
                Err(failure) => Err(failure),
            };
            if let Some(wanted) = self
                .plan
                .check(&format!("version {name}:{number}"), defined)
            {
                versions.push((number, wanted));
            }
        }
        Ok(versions)
    }

    async fn copy_versions(
        &mut self,
        name: &str,
        versions: Vec<(String, Definition)>,
    ) -> VersionNumbers {
        let mut numbers = VersionNumbers::default();
        for (number, wanted) in versions {
            let copied = self.copy_version(name, &number, &wanted).await;
            if let Some(here) = self.plan.check(&format!("version {name}:{number}"), copied) {
                numbers.0.insert(number, here);
            }
        }
        numbers
    }

    async fn copy_alias(
        &mut self,
        resource: &str,
        function: &str,
        alias: &Value,
        numbers: &VersionNumbers,
    ) -> Result<(), Failure> {
        let name = text(&alias["Name"]);
        let version = numbers.translate(text(&alias["FunctionVersion"]))?;
        let mut translated = BTreeMap::new();
        for (number, weight) in weights(alias) {
            translated.insert(numbers.translate(number)?, weight);
        }
        // Identical versions were merged, so a weight may now point at the primary version.
        translated.remove(version);
        let mut wanted = json!({
            "FunctionVersion": version,
            "Description": text(&alias["Description"]),
            "RoutingConfig": {"AdditionalVersionWeights": translated},
        });
        let all = lambda::ALIASES.of(function);
        let path = lambda::item(&all, name);
        let action = Action::to_reach(&wanted, self.target.get(&path).await?.as_ref());
        if action == Action::Create {
            wanted["Name"] = json!(name);
            self.target.write(Method::POST, &all, &wanted).await?;
        } else if action == Action::Update {
            self.target.write(Method::PUT, &path, &wanted).await?;
        }
        self.plan.add(action, resource, "");
        let qualified = format!("{function}:{name}");
        let copied = self.copy_url(&qualified).await;
        self.plan.check(&format!("url {qualified}"), copied);
        self.list_triggers(&qualified).await
    }

    fn list_unsupported(&mut self, name: &str, config: &Value) {
        let resource = format!("setting {name}");
        let role = text(&config["Role"]).rsplit('/').next().unwrap_or_default();
        self.plan.add(
            Action::Skip,
            &resource,
            format!("Role: it gets no credentials of {role}; add keys if it calls AWS"),
        );
        for (pointer, consequence) in UNSUPPORTED {
            if config
                .pointer(pointer)
                .is_some_and(|value| !is_empty(value))
            {
                let member = pointer.split('/').nth(1).unwrap_or_default();
                self.plan
                    .add(Action::Skip, &resource, format!("{member}: {consequence}"));
            }
        }
        if config["SnapStart"]["ApplyOn"] == "PublishedVersions" {
            self.plan.add(
                Action::Skip,
                &resource,
                "SnapStart: instances start without a snapshot",
            );
        }
    }

    async fn list_triggers(&mut self, qualified: &str) -> Result<(), Failure> {
        for caller in Policy::read(&self.source, qualified).await?.callers() {
            self.plan.add(
                Action::Skip,
                &format!("trigger {qualified}"),
                format!("{caller} keeps calling the function in AWS"),
            );
        }
        Ok(())
    }
}

fn weights(alias: &Value) -> impl Iterator<Item = (&String, &Value)> {
    alias["RoutingConfig"]["AdditionalVersionWeights"]
        .as_object()
        .into_iter()
        .flatten()
}

fn versions_of(alias: &Value) -> impl Iterator<Item = &str> {
    weights(alias)
        .map(|(number, _)| number.as_str())
        .chain([text(&alias["FunctionVersion"])])
}
