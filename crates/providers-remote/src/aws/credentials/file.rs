//! Credentials in a file of the format that AWS's programs share: <https://docs.aws.amazon.com/sdkref/latest/guide/file-format.html>.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use aws_credential_types::Credentials;

use super::PROVIDER;

/// The properties that make a profile sign as a role, even if it has a key.
pub(super) const ROLE_PROPERTIES: [&str; 2] = ["role_arn", "sso_role_name"];

/// Reads the file without its indentation, which `aws-config` refuses. As in AWS's programs, a missing file is empty.
///
/// # Errors
/// When the file exists and cannot be read.
pub(super) async fn read(path: &Path) -> Result<String, String> {
    let expanded = expand_home(path, std::env::home_dir());
    match support::input::read_text_async(&expanded).await {
        Ok(text) => Ok(text.lines().map(str::trim).collect::<Vec<_>>().join("\n")),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
        Err(error) => Err(format!(
            "aws.credentials_file is {}, expected a file that can be read: {error}",
            path.display()
        )),
    }
}

fn expand_home(path: &Path, home: Option<PathBuf>) -> PathBuf {
    match (path.strip_prefix("~"), home) {
        (Ok(rest), Some(home)) => home.join(rest),
        _ => path.to_owned(),
    }
}

/// The key of a profile, if it has both parts and no role. Unlike `aws-config`, this accepts any name of a profile.
pub(super) fn find(text: &str, profile: &str) -> Option<Credentials> {
    let mut id = None;
    let mut secret = None;
    let mut token = None;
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
            name if ROLE_PROPERTIES.contains(&name) => return None,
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
[role]
aws_access_key_id = AKROLE
aws_secret_access_key = six
role_arn = arn:aws:iam::123456789012:role/r
";

    #[test]
    fn a_profile_has_the_key_between_its_header_and_the_next() {
        let check = |profile: &str, expected: Option<(&str, &str, Option<&str>)>| {
            let found = find(FILE, profile);
            let found = found.as_ref().map(|found| {
                let id = found.access_key_id();
                let secret = found.secret_access_key();
                (id, secret, found.session_token())
            });
            assert_eq!(found, expected, "{profile}");
        };
        check("default", Some(("AKDEFAULT", "one=two", None)));
        check("other", Some(("AKOTHER", "three", Some("four"))));
        check("half", None);
        check("role", None);
        check("none", None);
    }

    #[test]
    fn leading_tilde_is_the_home_directory() {
        for (path, expected) in [
            ("~/keys", "/home/me/keys"),
            ("~other/keys", "~other/keys"),
            ("/etc/~/keys", "/etc/~/keys"),
        ] {
            let expanded = expand_home(Path::new(path), Some("/home/me".into()));
            assert_eq!(expanded, Path::new(expected));
        }
    }

    #[tokio::test]
    async fn missing_file_is_empty_and_unreadable_one_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("credentials");
        assert_eq!(read(&path).await.unwrap(), "");
        std::fs::write(&path, "[a]\n  b = c\n").unwrap();
        assert_eq!(read(&path).await.unwrap(), "[a]\nb = c");
        let error = read(dir.path()).await.unwrap_err();
        assert!(error.contains("a file that can be read"), "{error}");
    }
}
