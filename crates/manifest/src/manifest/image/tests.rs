use std::fs;
use std::path::Path;

use crate::Error;
use crate::manifest::{Manifest, Project};

/// Parses an application's functions. The text starts with the table for `a`, on line 2.
fn parse(dir: &Path, fields: &str) -> Result<Vec<Manifest>, Error> {
    let text = format!("app = 'shop'\n[functions.a]\n{fields}");
    match Project::parse(dir, "f".to_owned(), &text, None)? {
        Project::Application(application) => Ok(application.functions),
        Project::Function(_) => panic!("{text} is a single function"),
    }
}

#[test]
fn senseless_fields_name_line_and_reason() {
    #[rustfmt::skip]
    let cases = [
        ("image.from = 'a:1'\nimage.dockerfile = 'D'", "f:4: functions.a.image.dockerfile is set, but image.from"),
        ("image.from = 'a:1'\nimage.args.A = '1'", "f:4: functions.a.image.args is set, but image.from"),
        ("image.from = 'a:1'\nimage.target = 't'", "f:4: functions.a.image.target is set, but image.from"),
        ("image.from = 'a:1'\nimage.secrets = [{ name = 'n', env = 'N' }]", "f:4: functions.a.image.secrets is set"),
        ("image.from = 'a b'", "f:3: functions.a.image.from is \"a b\", expected an image"),
        ("image.args = { 'A=B' = '1' }", "f:3: functions.a.image.args has \"A=B\""),
        ("image.args.A = 1", "f:3: functions.a.image.args.A is 1, expected"),
        ("image.target = ''", "f:3: functions.a.image.target is \"\""),
        ("image.secrets = [{ name = 'n' }]", "f:3: functions.a.image.secrets[0] has no source"),
        ("image.secrets = [{ name = 'n', env = 'N', file = 'n' }]", "f:3: functions.a.image.secrets[0] has env and file"),
        ("image.secrets = [{ name = 'n', env = '$N' }]", "f:3: functions.a.image.secrets[0].env is not valid"),
        ("image.secrets = [{ name = 'n', file = 'a,b' }]", "f:3: functions.a.image.secrets[0].file is \"a,b\""),
        ("image.secrets = [{ name = 'n', env = 'A' },\n{ name = 'n', env = 'B' }]", "f:4: functions.a.image.secrets[1].name is"),
    ];
    for (fields, expected) in cases {
        let failure = parse(Path::new("/shop"), fields).unwrap_err();
        assert!(failure.message.starts_with(expected), "{fields}: {failure}");
    }
}

#[test]
fn functions_with_the_same_inputs_share_an_image() {
    for (first, second, expected) in [
        ("", "command = ['work']\ndir = '.'", true),
        ("", "image.dockerfile = 'Dockerfile'", true),
        ("image.from = 'a:1'", "image.from = 'a:1'\ndir = 'b'", true),
        ("", "dir = 'b'", false),
        ("", "image.args.A = '1'", false),
        ("", "image.target = 't'", false),
        ("", "image.name = 'own'", false),
        ("", "image.secrets = [{ name = 'n', env = 'N' }]", false),
        ("image.from = 'a:1'", "image.from = 'a:2'", false),
    ] {
        let fields = format!("{first}\n[functions.b]\n{second}");
        let functions = parse(Path::new("/shop"), &fields).unwrap();
        let is_shared = functions[0].shares_image_with(&functions[1]);
        assert_eq!(is_shared, expected, "{fields}");
    }
}

#[test]
fn build_secret_must_exist_outside_the_context() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir_all(dir.path().join("a/keys")).unwrap();
    for name in ["outside", "a/keys/npm"] {
        fs::write(dir.path().join(name), "value").unwrap();
    }
    for (source, ignored, expected) in [
        ("env = 'PATH'", "", None),
        ("env = 'NO_SUCH_VARIABLE'", "", Some("that is set")),
        ("file = '../outside'", "", None),
        ("file = 'missing'", "", Some("a file that exists")),
        ("file = 'keys/npm'", "", Some("COPY")),
        ("file = 'keys/npm'", "npm", Some("COPY")),
        ("file = 'keys/npm'", "keys/*\n!keys/npm", Some("COPY")),
        ("file = 'keys/npm'", "**/npm", None),
        ("file = 'keys/npm'", "# keys\n./keys/", None),
    ] {
        fs::write(dir.path().join("a/.dockerignore"), ignored).unwrap();
        let fields = format!("dir = 'a'\nimage.secrets = [{{ name = 'n', {source} }}]");
        let checked = parse(dir.path(), &fields).unwrap()[0].check_build_inputs();
        let message = checked.err().map(|failure| failure.message);
        let is_expected = match (&message, expected) {
            (Some(message), Some(text)) => message.starts_with("f:4: ") && message.contains(text),
            (message, text) => message.is_none() && text.is_none(),
        };
        assert!(is_expected, "{source}, {ignored}: {message:?}");
    }
}
