//! The connection to NATS: credentials, TLS, and its log messages.

use std::path::Path;
use std::time::Duration;

use async_nats::{Client, ConnectOptions, Event, ServerAddr};
use config::settings::JetStreamSettings;
use support::Backoff;

use super::OpenError;

/// The pauses between attempts to connect.
const BACKOFF: Backoff = Backoff::capped(Duration::from_millis(6), Duration::from_millis(500));
/// The number of requests that may wait for the connection's task.
const REQUESTS: usize = 2_048;

/// Creates a client. It connects in the background, so a server that is down does not keep a node from starting.
///
/// # Errors
/// [`OpenError::Setting`] when a file cannot be read, or its content cannot be used.
pub(super) async fn client(settings: &JetStreamSettings, name: &str) -> Result<Client, OpenError> {
    let options = ConnectOptions::new()
        .name(name)
        .retry_on_initial_connect()
        .client_capacity(REQUESTS)
        .connection_timeout(settings.operation_timeout)
        // The client reconnects after two pings without an answer.
        .ping_interval((settings.session_timeout / 5).min(std::time::Duration::from_secs(1)))
        .reconnect_delay_callback(pause)
        .event_callback(async |event| log_event(&event));
    connect(options, settings).await
}

/// Returns the current client addresses of the NATS cluster. This opens a new connection, because a client only knows
/// the addresses from when it connected.
pub(super) async fn announced_servers(
    settings: &JetStreamSettings,
) -> Result<Vec<String>, OpenError> {
    let client = connect(ConnectOptions::new().name("hearth-lookup"), settings).await?;
    Ok(client.server_info().connect_urls)
}

async fn connect(
    options: ConnectOptions,
    settings: &JetStreamSettings,
) -> Result<Client, OpenError> {
    let servers = settings.servers.iter().map(|server| {
        let parsed = server.parse::<ServerAddr>();
        parsed.map_err(|error| setting_error("servers", server, &error))
    });
    let servers: Vec<ServerAddr> = servers.collect::<Result<_, _>>()?;
    let options = configure_credentials(options, settings)?;
    let options = configure_tls(options, settings)?;
    options
        .connect(servers)
        .await
        .map_err(|error| OpenError::Connect(error.to_string()))
}

fn configure_credentials(
    mut options: ConnectOptions,
    settings: &JetStreamSettings,
) -> Result<ConnectOptions, OpenError> {
    if let (Some(user), Some(password)) = (&settings.user, &settings.password) {
        options = options.user_and_password(user.clone(), password.expose().to_owned());
    }
    if let Some(token) = &settings.token {
        options = options.token(token.expose().to_owned());
    }
    if let Some(seed) = &settings.nkey {
        options = options.nkey(seed.expose().to_owned());
    }
    if let Some(path) = &settings.creds_file {
        options = support::input::read_text(path)
            .and_then(|text| options.credentials(&text))
            .map_err(|error| setting_error("creds_file", &path.display().to_string(), &error))?;
    }
    Ok(options)
}

/// The client reads these files whenever it connects. Reading them here reports a missing one at once.
fn configure_tls(
    mut options: ConnectOptions,
    settings: &JetStreamSettings,
) -> Result<ConnectOptions, OpenError> {
    if let Some(path) = &settings.ca_file {
        check_pem("ca_file", path)?;
        options = options.add_root_certificates(path.clone());
    }
    if let (Some(certificate), Some(key)) = (&settings.cert_file, &settings.key_file) {
        check_pem("cert_file", certificate)?;
        check_pem("key_file", key)?;
        options = options.add_client_certificate(certificate.clone(), key.clone());
    }
    // NATS announces its other servers by IP address, and each server's certificate must name that address.
    let options = options.verify_discovered_servers_by_ip();
    if settings.ca_file.is_some() || settings.cert_file.is_some() {
        Ok(options.require_tls(true))
    } else {
        // Otherwise one `tls://` URL would require TLS of all servers.
        Ok(options.tls_optional())
    }
}

/// Checks a file's text encoding, because the NATS client reads it as is.
fn check_pem(key: &'static str, path: &Path) -> Result<(), OpenError> {
    support::input::require_plain_utf8(path)
        .map_err(|error| setting_error(key, &path.display().to_string(), &error))
}

fn setting_error(key: &'static str, value: &str, error: &std::io::Error) -> OpenError {
    OpenError::Setting {
        key,
        value: value.to_owned(),
        why: error.to_string(),
    }
}

fn pause(attempts: usize) -> Duration {
    BACKOFF.pause_at(u32::try_from(attempts).unwrap_or(u32::MAX))
}

fn log_event(event: &Event) {
    match event {
        Event::Connected => tracing::info!("connected to NATS"),
        Event::Disconnected => {
            tracing::warn!(
                "the connection to NATS was lost: events are answered with 503 until it is back"
            );
        }
        Event::ServerError(error) => tracing::warn!(%error, "NATS reported an error"),
        Event::ClientError(error) => tracing::debug!(%error, "NATS cannot be reached"),
        event => tracing::debug!(%event, "NATS"),
    }
}
