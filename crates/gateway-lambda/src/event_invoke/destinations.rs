//! Converts between AWS ARNs and Hearth's destinations for asynchronous invocations.

use catalog::Registry;
use gateway_core::{AwsKind, Error};
use protocol::destination::MessageArn;
use protocol::function::{AwsSqsProvider, DeliverySpec, Provider};
use protocol::subscription::EventType;
use protocol::{Destination, Function, FunctionId};
use serde_json::{Value, json};

use crate::context::Context;
use crate::name::{FunctionRef, invalid, is_account};
use crate::sent::RequestBody;

/// The ARNs of a `DestinationConfig`. An empty one removes the destination.
#[derive(Debug, Default)]
pub(super) struct DestinationArns {
    on_success: Option<String>,
    on_failure: Option<String>,
}

/// The destinations that the ARNs stand for. The outer `None` keeps the current one.
#[derive(Debug, Default)]
pub(super) struct Destinations {
    on_success: Option<Option<Destination>>,
    on_failure: Option<Option<Destination>>,
}

/// An AWS resource that can be a destination.
#[derive(Debug, PartialEq, Eq)]
enum Target {
    Function(FunctionId),
    Queue {
        region: String,
        account: String,
        name: String,
    },
    Topic,
    EventBus(String),
}

/// The valid destinations, for error messages.
const EXPECTED: &str = "Supported destinations are functions without a qualifier, standard queues and topics, and event buses, whose \
 name is used as the event type.";

impl DestinationArns {
    /// Takes both ARNs from a `DestinationConfig`.
    ///
    /// # Errors
    /// When a member is invalid, which the error names.
    pub(super) fn take(mut config: RequestBody) -> Result<Self, Error> {
        let mut side = |name: &str| {
            let Some(mut member) = config.object(name)? else {
                return Ok(None);
            };
            let arn = member.text("Destination")?.unwrap_or_default();
            member.finish(&format!("DestinationConfig.{name}."))?;
            if !arn.is_empty() && !is_arn(&arn) {
                let field = match name {
                    "OnSuccess" => "destinationConfig.onSuccess.destination",
                    _ => "destinationConfig.onFailure.destination",
                };
                return Err(invalid(field, &arn, "an ARN"));
            }
            Ok(Some(arn))
        };
        let on_success = side("OnSuccess")?;
        let on_failure = side("OnFailure")?;
        config.finish("DestinationConfig.")?;
        Ok(Self {
            on_success,
            on_failure,
        })
    }

    /// Finds the destinations that the ARNs stand for.
    ///
    /// # Errors
    /// When an ARN names nothing that can be a destination of this function.
    pub(super) async fn resolve(
        &self,
        context: &Context,
        source: &FunctionRef,
    ) -> Result<Destinations, Error> {
        let mut resolved = Destinations::default();
        for (sent, destination) in [
            (&self.on_success, &mut resolved.on_success),
            (&self.on_failure, &mut resolved.on_failure),
        ] {
            *destination = match sent.as_deref() {
                None => None,
                Some("") => Some(None),
                Some(arn) => {
                    let target = Target::read(arn).ok_or_else(|| self.refused())?;
                    Some(Some(self.find(target, arn, context, source).await?))
                }
            };
        }
        Ok(resolved)
    }

    async fn find(
        &self,
        target: Target,
        arn: &str,
        context: &Context,
        source: &FunctionRef,
    ) -> Result<Destination, Error> {
        let space = context.space.as_str();
        let missing = || refuse(format!("The destination ARN {arn} is invalid."));
        let direct = || {
            arn.parse::<MessageArn>()
                .map(Destination::Arn)
                .map_err(|_| missing())
        };
        match target {
            Target::Function(id) if id == source.id => Err(refuse(
                "You can't specify the function as a destination for itself.".to_owned(),
            )),
            Target::Function(id) => {
                match context.catalog().get::<Function>(space, id.as_str()).await {
                    Ok(_) => Ok(Destination::Function(id, None)),
                    Err(catalog::Error::NotFound { .. }) => Err(missing()),
                    Err(error) => Err(error.into()),
                }
            }
            Target::Queue { .. } => {
                let functions = context.catalog().list::<Function>(space).await?;
                let is_target = |provider: &Provider| match provider {
                    Provider::AwsSqs(queue) => queue_of(queue).as_ref() == Some(&target),
                    _ => false,
                };
                let mut functions = functions.into_iter().map(|stored| stored.record);
                // Prefer a function that sends to this queue, since it may have credentials that the node lacks.
                match functions.find(|function| is_target(&function.provider)) {
                    Some(function) => Ok(Destination::Function(function.function_id.clone(), None)),
                    None => direct(),
                }
            }
            Target::Topic => direct(),
            Target::EventBus(name) => {
                let event_type = name.parse::<EventType>().ok();
                let event_type = event_type.filter(|name| name.check_emitted().is_ok());
                event_type
                    .map(Destination::Event)
                    .ok_or_else(|| self.refused())
            }
        }
    }

