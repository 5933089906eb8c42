//! Parses how AWS's clients name functions: by a name, a partial ARN or a whole one, each with or without a qualifier.

use gateway_core::{AwsKind, Error};
use protocol::{FunctionId, Qualifier};

/// A function, or a version or alias of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FunctionRef {
    pub(crate) id: FunctionId,
    /// A version or an alias. `None` stands for `$LATEST`.
    pub(crate) qualifier: Option<Qualifier>,
    /// Whether the client wrote `$LATEST`, which ARNs in the response repeat.
    pub(crate) names_latest: bool,
}

impl FunctionRef {
    pub(crate) fn new(id: FunctionId, qualifier: Option<Qualifier>) -> Self {
        Self {
            id,
            qualifier,
            names_latest: false,
        }
    }

    /// The function itself, without the version or alias.
    pub(crate) fn unqualified(&self) -> Self {
        Self::new(self.id.clone(), None)
    }

    /// The qualifier as the client wrote it.
    pub(crate) fn sent_qualifier(&self) -> Option<String> {
        let latest = self.names_latest.then_some(&Qualifier::Latest);
        self.qualifier.as_ref().or(latest).map(ToString::to_string)
    }

    /// Parses a name in a path: `f`, `123456789012:function:f`, `eu-central-1:123456789012:function:f` or
    /// `arn:aws:lambda:eu-central-1:123456789012:function:f`, each with or without `:qualifier`, and the `Qualifier` of the
    /// query. Any account and region are accepted.
    ///
    /// # Errors
    /// When it has none of these forms, or the two qualifiers differ.
    pub(crate) fn read(text: &str, query_qualifier: Option<&str>) -> Result<Self, Error> {
        let parts: Vec<&str> = text.split(':').collect();
        let rest = match parts.as_slice() {
            [
                "arn",
                partition,
                "lambda",
                region,
                account,
                "function",
                rest @ ..,
            ] if partition.starts_with("aws") && !region.is_empty() && is_account(account) => rest,
            [region, account, "function", rest @ ..]
                if is_region(region) && is_account(account) =>
            {
                rest
            }
            [account, "function", rest @ ..] if is_account(account) => rest,
            ["function", rest @ ..] => rest,
            rest => rest,
        };
        let (name, path_qualifier) = match rest {
            [name] => (name, None),
            [name, qualifier] => (name, Some(*qualifier)),
            _ => return Err(invalid("functionName", text, FORMS)),
        };
        let id = name.parse();
        let id = id.map_err(|_| invalid("functionName", text, FORMS))?;
        let query_qualifier = query_qualifier.filter(|text| !text.is_empty());
        let qualifier = match (path_qualifier, query_qualifier) {
            (Some(path), Some(query)) if path != query => {
                return Err(Error::aws(
                    AwsKind::InvalidParameterValue,
                    "The derived qualifier from the function name does not match the specified qualifier.",
                ));
            }
            (path, query) => path.or(query),
        };
        let qualifier = match qualifier {
            None => None,
            Some(text) => {
                let read = text.parse::<Qualifier>();
                Some(read.map_err(|_| unknown_qualifier(name, text))?)
            }
        };
        Ok(Self {
            id,
            names_latest: qualifier == Some(Qualifier::Latest),
            qualifier: qualifier.filter(|qualifier| *qualifier != Qualifier::Latest),
        })
    }
}

const FORMS: &str = "a function's name, its ARN or ACCOUNT:function:NAME, optionally followed by :QUALIFIER; a name has only letters, digits, '.', '-' and '_'";

const QUALIFIERS: &str = "$LATEST, a version's number or an alias of letters, digits, '-' and '_', at most 128 characters long";

/// The error for a parameter whose value is not as expected.
pub(crate) fn invalid(field: &str, value: &str, expected: &str) -> Error {
    Error::aws(
        AwsKind::Validation,
        format!(
            "1 validation error detected: Value '{value}' at '{field}' failed to satisfy constraint: Member must be {expected}"
        ),
    )
}

/// The error for a qualifier that no version or alias can have. AWS looks up those that match its pattern, such as `0` or `$latest`.
fn unknown_qualifier(name: &str, text: &str) -> Error {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"$-_".contains(&byte);
    if (1..=128).contains(&text.len()) && text.bytes().all(is_allowed) {
        let message = format!("Function not found: {name}:{text}");
        return Error::aws(AwsKind::ResourceNotFound, message);
    }
    invalid("qualifier", text, QUALIFIERS)
}

fn is_region(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    text.contains('-') && text.bytes().all(is_plain)
}

pub(crate) fn is_account(text: &str) -> bool {
    text.len() == 12 && text.bytes().all(|byte| byte.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, query: Option<&str>, expected: Option<(&str, Option<&str>)>) {
        let read = FunctionRef::read(text, query).ok();
        let read = read.map(|named| (named.id, named.qualifier));
        let expected: Option<(FunctionId, Option<Qualifier>)> = expected.map(|(id, qualifier)| {
            (
                id.parse().unwrap(),
                qualifier.map(|text| text.parse().unwrap()),
            )
        });
        assert_eq!(read, expected, "{text} {query:?}");
    }

    #[test]
    fn every_form_of_function_name_is_parsed() {
        check("f", None, Some(("f", None)));
        check("f:7", None, Some(("f", Some("7"))));
        check("f", Some("live"), Some(("f", Some("live"))));
        check("f:live", Some("live"), Some(("f", Some("live"))));
        check("f:$LATEST", None, Some(("f", None)));
        check("function:f", None, Some(("f", None)));
        check("123456789012:function:f", None, Some(("f", None)));
        check(
            "123456789012:function:f:live",
            None,
            Some(("f", Some("live"))),
        );
        check(
            "us-west-2:123456789012:function:f:live",
            None,
            Some(("f", Some("live"))),
        );
        let arn = "arn:aws:lambda:us-west-2:123456789012:function:my-function";
        check(arn, None, Some(("my-function", None)));
        check(
            &format!("{arn}:3"),
            Some("3"),
            Some(("my-function", Some("3"))),
        );
        check(
            "arn:aws-cn:lambda:cn-north-1:123456789012:function:f",
            None,
            Some(("f", None)),
        );
    }

    #[test]
    fn invalid_function_name_is_refused() {
        for wrong in [
            "",
            "a b",
            "f:",
            "f:a.b",
            "f:1:2",
            "12:function:f",
            "West:123456789012:function:f",
            "arn:aws:s3:us-west-2:123456789012:function:f",
            "arn:aws:lambda:us-west-2:123456789012:layer:f",
            "arn:aws:lambda:us-west-2:123456789012:function",
        ] {
            check(wrong, None, None);
        }
        check("f:1", Some("2"), None);
        check("f", Some("a/b"), None);
    }
}
