//! The formats in which functions receive events.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Contract, Function, Provider};
use crate::event::lambda_proxy::Format;

/// The format in which a function receives events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum EventFormat {
    /// Event Gateway's JSON envelope. For an `http` event, the function returns an Event Gateway response object.
    Envelope,
    /// CloudEvents 1.0: attributes as headers, the data as body.
    CloudeventsBinary,
    /// CloudEvents 1.0: one JSON object.
    CloudeventsStructured,
    /// The data as it was received, and nothing else.
    Raw,
    /// The event of AWS's HTTP APIs and function URLs (payload format 2.0): a request with its headers and its exact body, as one JSON object.
    ApigatewayV2,
    /// Event and response of AWS REST APIs (payload format 1.0).
    ApigatewayV1,
    /// Event and response of AWS Application Load Balancers.
    Alb,
    /// Event and response of AWS Application Load Balancers with multi-value headers.
    AlbMultiValue,
    /// An Amazon EventBridge event, with the data as its detail.
    Eventbridge,
    /// An Amazon S3 notification about the object that the data names.
    S3,
    /// An Amazon SNS notification, with the data as its message.
    Sns,
}

impl EventFormat {
    /// Whether a function receives the original request, rather than an event that wraps it.
    pub fn is_request_as_sent(self) -> bool {
        self == Self::Raw || self.lambda_proxy().is_some()
    }

    /// The format of requests and responses, if this is one of AWS's gateways.
    pub fn lambda_proxy(self) -> Option<Format> {
        match self {
            Self::ApigatewayV1 => Some(Format::ApigatewayV1),
            Self::ApigatewayV2 => Some(Format::ApigatewayV2),
            Self::Alb => Some(Format::Alb),
            Self::AlbMultiValue => Some(Format::AlbMultiValue),
            Self::Envelope
            | Self::CloudeventsBinary
            | Self::CloudeventsStructured
            | Self::Raw
            | Self::Eventbridge
            | Self::S3
            | Self::Sns => None,
        }
    }
}

impl Function {
    /// Whether the function receives `content-encoding`, so that compressed data can be passed through. Other functions
    /// receive decompressed data.
    pub fn takes_compressed_data(&self) -> bool {
        match self.event_format() {
            EventFormat::CloudeventsBinary | EventFormat::Raw => self.gets_headers(),
            format => format.lambda_proxy().is_some(),
        }
    }

    /// Whether the function receives headers in addition to the payload.
    pub fn gets_headers(&self) -> bool {
        match &self.provider {
            Provider::Container(_) | Provider::Process(_) => {
                self.contract() == Some(Contract::Http)
            }
            Provider::Http(_) | Provider::GcloudFunction(_) | Provider::AzureFunction(_) => true,
            Provider::AwsLambda(_)
            | Provider::AwsKinesis(_)
            | Provider::AwsFirehose(_)
            | Provider::AwsSqs(_)
            | Provider::OpenWhisk(_) => false,
        }
    }

    /// Whether the function is written for Lambda, so that its response objects are parsed by AWS's rules.
    pub fn answers_as_lambda(&self) -> bool {
        matches!(self.provider, Provider::AwsLambda(_)) || self.contract() == Some(Contract::Lambda)
    }
}
