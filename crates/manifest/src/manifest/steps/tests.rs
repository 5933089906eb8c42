use std::fs;
use std::path::Path;

use protocol::Space;

use crate::manifest::{Manifest, Project};
use crate::{Artifact, Error, SecretSource};

/// Parses an application whose function `a` has these fields, from line 5 on.
fn parse(dir: &Path, fields: &str) -> Result<Manifest, Error> {
    let text = format!(
        "app = 'shop'\ndefaults.image.from = 'python:3'\ndefaults.workdir = '/app'\n[functions.a]\n{fields}"
    );
    parse_text(dir, &text)
}

fn parse_text(dir: &Path, text: &str) -> Result<Manifest, Error> {
    match Project::parse(dir, "f".to_owned(), text, None)? {
        Project::Application(mut application) => Ok(application.functions.remove(0)),
        Project::Function(manifest) => Ok(*manifest),
    }
}

#[test]
fn steps_copy_below_the_workdir_and_get_only_their_secrets() {
    let fields = "image.secrets = [{ name = 'pip', env = 'PIP' }]\nimage.steps = [
        { copy = ['./a/b.txt', 'src/'], run = 'pip install', secrets = ['pip'] },
        { run = ['make', 'all'], user = 'nobody' },
        { copy = ['.'] },
    ]";
    let steps = parse(Path::new("/shop"), fields).unwrap().steps();
    assert_eq!(
        Vec::from_iter(steps[0].copy.keys()),
        ["/app/a/b.txt", "/app/src"]
    );
    assert_eq!(steps[0].copy["/app/src"], Path::new("/shop/src"));
    assert_eq!(steps[0].command, ["/bin/sh", "-c", "pip install"]);
    let secret = SecretSource::Variable("PIP".to_owned());
    assert_eq!(steps[0].secrets["pip"], secret);
    assert_eq!(steps[1].command, ["make", "all"]);
    assert_eq!(steps[1].user.as_deref(), Some("nobody"));
    assert!(steps[1].secrets.is_empty());
    assert_eq!(Vec::from_iter(steps[2].copy.keys()), ["/app"]);
    assert!(steps[2].command.is_empty());
}

#[test]
fn invalid_steps_name_line_and_reason() {
    let too_many = format!("image.steps = [{}]", "{ run = 'a' },".repeat(33));
    #[rustfmt::skip]
    let cases = [
        ("image.steps = [{}]", "image.steps[0] is empty"),
        ("image.steps = ['make']", "image.steps[0] is \"make\", expected a table with copy or run"),
        ("image.steps = [{ run = ' ' }]", "image.steps[0].run is empty"),
        ("image.steps = [{ run = [] }]", "image.steps[0].run is empty"),
        ("image.steps = [{ run = 1 }]", "image.steps[0].run: expected a shell line"),
        ("image.steps = [{ rum = 'a' }]", "image.steps[0].rum: unknown field"),
        ("image.steps = [{ copy = 'a' }]", "image.steps[0].copy is \"a\", expected an array"),
        ("image.steps = [{ copy = ['../a'] }]", "image.steps[0].copy has \"../a\", expected a relative path"),
        ("image.steps = [{ copy = ['/a'] }]", "image.steps[0].copy has \"/a\", expected a relative path"),
        ("image.steps = [{ copy = [''] }]", "image.steps[0].copy has \"\""),
        ("image.steps = [{ copy = ['$a'] }]", "image.steps[0].copy has \"$a\", expected no dollar"),
        ("image.steps = [{ copy = ['a'], user = 'b' }]", "image.steps[0] has user or secrets"),
        ("image.steps = [{ run = 'a', user = 'a b' }]", "image.steps[0].user is \"a b\""),
        ("image.steps = [{ run = 'a', secrets = ['n'] }]", "image.steps[0].secrets has \"n\""),
        ("image = { steps = [{ run = 'a' }], secrets = [{ name = 'n', env = 'N' }] }", "image.secrets[0] is not used"),
        ("image = { steps = [{ run = 'a' }], dockerfile = 'D' }", "image.steps is set, but image.from is missing"),
        ("image = { steps = [{ copy = ['a'] }], from = 'own' }", "image.steps[0].copy is set, but workdir is missing"),
        ("image.user = 'a:b:c'", "image.user is \"a:b:c\""),
        ("workdir = '/$A'\nimage.steps = [{ run = 'a' }]", "workdir is \"/$A\""),
        (too_many.as_str(), "image.steps has 33 steps"),
    ];
    for (fields, expected) in cases {
        let failure = parse(Path::new("/shop"), fields).unwrap_err();
        let expected = format!("f:5: functions.a.{expected}");
        assert!(failure.message.starts_with(&expected), "{failure}");
    }
}

#[test]
fn function_with_another_image_inherits_nothing_of_the_program() {
    let defaults = "app = 'shop'\n[defaults]\nworkdir = '/app'\nfiles.'/app' = '.'\n\
        image = { from = 'python:3', user = '1000', steps = [{ run = 'a' }, { run = 'b' }] }";
    for (own, steps, user) in [
        ("", 2, Some("1000")),
        ("image.name = 'own'", 2, Some("1000")),
        ("image.steps = [{ run = 'c' }]", 1, Some("1000")),
        ("sandbox.user = 'app'", 2, Some("app")),
        ("image.from = 'redis:8'", 0, None),
        ("image.dockerfile = 'D'", 0, None),
    ] {
        let text = format!("{defaults}\n[functions.a]\n{own}");
        let function = parse_text(Path::new("/shop"), &text).unwrap();
        let record = function.record_fields(&Space::default_space(), Artifact::Image("a"));
        let record = serde_json::Value::Object(record.unwrap());
        assert_eq!(function.steps().len(), steps, "{own}");
        assert_eq!(record["sandbox"]["user"].as_str(), user, "{own}");
        assert_eq!(function.files().is_empty(), steps == 0, "{own}");
        let workdir = &record["provider"]["workingDirectory"];
        assert_eq!(workdir.is_null(), steps == 0, "{own}");
    }
}

#[test]
fn copies_must_exist_and_must_not_contain_a_secret() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("keys")).unwrap();
    fs::write(dir.path().join("keys/pip"), "value").unwrap();
    for (copy, ignored, expected) in [
        ("*.txt", "keys", Some("without wildcards")),
        (".", "keys", None),
        (".", "", Some("`copy` and `files` cannot put")),
        ("keys", "keys", Some("which is copied into the image")),
        ("keys/pip", "keys", Some("which is copied into the image")),
    ] {
        fs::write(dir.path().join(".dockerignore"), ignored).unwrap();
        let fields = format!(
            "image.secrets = [{{ name = 'pip', file = 'keys/pip' }}]\n\
             image.steps = [{{ copy = ['{copy}'], run = 'a', secrets = ['pip'] }}]"
        );
        let checked = parse(dir.path(), &fields).unwrap().check_build_inputs();
        match expected {
            Some(text) => assert!(checked.unwrap_err().message.contains(text), "{copy}"),
            None => checked.unwrap(),
        }
    }
}
