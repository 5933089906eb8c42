//! Identity providers: programs of console/tests that start one, against three nodes with auth.

use cluster_tests::ports::Ports;
use cluster_tests::{Sandbox, browser, node};

async fn run(name: &str) -> String {
    let ports = Ports::reserve();
    let secret = tempfile::NamedTempFile::new().expect("create a file");
    std::fs::write(&secret, "client-secret\n").expect("write the secret");
    let issuer = format!("http://127.0.0.1:{}", ports.take());
    let redirect_url = format!("http://127.0.0.1:{}/api/v1/oidc/callback", ports.take());
    let builder = Sandbox::builder()
        .nodes(3)
        .containers()
        .auth_required()
        .env("HEARTH_OUTBOUND__ALLOW", r#"["127.0.0.1"]"#)
        .env("HEARTH_OIDC__ISSUER", &issuer)
        .env("HEARTH_OIDC__CLIENT_ID", "hearth")
        .env(
            "HEARTH_OIDC__CLIENT_SECRET_FILE",
            &secret.path().to_string_lossy(),
        )
        .env("HEARTH_OIDC__REDIRECT_URL", &redirect_url)
        .env("HEARTH_OIDC__ADMIN_GROUPS", r#"["ops"]"#);
    let sandbox = builder.start().await;
    let mut command = crate::console::command(name, &sandbox);
    command
        .env("ISSUER", issuer)
        .env("REDIRECT_URL", redirect_url)
        .env("CLIENT_SECRET", "client-secret")
        .env("PROGRAM", node::hearth().get_program());
    browser::printed_by(name, command).await
}

#[tokio::test(flavor = "multi_thread")]
async fn heavy_people_sign_in_through_the_provider() {
    println!("{}", run("sign-in.js").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn heavy_job_deploys_routes_that_require_tokens() {
    println!("{}", run("foreign-tokens.js").await);
}
