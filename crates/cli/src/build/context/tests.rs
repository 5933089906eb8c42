use std::fs;

use super::*;

fn project(files: &[(&str, &str)]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    for (name, text) in files {
        let path = dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    dir
}

/// Returns what the user is told.
fn protect(dir: &Path) -> Result<String, Failure> {
    let mut err = Vec::new();
    let mut console = Console {
        out: &mut io::sink(),
        err: &mut err,
        input: &mut io::empty(),
        is_terminal: false,
        is_watched: false,
    };
    protect_secrets(dir, "Dockerfile", &mut console)?;
    Ok(String::from_utf8(err).unwrap())
}

#[test]
fn each_data_directory_is_added_once_to_each_ignore_file() {
    let dir = project(&[
        (".hearth/secret", ""),
        ("[api]/hearth-data/secret", ""),
        ("data/node-id", ""),
        ("data/generation", ""),
        ("src/main.py", ""),
        (".containerignore", "mine"),
        ("Dockerfile.dockerignore", ".hearth\r\n!.*\r\n"),
    ]);
    assert_eq!(protect(dir.path()).unwrap().lines().count(), 9);
    assert_eq!(protect(dir.path()).unwrap(), "");
    let rules = fs::read_to_string(dir.path().join(".containerignore")).unwrap();
    for expected in ["mine", ".hearth", r"\[api\]/hearth-data", "data"] {
        assert!(rules.lines().any(|line| line == expected), "{rules}");
    }
}

#[test]
fn project_without_exposed_data_is_not_changed() {
    let ignored = project(&[
        (".hearth/secret", ""),
        (".env", ""),
        (".dockerignore", "\u{feff}.*"),
    ]);
    assert_eq!(protect(ignored.path()).unwrap(), "");
    let plain = project(&[(".env.example", ""), (".npmrc", "_authToken=${TOKEN}")]);
    assert_eq!(protect(plain.path()).unwrap(), "");
    assert!(!plain.path().join(".dockerignore").exists());
}

#[test]
fn credentials_are_excluded_unless_an_exception_names_them() {
    let secret = "API_TOKEN=sk_live_0123456789abcdef";
    let dir = project(&[
        (".env", secret),
        (".env.production", secret),
        ("api/.env", secret),
        (".npmrc", "//registry.npmjs.org/:_authToken=npm_0123"),
        (".dockerignore", "!.env\n!api\n"),
    ]);
    assert!(
        protect(dir.path())
            .unwrap()
            .contains("as in !.env.production")
    );
    let names = [".env", ".env.production", "api/.env", ".npmrc"];
    let ignored = names.map(|name| is_ignored(dir.path(), "Dockerfile", Path::new(name)));
    assert_eq!(ignored, [false, true, true, true]);
    assert_eq!(protect(dir.path()).unwrap(), "");
}

#[test]
fn ignore_file_in_utf16_is_refused() {
    for bytes in [&b"\xFF\xFE.\0*\0"[..], b".\0*\0"] {
        let dir = project(&[(".dockerignore", "")]);
        std::fs::write(dir.path().join(".dockerignore"), bytes).unwrap();
        assert!(protect(dir.path()).unwrap_err().message.contains("UTF-16"));
    }
}
