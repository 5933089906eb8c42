//! Copies the settings of asynchronous invocations: retries, destinations and the target for dead letters.

use protocol::destination::MessageArn;
use reqwest::Method;
use serde_json::{Value, json};

use super::endpoint::{Endpoint, encode};
use super::plan::Action;
use super::{Migration, is_empty, pick, qualifier, text};
use crate::api::paths::lambda;
use crate::failure::Failure;

const LIMITS: [&str; 2] = ["MaximumRetryAttempts", "MaximumEventAgeInSeconds"];
const OUTCOMES: [&str; 2] = ["OnSuccess", "OnFailure"];

impl Migration<'_> {
    /// Copies the dead-letter target from the AWS `config`. If AWS has none, any target set in Hearth is kept.
    pub(super) async fn copy_dead_letters(
        &mut self,
        name: &str,
        config: &Value,
    ) -> Result<(), Failure> {
        let wanted = pick(config, &["DeadLetterConfig"]);
        if is_empty(&wanted) {
            return Ok(());
        }
        let path = lambda::CONFIGURATION.of(name);
        let present = self.target.get(&path).await?;
        let present = present.filter(|present| !is_empty(&present["DeadLetterConfig"]));
        let action = Action::to_reach(&wanted, present.as_ref());
        if action != Action::Keep {
            self.target.write(Method::PUT, &path, &wanted).await?;
        }
        let arn = text(&wanted["DeadLetterConfig"]["TargetArn"]);
        self.plan.add(action, &format!("dead-letters {name}"), arn);
        Ok(())
    }

    /// Copies the retries and destinations of a function that was copied, and those of its versions and aliases.
    pub(super) async fn copy_event_invoke_configs(&mut self, name: &str) -> Result<(), Failure> {
        if !self.copied.contains_key(name) {
            return Ok(());
        }
        let path = lambda::INVOKE_CONFIGS.of(name);
        let configs = self
            .source
            .list(&path, "FunctionEventInvokeConfigs")
            .await?;
        for config in &configs {
            let (there, here) = match qualifier(&config["FunctionArn"]) {
                None => (name.to_owned(), Ok(name.to_owned())),
                Some(qualifier) => {
                    let here = self.copied[name].translate(qualifier);
                    (
                        format!("{name}:{qualifier}"),
                        here.map(|here| format!("{name}:{here}")),
                    )
                }
            };
            let resource = format!("retries {there}");
            match here {
                Ok(here) => {
                    let copied = self.copy_event_invoke_config(&there, &here, config).await;
                    self.plan.check(&resource, copied);
                }
                Err(failure) => self.plan.add(Action::Skip, &resource, failure.message),
            }
        }
        Ok(())
    }

    /// `there` and `here` are the qualified names in the account and in the cluster.
    async fn copy_event_invoke_config(
        &mut self,
        there: &str,
        here: &str,
        source: &Value,
    ) -> Result<(), Failure> {
        let mut wanted = pick(source, &LIMITS);
        let mut destinations = Vec::new();
        for outcome in OUTCOMES {
            let Some(arn) = destination(source, outcome) else {
                continue;
            };
            if self.is_reachable(arn, text(&source["FunctionArn"])).await? {
                wanted["DestinationConfig"][outcome] = json!({"Destination": arn});
                destinations.push(format!("{outcome}: {}", short_name(arn)));
            } else {
                self.plan.add(
                    Action::Skip,
                    &format!("destination {there}"),
                    format!(
                        "{outcome}: {arn} is no queue, topic or copied function without a qualifier"
                    ),
                );
            }
        }
        if is_empty(&wanted) {
            return Ok(());
        }
        let path = lambda::INVOKE_CONFIG.of(here);
        let present = self.target.get(&path).await?;
        let action = Action::to_reach(
            &comparable(&wanted),
            present.as_ref().map(comparable).as_ref(),
        );
        if action == Action::Create {
            self.target.write(Method::PUT, &path, &wanted).await?;
        } else if action == Action::Update {
            // `POST` preserves other values that were set in Hearth.
            self.target.write(Method::POST, &path, &wanted).await?;
        }
        let resource = format!("retries {there}");
        self.plan.add(action, &resource, destinations.join(", "));
        Ok(())
    }

    /// Whether a destination means the same in Hearth. An event bus does not, because Hearth treats its name as an
    /// event type.
    async fn is_reachable(&self, arn: &str, source_arn: &str) -> Result<bool, Failure> {
        let Some((account, _)) = arn.split_once(":function:") else {
            return Ok(arn.parse::<MessageArn>().is_ok());
        };
        let name = short_name(arn);
        if !source_arn.starts_with(account) || name.contains(':') {
            return Ok(false);
        }
        let path = lambda::function(&encode(name));
        Ok(self.copied.contains_key(name) || self.target.get(&path).await?.is_some())
    }
}

fn destination<'a>(config: &'a Value, outcome: &str) -> Option<&'a str> {
    let arn = config["DestinationConfig"][outcome]["Destination"].as_str();
    arn.filter(|arn| !arn.is_empty())
}

/// Reduces a function ARN to its name, because the account ID differs in Hearth. Other ARNs are unchanged.
fn short_name(arn: &str) -> &str {
    let name = arn.split_once(":function:").map_or(arn, |(_, name)| name);
    name.trim_end_matches(":$LATEST")
}

/// Normalizes a configuration for comparison between AWS and Hearth.
fn comparable(config: &Value) -> Value {
    let mut members = pick(config, &LIMITS);
    for outcome in OUTCOMES {
        if let Some(arn) = destination(config, outcome) {
            members[outcome] = json!(short_name(arn));
        }
    }
    members
}
