//! Copies event source mappings. They are disabled by default, so that AWS and Hearth do not consume the same queue.

use reqwest::Method;
use serde_json::{Value, json};

use super::endpoint::{Endpoint, encode, failed};
use super::function::VersionNumbers;
use super::plan::Action;
use super::{Migration, items, pick, qualifier, text};
use crate::api::paths::lambda;
use crate::failure::Failure;

impl Migration<'_> {
    /// The account's mappings of a function, its versions and its aliases.
    pub(super) fn mappings_of(&self, name: &str) -> Vec<Value> {
        let all = self.mappings.iter();
        all.filter(|mapping| function_of(mapping) == Some(name))
            .cloned()
            .collect()
    }

    pub(super) async fn copy_mappings(
        &mut self,
        name: &str,
        mappings: &[Value],
        numbers: &VersionNumbers,
    ) {
        let resource = format!("event-source {name}");
        for mapping in mappings {
            let arn = mapping["EventSourceArn"]
                .as_str()
                .unwrap_or("a self-managed source");
            if arn.split(':').nth(2) == Some("sqs") {
                let copied = self.copy_mapping(name, mapping, numbers).await;
                if let Some((action, state)) = self.plan.check(&resource, copied) {
                    self.plan.add(action, &resource, format!("{arn}, {state}"));
                }
            } else {
                self.plan.add(
                    Action::Skip,
                    &resource,
                    format!("{arn}: only SQS queues are polled"),
                );
            }
        }
    }

    /// Returns the action, and the state of the mapping after it.
    async fn copy_mapping(
        &self,
        name: &str,
        listed: &Value,
        numbers: &VersionNumbers,
    ) -> Result<(Action, &'static str), Failure> {
        // Lists leave out encrypted filters.
        let source = self
            .source
            .require(&lambda::item(lambda::MAPPINGS, text(&listed["UUID"])))
            .await?;
        if let Some(why) = source["FilterCriteriaError"]["Message"].as_str() {
            return Err(failed(format!("its filters cannot be read: {why}")));
        }
        let queue = text(&source["EventSourceArn"]);
        let here = qualifier(&source["FunctionArn"])
            .map(|qualifier| numbers.translate(qualifier))
            .transpose()?;
        let of_queue = self
            .target
            .list(
                &format!("{}?EventSourceArn={}", lambda::MAPPINGS, encode(queue)),
                "EventSourceMappings",
            )
            .await?;
        let present = of_queue.iter().find(|mapping| {
            function_of(mapping) == Some(name) && qualifier(&mapping["FunctionArn"]) == here
        });
        let is_enabled = self.args.enable_event_sources && source["State"] == "Enabled"
            || present.is_some_and(|present| present["State"] != "Disabled");
        let mut wanted = settings(&source);
        wanted["Enabled"] = json!(is_enabled);
        let action = Action::to_reach(&wanted, present.map(settings).as_ref());
        match present {
            Some(_) if action == Action::Keep => {}
            Some(present) => {
                self.target
                    .write(
                        Method::PUT,
                        &lambda::item(lambda::MAPPINGS, text(&present["UUID"])),
                        &wanted,
                    )
                    .await?;
            }
            None => {
                wanted["EventSourceArn"] = json!(queue);
                wanted["FunctionName"] =
                    json!(here.map_or_else(|| name.to_owned(), |here| format!("{name}:{here}")));
                self.target
                    .write(Method::POST, lambda::MAPPINGS, &wanted)
                    .await?;
            }
        }
        Ok((action, if is_enabled { "enabled" } else { "disabled" }))
    }
}

/// The members of `UpdateEventSourceMapping`. Empty ones remove a setting.
fn settings(mapping: &Value) -> Value {
    let mut settings = pick(mapping, &["BatchSize", "MaximumBatchingWindowInSeconds"]);
    settings["Enabled"] = json!(mapping["State"] != "Disabled");
    settings["FunctionResponseTypes"] = json!(items(&mapping["FunctionResponseTypes"]));
    settings["FilterCriteria"] = pick(&mapping["FilterCriteria"], &["Filters"]);
    settings["ScalingConfig"] = pick(&mapping["ScalingConfig"], &["MaximumConcurrency"]);
    settings
}

fn function_of(mapping: &Value) -> Option<&str> {
    text(&mapping["FunctionArn"]).split(':').nth(6)
}
