//! `hearth certificate …`: the certificates of domains, and ACME.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use protocol::certificate::{AcmeReport, AcmeSettings, LETS_ENCRYPT};
use protocol::event::rfc3339;
use serde_json::{Value, json};

use crate::api::{Api, Call, paths};
use crate::console::Console;
use crate::failure::Failure;
use crate::options::Options;
use crate::records::{self, List, fetch_or_print, text};

#[derive(Debug, Clone, Subcommand)]
pub enum CertificateCommand {
    /// List the certificates for the space's domains
    List,
    /// Upload a certificate for a host; it takes precedence over one from ACME
    Upload(UploadArgs),
    /// Remove an uploaded certificate
    Remove(HostArgs),
    /// Retry a failed certificate order, no sooner than a minute after the failure
    Retry(HostArgs),
    /// Manage automatic certificates (admins only)
    #[command(subcommand)]
    Acme(AcmeCommand),
}

#[derive(Debug, Clone, Subcommand)]
pub enum AcmeCommand {
    /// Order and renew certificates for all domains; this accepts the CA's terms of service
    Enable(EnableArgs),
    /// Show whether and where the cluster orders certificates
    Show,
    /// Stop ordering and renewing certificates
    Disable,
}

/// Arguments of the commands that name a host.
#[derive(Debug, Clone, Args)]
pub struct HostArgs {
    /// Host of a domain, such as shop.example.com
    #[arg(value_name = "HOST")]
    host: String,
}

#[derive(Debug, Clone, Args)]
pub struct UploadArgs {
    /// Host of a domain, such as shop.example.com
    #[arg(value_name = "HOST")]
    host: String,

    /// PEM file with the host's certificate, followed by any intermediate certificates
    #[arg(long, value_name = "FILE")]
    chain: PathBuf,

    /// PEM file with the private key, `-` for standard input
    #[arg(long, value_name = "FILE")]
    key: PathBuf,
}

#[derive(Debug, Clone, Args)]
pub struct EnableArgs {
    /// Contact email address for the ACME account
    #[arg(long, value_name = "ADDRESS")]
    email: String,

    /// ACME directory of the certificate authority [default: the current one, or Let's Encrypt]
    #[arg(long, value_name = "URL")]
    directory: Option<String>,

    /// PEM file with the CA certificates to trust for the ACME directory [default: unchanged for the same directory, or each node's system certificates]
    #[arg(long, value_name = "FILE")]
    directory_ca: Option<PathBuf>,
}

/// Runs one of the subcommands.
///
/// # Errors
/// When a file cannot be read, the request fails, or the node rejects it.
pub(crate) async fn run(
    options: &Options,
    command: &CertificateCommand,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let space = &options.space;
    match command {
        CertificateCommand::List => list(options, console).await,
        CertificateCommand::Upload(UploadArgs { host, chain, key }) => {
            let chain = console.read_text(chain)?;
            let key = console.read_text(key)?;
            let body = json!({"chain": chain, "key": key});
            let call = paths::certificate(space, host).put().json(&body);
            writeln!(
                console.err,
                "setting the certificate of {host} in space {space}; it replaces any earlier upload"
            )?;
            let describe = |status: &Value| {
                let end = time(&status["expiresAtMs"]);
                format!("uploaded the certificate of {host}; it expires at {end}")
            };
            send(options, call, describe, console).await
        }
        CertificateCommand::Remove(HostArgs { host }) => {
            let path = paths::certificate(space, host);
            let what = format!("the certificate of {host}");
            records::delete(options, path.delete(), &what, console).await
        }
        CertificateCommand::Retry(HostArgs { host }) => {
            let describe = |status: &Value| match time(&status["nextAttemptAtMs"]).as_str() {
                "" => format!("retrying the certificate order for {host}"),
                next => format!("the certificate order for {host} will be retried at {next}"),
            };
            let call = paths::retry_certificate(space, host).post();
            send(options, call, describe, console).await
        }
        CertificateCommand::Acme(command) => acme(options, command, console).await,
    }
}

