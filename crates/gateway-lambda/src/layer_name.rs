//! The names and ARNs of layers. As for functions, an ARN may have any account and region.

use gateway_core::Error;

use crate::context::Context;
use crate::name::{invalid, is_account};

const NAME_LEN_MAX: usize = 140;

impl Context {
    /// The ARN of a layer, without a version.
    pub(crate) fn layer_arn(&self, name: &str) -> String {
        format!(
            "arn:aws:lambda:{}:{}:layer:{name}",
            self.region, self.account_id
        )
    }
}

/// Reads the name of a layer from its name or ARN.
pub(crate) fn parse(text: &str) -> Result<&str, Error> {
    let name = Some(text)
        .filter(|text| is_name(text))
        .or_else(|| name_in_arn(text));
    name.ok_or_else(|| {
        invalid(
            "layerName",
            text,
            "a layer's ARN, or its name of at most 140 letters, digits, '-' and '_'",
        )
    })
}

/// Reads the number of a version.
pub(crate) fn parse_version(text: &str) -> Result<u32, Error> {
    let version = text.parse().ok().filter(|version| *version > 0);
    version.ok_or_else(|| invalid("versionNumber", text, "a whole number from 1"))
}

/// Reads name and number from the ARN of a version, which is the value of `field`.
pub(crate) fn parse_version_arn<'a>(field: &str, arn: &'a str) -> Result<(&'a str, u32), Error> {
    let parsed = arn
        .rsplit_once(':')
        .and_then(|(layer, version)| name_in_arn(layer).zip(version.parse().ok()));
    parsed.ok_or_else(|| {
        invalid(
            field,
            arn,
            "arn:aws:lambda:REGION:ACCOUNT:layer:NAME:VERSION",
        )
    })
}

fn name_in_arn(arn: &str) -> Option<&str> {
    match arn.split(':').collect::<Vec<_>>()[..] {
        ["arn", _, "lambda", _, account, "layer", name] if is_account(account) && is_name(name) => {
            Some(name)
        }
        _ => None,
    }
}

fn is_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    (1..=NAME_LEN_MAX).contains(&text.len()) && text.bytes().all(is_allowed)
}
