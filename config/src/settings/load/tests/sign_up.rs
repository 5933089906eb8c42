//! Detection of open sign-up, which none of the project's production configurations may expose.

use std::path::Path;

use super::load;

const EXPOSED: &str = "listen.functions = \"0.0.0.0:3000\"\nauth.mode = \"required\"\n";

fn project_file(name: &str) -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    std::fs::read_to_string(root.join(name)).unwrap()
}

fn exposes_sign_up(file: &str) -> bool {
    load(file, &[], &[]).unwrap().exposes_sign_up()
}

#[test]
fn sign_up_is_exposed_only_when_opened_and_off_loopback() {
    let open = "auth.sign_up = \"open\"";
    assert!(exposes_sign_up(&format!("{EXPOSED}{open}")));
    assert!(!exposes_sign_up(EXPOSED));
    assert!(!exposes_sign_up(open));
}

#[test]
fn production_set_ups_leave_sign_up_closed() {
    let packaged = format!("{EXPOSED}{}", project_file("deploy/node.toml"));
    assert!(!exposes_sign_up(&packaged));
    for name in [
        "Dockerfile",
        "docker-compose.cluster.yml",
        "docs/get-started/install.md",
        "docs/operate/cluster.md",
        "docs/operate/manual-cluster.md",
    ] {
        let text = project_file(name).to_lowercase();
        let opens = |line: &str| line.contains("sign_up") && line.contains("open");
        assert!(!text.lines().any(opens), "{name}");
    }
}
