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
fn sign_up_is_exposed_only_when_open_and_off_loopback() {
    assert!(exposes_sign_up(EXPOSED));
    assert!(!exposes_sign_up("auth.mode = \"required\""));
    let closed = format!("{EXPOSED}auth.sign_up = \"admin\"");
    assert!(!exposes_sign_up(&closed));
}

#[test]
fn production_set_ups_close_sign_up() {
    let packaged = format!("{EXPOSED}{}", project_file("deploy/node.toml"));
    assert!(!exposes_sign_up(&packaged));
    let compose = project_file("docker-compose.cluster.yml");
    assert!(compose.contains("HEARTH_AUTH__SIGN_UP: admin"));
    let page = project_file("docs/get-started/install.md")
        + &project_file("docs/operate/cluster.md")
        + &project_file("docs/operate/manual-cluster.md");
    for example in page.split("```").skip(1).step_by(2) {
        let is_set_up = example.contains("auth.mode = \"required\"")
            || example.contains("docker run --detach --name hearth ");
        let is_closed = example.contains("auth.sign_up = \"admin\"")
            || example.contains("HEARTH_AUTH__SIGN_UP=admin");
        assert!(!is_set_up || is_closed, "{example}");
    }
}
