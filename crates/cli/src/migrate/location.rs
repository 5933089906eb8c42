//! Where the account keeps the archive of a function or layer.

use serde_json::Value;

use super::endpoint::failed;
use super::text;
use crate::failure::Failure;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Location<'a> {
    /// A presigned URL of Lambda's copy.
    Url(&'a str),
    /// An object in the owner's bucket, for code with the storage mode `REFERENCE`.
    Object {
        bucket: &'a str,
        key: &'a str,
        version: Option<&'a str>,
    },
}

impl<'a> Location<'a> {
    /// Reads `Code` of a function, or `Content` of a layer.
    pub(super) fn of(code: &'a Value) -> Result<Self, Failure> {
        let present = |value: &'a Value| value.as_str().filter(|value| !value.is_empty());
        if let Some(url) = present(&code["Location"]) {
            return Ok(Self::Url(url));
        }
        let error = &code["Error"];
        let object = &code["ResolvedS3Object"];
        if !super::is_empty(error) {
            return Err(failed(format!(
                "Lambda cannot read its code: {}: {}",
                text(&error["ErrorCode"]),
                text(&error["Message"])
            )));
        }
        match (present(&object["S3Bucket"]), present(&object["S3Key"])) {
            (Some(bucket), Some(key)) => Ok(Self::Object {
                bucket,
                key,
                version: present(&object["S3ObjectVersion"]),
            }),
            _ => Err(failed(
                "its code has neither a Location nor a ResolvedS3Object".to_owned(),
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn code_is_at_its_url_or_in_its_bucket() {
        let object = json!({"S3Bucket": "b", "S3Key": "k", "S3ObjectVersion": "v"});
        let copied = json!({"Location": "https://host/zip", "ResolvedS3Object": object});
        assert_eq!(
            Location::of(&copied).unwrap(),
            Location::Url("https://host/zip")
        );
        let referenced = json!({"ResolvedS3Object": object});
        let expected = Location::Object {
            bucket: "b",
            key: "k",
            version: Some("v"),
        };
        assert_eq!(Location::of(&referenced).unwrap(), expected);
    }

    #[test]
    fn code_that_cannot_be_read_fails_with_the_reason() {
        let error = json!({"ErrorCode": "Denied", "Message": "no access"});
        let object = json!({"S3Bucket": "b", "S3Key": "k"});
        for (code, expected) in [
            (
                json!({"Error": error, "ResolvedS3Object": object}),
                "Denied: no access",
            ),
            (json!({"Location": ""}), "neither a Location"),
        ] {
            let message = Location::of(&code).unwrap_err().message;
            assert!(message.contains(expected), "{message}");
        }
    }
}
