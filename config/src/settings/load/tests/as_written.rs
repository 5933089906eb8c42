//! Settings as people and other programs write them.

use super::*;

#[test]
fn misspelled_setting_suggests_the_nearest_name() {
    for (variable, expected) in [
        ("HEARTH_NODE__NAM", "HEARTH_NODE__NAME"),
        ("HEARTH_NODE_NAME", "HEARTH_NODE__NAME"),
        ("HEARTH_AUHT__MODE", "HEARTH_AUTH__MODE"),
    ] {
        let message = refused("", &[(variable, "x")], &[]);
        assert!(
            message.ends_with(&format!("; the nearest is {expected}")),
            "{message}"
        );
    }
    let message = refused("[store.etcd]\npasswrd = \"hunter2\"", &[], &[]);
    assert!(
        message.ends_with("; the nearest is store.etcd.password"),
        "{message}"
    );
    let message = refused("[node]\ncolour = 3", &[], &[]);
    assert!(!message.contains("the nearest"), "{message}");
}

#[test]
fn variables_of_a_service_named_hearth_change_nothing() {
    let variables = [
        ("HEARTH_PORT", "tcp://10.0.0.11:3000"),
        ("HEARTH_SERVICE_HOST", "10.0.0.11"),
        ("HEARTH_PORT_3000_TCP", "tcp://10.0.0.11:3000"),
        ("HEARTH_NODE__NAME", "n7"),
    ];
    let settings = load("", &variables, &[]).unwrap();
    assert_eq!(settings.node.name, "n7");
    assert_eq!(
        settings.listen.functions,
        Settings::default().listen.functions
    );
}

#[test]
fn settings_files_of_windows_editors_are_read() {
    let text = "[node]\r\nname = \"n7\"\r\n";
    let utf16 = text.encode_utf16().flat_map(u16::to_le_bytes);
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("hearth.toml");
    let read = |bytes: &[u8]| {
        std::fs::write(&path, bytes).unwrap();
        Settings::merge(None, Some(&path), std::iter::empty(), &Flags::new())
    };
    let with_mark: Vec<u8> = [0xFF, 0xFE].into_iter().chain(utf16).collect();
    for bytes in [[b"\xEF\xBB\xBF", text.as_bytes()].concat(), with_mark] {
        assert_eq!(read(&bytes).unwrap().node.name, "n7");
    }
    let message = read(b"[node]\nname = \"\xE4\"").unwrap_err().to_string();
    assert!(message.contains("it is not UTF-8"), "{message}");
}

#[test]
fn list_may_begin_with_an_ipv6_address() {
    for text in ["[fd00::1]:7400, b:2", r#"["[fd00::1]:7400", "b:2"]"#] {
        let variables = [
            ("HEARTH_CLUSTER__SECRET_FILE", "/run/secret"),
            ("HEARTH_STORE__ETCD__ENDPOINTS", "http://a:1"),
            ("HEARTH_CLUSTER__SEEDS", text),
        ];
        let seeds = load("", &variables, &[]).unwrap().cluster.seeds;
        assert_eq!(seeds, ["[fd00::1]:7400", "b:2"], "{text}");
    }
}

#[test]
fn quoted_key_of_a_flag_means_the_same_as_in_the_file() {
    for key in [r#"node.labels."example.com/disk""#, "node.'labels'.'a.b'"] {
        let line = format!("{key} = 'ssd'");
        let of_flag = load("", &[], &[(key, json!("ssd"))]).unwrap();
        assert_eq!(
            of_flag.node.labels,
            load(&line, &[], &[]).unwrap().node.labels
        );
        assert_eq!(
            Settings::parse_flag(key, "ssd").unwrap(),
            line.parse().unwrap()
        );
    }
    let message = refused("", &[], &[("node.labels.\"a.b", json!("ssd"))]);
    assert!(message.contains("quotes around a whole name"), "{message}");
}