async fn acme(
    options: &Options,
    command: &AcmeCommand,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let call = match command {
        AcmeCommand::Show => paths::acme().get(),
        AcmeCommand::Disable => paths::acme().delete(),
        AcmeCommand::Enable(args) => {
            let ca_file = args.directory_ca.as_ref();
            let mut directory_ca = ca_file.map(|file| console.read_text(file)).transpose()?;
            let mut directory = args.directory.clone();
            let current = Api::config(options)?.request(paths::acme().get()).await?;
            if let Some(current) = current.json::<AcmeReport>()?.acme
                && directory
                    .as_ref()
                    .is_none_or(|url| *url == current.directory)
            {
                directory = Some(current.directory);
                directory_ca = directory_ca.or(current.directory_ca);
            }
            paths::acme().put().json(&AcmeSettings {
                email: args.email.clone(),
                directory: directory.unwrap_or_else(|| LETS_ENCRYPT.to_owned()),
                directory_ca,
            })
        }
    };
    let response = Api::config(options)?.request(call).await?;
    if response.is_unchanged() {
        writeln!(console.err, "nothing changed: ACME was not enabled")?;
    }
    let report = match command {
        AcmeCommand::Disable => AcmeReport { acme: None },
        _ => response.json::<AcmeReport>()?,
    };
    if options.json {
        return Ok(console.json(&json!(report).to_string())?);
    }
    let state = match report.acme {
        Some(acme) => format!(
            "certificates are ordered from {} for {}",
            acme.directory, acme.email
        ),
        None => "no certificates are ordered; to enable ACME, run `hearth certificate acme enable`"
            .to_owned(),
    };
    Ok(console.text(&state)?)
}

/// Sends a request, and prints the status of the certificate as JSON or as a sentence.
async fn send(
    options: &Options,
    call: Call,
    describe: impl FnOnce(&Value) -> String,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    if let Some(status) = fetch_or_print(options, call, console).await? {
        console.text(&describe(&status))?;
    }
    Ok(())
}

async fn list(options: &Options, console: &mut Console<'_>) -> Result<(), Failure> {
    let list = List {
        path: paths::certificates(&options.space),
        member: "certificates",
        none: format!("space {} has no domains", options.space),
        heading: ["HOST", "SOURCE", "STATE", "EXPIRES", "NEXT ORDER", "ERROR"],
        row,
    };
    list.print(options, console).await
}

fn row(status: &Value) -> [String; 6] {
    let next = status.get("nextAttemptAtMs");
    [
        text(&status["host"]),
        text(&status["source"]),
        text(&status["state"]),
        time(&status["expiresAtMs"]),
        next.or_else(|| status.get("renewsAtMs"))
            .map(time)
            .unwrap_or_default(),
        text(&status["error"]),
    ]
}

fn time(ms: &Value) -> String {
    ms.as_u64().map(rfc3339).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Server, check_ok, run_against};

    #[test]
    fn upload_sends_chain_and_key() {
        let dir = tempfile::tempdir().unwrap();
        let chain = dir.path().join("chain.pem");
        std::fs::write(&chain, "CHAIN").unwrap();
        let server = Server::new(&[("200 OK", &[], r#"{"expiresAtMs":1000}"#)]);
        let line = format!(
            "certificate upload shop.dev --chain {} --key -",
            chain.display()
        );
        check_ok(
            &run_against(&server.url, &line, "KEY", false),
            "uploaded the certificate of shop.dev; it expires at 1970-01-01T00:00:01.000Z\n",
        );
        let request = server.request();
        assert_eq!(request.line, "PUT /v1/spaces/default/certificates/shop.dev");
        let sent: Value = serde_json::from_str(&request.body).unwrap();
        assert_eq!(sent, json!({"chain": "CHAIN", "key": "KEY"}));
    }

    #[test]
    fn new_email_keeps_the_acme_directory_and_its_ca() {
        let current =
            json!({"email": "old@shop.dev", "directory": "https://ca.test", "directoryCa": "PEM"});
        let report = json!({ "acme": current }).to_string();
        for (option, directory, ca) in [
            ("", "https://ca.test", json!("PEM")),
            (
                "--directory https://other.test",
                "https://other.test",
                Value::Null,
            ),
        ] {
            let server = Server::new(&[("200 OK", &[], &report)]);
            server.run(&format!(
                "certificate acme enable --email new@shop.dev {option}"
            ));
            let sent: Value = serde_json::from_str(&server.last_request().body).unwrap();
            assert_eq!(sent["email"], "new@shop.dev");
            assert_eq!(
                (&sent["directory"], &sent["directoryCa"]),
                (&json!(directory), &ca)
            );
        }
    }

    #[test]
    fn row_shows_the_next_attempt_before_the_renewal() {
        let status = json!({"host": "shop.dev", "renewsAtMs": 1000, "nextAttemptAtMs": 2000, "error": "no A record"});
        assert_eq!(
            row(&status)[4..],
            ["1970-01-01T00:00:02.000Z", "no A record"]
        );
    }
}
