//! Credentials in a file of the format that AWS's programs share: <https://docs.aws.amazon.com/sdkref/latest/guide/file-format.html>.

use std::path::Path;

use aws_credential_types::Credentials;

use super::PROVIDER;

/// Reads the key of a profile, if it has one. Unlike `aws-config`, this accepts indented lines and any name of a profile.
///
/// # Errors
/// When the file cannot be read.
pub(super) async fn read(path: &Path, profile: &str) -> Result<Option<Credentials>, String> {
    let text = tokio::fs::read_to_string(path).await.map_err(|error| {
        let path = path.display();
        format!("aws.credentials_file is {path}, expected a file that can be read: {error}")
    })?;
    Ok(find(&text, profile))
}

/// The credentials of a profile, if it has both parts of the key.
fn find(text: &str, profile: &str) -> Option<Credentials> {
    let (mut id, mut secret, mut token) = (None, None, None);
    let mut is_in_profile = false;
    for line in text.lines().map(str::trim) {
        if line.starts_with(['#', ';']) {
            continue;
        }
        if let Some(header) = line.strip_prefix('[') {
            let name = header.split(']').next().unwrap_or_default();
            is_in_profile = name.trim() == profile;
            continue;
        }
        let Some((name, value)) = line.split_once('=').filter(|_| is_in_profile) else {
            continue;
        };
        let value = Some(value.trim()).filter(|value| !value.is_empty());
        match name.trim() {
            "aws_access_key_id" => id = value,
            "aws_secret_access_key" => secret = value,
            "aws_session_token" => token = value.map(str::to_owned),
            _ => {}
        }
    }
    Some(Credentials::new(id?, secret?, token, None, PROVIDER))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "# kept by another program
[default]
aws_access_key_id = AKDEFAULT
aws_secret_access_key=one=two

[ other ]
region = eu-west-1
aws_access_key_id = AKOTHER
aws_secret_access_key = three
aws_session_token = four
; aws_session_token = five
[half]
aws_access_key_id = AKHALF
aws_secret_access_key =
";

    #[test]
    fn a_profile_has_the_key_between_its_header_and_the_next() {
        let check = |profile: &str, expected: Option<(&str, &str, Option<&str>)>| {
            let found = find(FILE, profile);
            let found = found.as_ref().map(|found| {
                let (id, secret) = (found.access_key_id(), found.secret_access_key());
                (id, secret, found.session_token())
            });
            assert_eq!(found, expected, "{profile}");
        };
        check("default", Some(("AKDEFAULT", "one=two", None)));
        check("other", Some(("AKOTHER", "three", Some("four"))));
        check("half", None);
        check("none", None);
    }
}