    /// AWS's error for an invalid destination, with a list of the valid ones.
    fn refused(&self) -> Error {
        let side = |name: &str, sent: &Option<String>| match sent.as_deref() {
            None | Some("") => "null".to_owned(),
            Some(arn) => format!("{name}(destination={arn})"),
        };
        let on_success = side("OnSuccess", &self.on_success);
        let on_failure = side("OnFailure", &self.on_failure);
        refuse(format!(
            "The provided destination config DestinationConfig(onSuccess={on_success}, onFailure={on_failure}) is invalid. {EXPECTED}"
        ))
    }
}

impl Destinations {
    /// Sets the destinations that were sent.
    pub(super) fn apply(&self, delivery: &mut DeliverySpec) {
        if let Some(on_success) = &self.on_success {
            delivery.on_success.clone_from(on_success);
        }
        if let Some(on_failure) = &self.on_failure {
            delivery.on_failure.clone_from(on_failure);
        }
    }
}

impl Target {
    /// Parses an ARN. `None` if its resource cannot be a destination.
    fn read(arn: &str) -> Option<Self> {
        let parts: Vec<&str> = arn.splitn(6, ':').collect();
        let [_, _, service, region, account, resource] = parts.as_slice() else {
            return None;
        };
        match *service {
            "lambda" => match FunctionRef::read(arn, None) {
                Ok(FunctionRef {
                    id,
                    qualifier: None,
                    ..
                }) => Some(Self::Function(id)),
                _ => None,
            },
            // AWS accepts standard queues and topics only.
            "sqs" if !resource.ends_with(".fifo") => Some(Self::Queue {
                region: (*region).to_owned(),
                account: (*account).to_owned(),
                name: (*resource).to_owned(),
            }),
            "sns" if !resource.ends_with(".fifo") => Some(Self::Topic),
            "events" => {
                let name = resource.strip_prefix("event-bus/")?;
                Some(Self::EventBus(name.to_owned()))
            }
            _ => None,
        }
    }
}

/// A destination as AWS's clients see it. A URL, which AWS does not have, is returned as it is.
pub(super) fn destination_json(
    context: &Context,
    registry: &Registry,
    destination: Option<&Destination>,
) -> Value {
    let region = &context.region;
    let account = &context.account_id;
    let arn = match destination {
        None => return json!({}),
        Some(Destination::Function(id, Some(alias))) => {
            format!("{}:{alias}", context.arn(id, None))
        }
        Some(Destination::Function(id, None)) => {
            let registered = registry.function(&context.space, id);
            let queue = registered.and_then(|registered| match &registered.function.provider {
                Provider::AwsSqs(queue) => queue_of(queue),
                _ => None,
            });
            match queue {
                Some(Target::Queue {
                    region,
                    account,
                    name,
                }) => format!("arn:aws:sqs:{region}:{account}:{name}"),
                _ => context.arn(id, None),
            }
        }
        Some(Destination::Event(event_type)) => {
            format!("arn:aws:events:{region}:{account}:event-bus/{event_type}")
        }
        Some(Destination::Url(url)) => url.clone(),
        Some(Destination::Arn(arn)) => arn.as_str().to_owned(),
    };
    json!({"Destination": arn})
}

/// The queue that a function sends to: its URL ends with the account and the name.
fn queue_of(provider: &AwsSqsProvider) -> Option<Target> {
    let mut segments = provider.queue_url.rsplit('/');
    let name = segments.next()?;
    let account = segments.next()?;
    Some(Target::Queue {
        region: provider.region.clone(),
        account: account.to_owned(),
        name: name.to_owned(),
    })
}

/// Whether a text has the form of an ARN, by AWS's rules.
fn is_arn(text: &str) -> bool {
    let parts: Vec<&str> = text.splitn(6, ':').collect();
    match parts.as_slice() {
        ["arn", partition, service, _, account, _] => {
            partition.starts_with("aws")
                && !service.is_empty()
                && (account.is_empty() || is_account(account))
        }
        _ => false,
    }
}

fn refuse(message: String) -> Error {
    Error::aws(AwsKind::InvalidParameterValue, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn destination_arns_are_parsed() {
        let check = |arn: &str, expected: Option<Target>| {
            assert!(is_arn(arn), "{arn}");
            assert_eq!(Target::read(arn), expected, "{arn}");
        };
        let function = || Some(Target::Function("f".parse().unwrap()));
        let arn = "arn:aws:lambda:eu-west-1:123456789012:function:f";
        check(arn, function());
        check(&format!("{arn}:$LATEST"), function());
        check(&format!("{arn}:live"), None);
        let queue = Target::Queue {
            region: "eu-west-1".to_owned(),
            account: "123456789012".to_owned(),
            name: "q".to_owned(),
        };
        check("arn:aws:sqs:eu-west-1:123456789012:q", Some(queue));
        check("arn:aws:sqs:eu-west-1:123456789012:q.fifo", None);
        let bus = Target::EventBus("orders.ended".to_owned());
        let arn = "arn:aws:events:eu-west-1:123456789012:event-bus/orders.ended";
        check(arn, Some(bus));
        check(
            "arn:aws:sns:eu-west-1:123456789012:topic",
            Some(Target::Topic),
        );
        check("arn:aws:s3:::bucket", None);
        for other in ["f", "arn:aws:lambda", "http://h/1/q", "arn:x:sqs:r:1:q"] {
            assert!(!is_arn(other), "{other}");
        }
    }
}
