//! Builds the URLs of a node's APIs, for remote clients and for local commands.

use std::fs::File;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use cli::{LocalNode, LocalSettings};
use config::Settings;
use config::settings::Flags;
use protocol::api::NodeAddresses;

/// The settings file of the packaged systemd service.
const SERVICE_SETTINGS_FILE: &str = "/etc/hearth/node.toml";

/// Reads the settings of the node on this machine, for commands that were given no address.
pub fn local_settings() -> LocalSettings {
    match std::env::var_os("HEARTH_SETTINGS_FILE").filter(|file| !file.is_empty()) {
        Some(file) => read(Path::new(&file), true),
        None => read(Path::new(SERVICE_SETTINGS_FILE), false),
    }
}

/// Describes how commands with `--dev` reach a development node, given its bound addresses.
pub(crate) fn dev_node(settings: &Settings, listeners: [SocketAddr; 3]) -> LocalNode {
    // Commands may run in another directory.
    let absolute = |file: PathBuf| std::path::absolute(&file).unwrap_or(file);
    let node = node_at(settings, listeners, true);
    LocalNode {
        cert_files: node.cert_files.into_iter().map(absolute).collect(),
        token_file: settings.auth.admin_token_file.clone().map(absolute),
        data_dir: absolute(node.data_dir),
        ..node
    }
}

/// Returns the URLs to advertise to clients, given the bound addresses of the functions, events and config APIs.
pub(crate) fn advertised(settings: &Settings, listeners: [SocketAddr; 3]) -> NodeAddresses {
    urls(settings, listeners, |ip| {
        let is_peer_address = !ip.is_loopback() && ip == settings.listen.peer.ip();
        let advertised = settings.node.advertise.clone();
        advertised
            .filter(|_| ip.is_unspecified() || is_peer_address)
            .unwrap_or_else(|| ip.to_string())
    })
}

fn read(file: &Path, is_selected: bool) -> LocalSettings {
    if !is_selected
        && File::open(file).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
    {
        return LocalSettings::Unreadable(file.to_owned());
    }
    let data_dir = Path::new(cli::SERVICE_DATA_DIR);
    let settings = Settings::load_in(data_dir, Some(file), &Flags::new());
    match settings.map(|settings| local_node(&settings, is_selected)) {
        Ok(Some(node)) => LocalSettings::Found(Box::new(node)),
        Err(error) if is_selected => LocalSettings::Unusable {
            file: file.to_owned(),
            cause: error.to_string(),
        },
        Ok(None) | Err(_) => LocalSettings::Missing,
    }
}

/// Describes how local commands reach the node. Returns `None` if the OS picks one of its ports.
fn local_node(settings: &Settings, is_selected: bool) -> Option<LocalNode> {
    let listen = &settings.listen;
    let listeners = [listen.functions, listen.events, listen.config];
    if listeners.iter().any(|listener| listener.port() == 0) {
        return None;
    }
    Some(node_at(settings, listeners, is_selected))
}

fn node_at(settings: &Settings, listeners: [SocketAddr; 3], is_selected: bool) -> LocalNode {
    let tls = &settings.tls;
    let machine = &settings.machine;
    let addresses = urls(settings, listeners, |ip| {
        if ip.is_unspecified() || ip == IpAddr::V4(Ipv4Addr::LOCALHOST) {
            return Ipv4Addr::LOCALHOST.to_string();
        }
        // The cluster's CA issues the certificate only for the advertised host.
        let advertised = settings.node.advertise.clone();
        advertised
            .filter(|_| machine.managed)
            .unwrap_or_else(|| ip.to_string())
    });
    let certificates = [tls.functions(), tls.events(), tls.config()];
    let certificates = certificates.into_iter().flatten();
    let token_file = settings.auth.admin_token_file.clone();
    LocalNode {
        addresses,
        ca_file: machine.ca_file.clone(),
        cert_files: certificates
            .map(|files| PathBuf::from(files.certificate))
            .collect(),
        token_file: token_file.filter(|_| machine.managed),
        data_dir: settings.node.data_dir.clone(),
        overrides_default: is_selected || machine.managed,
        overrides_context: is_selected && machine.managed,
    }
}

fn urls(
    settings: &Settings,
    listeners: [SocketAddr; 3],
    host: impl Fn(IpAddr) -> String,
) -> NodeAddresses {
    let schemes = settings.tls.schemes();
    let urls: [String; 3] = std::array::from_fn(|at| {
        let scheme = schemes[at];
        let port = listeners[at].port();
        let host = host(listeners[at].ip());
        match host.parse::<IpAddr>() {
            Ok(ip) => format!("{scheme}://{}", SocketAddr::new(ip, port)),
            Err(_) => format!("{scheme}://{host}:{port}"),
        }
    });
    urls.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(advertise: &str, peer: &str, config: &str) -> Settings {
        let mut settings = Settings::default();
        settings.node.advertise = Some(advertise.to_owned());
        settings.listen.peer = peer.parse().unwrap();
        settings.listen.config = config.parse().unwrap();
        settings
    }

    #[test]
    fn advertised_host_replaces_only_addresses_that_it_stands_for() {
        for (advertise, peer, config, expected) in [
            ("n1", "0.0.0.0:7400", "0.0.0.0:1", "http://n1:1"),
            ("n1", "10.0.0.1:7400", "10.0.0.1:1", "http://n1:1"),
            ("n1", "10.0.0.1:7400", "10.0.1.1:1", "http://10.0.1.1:1"),
            ("n1", "10.0.0.1:7400", "127.0.0.1:1", "http://127.0.0.1:1"),
            ("fd00::1", "[::]:7400", "[::]:1", "http://[fd00::1]:1"),
        ] {
            let settings = settings(advertise, peer, config);
            let found = advertised(&settings, [settings.listen.config; 3]);
            assert_eq!(found.api, expected);
        }
    }

    #[test]
    fn only_managed_node_gives_its_token_to_commands() {
        let mut settings = settings("n1", "10.0.0.1:7400", "10.0.0.1:4001");
        settings.listen.functions = "0.0.0.0:3001".parse().unwrap();
        settings.tls.cert_file = Some("node.pem".into());
        settings.tls.key_file = Some("node.key".into());
        settings.auth.admin_token_file = Some("token".into());
        let by_hand = local_node(&settings, false).unwrap();
        assert_eq!(by_hand.addresses.api, "https://10.0.0.1:4001");
        assert_eq!(by_hand.addresses.functions_api, "https://127.0.0.1:3001");
        assert_eq!(by_hand.token_file, None);

        settings.machine.managed = true;
        let managed = local_node(&settings, false).unwrap();
        assert_eq!(managed.addresses.api, "https://n1:4001");
        assert_eq!(managed.token_file, Some("token".into()));
    }

    #[test]
    fn only_selected_managed_node_overrides_the_context() {
        for (is_selected, is_managed, expected) in [
            (true, true, true),
            (true, false, false),
            (false, true, false),
        ] {
            let mut settings = Settings::default();
            settings.machine.managed = is_managed;
            let node = local_node(&settings, is_selected).unwrap();
            assert_eq!(node.overrides_context, expected);
        }
    }

    #[test]
    fn unusable_settings_are_ignored_unless_they_are_selected() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("node.toml");
        let check = |expected: &str| {
            assert!(matches!(read(&file, false), LocalSettings::Missing));
            match read(&file, true) {
                LocalSettings::Unusable { cause, .. } => {
                    assert!(cause.contains(expected), "{cause}");
                }
                other => panic!("{other:?}"),
            }
        };
        check("No such file");
        std::fs::write(&file, "listen.config = 7").unwrap();
        check("listen.config");
        std::fs::write(&file, "listen.config = \"127.0.0.1:0\"").unwrap();
        assert!(matches!(read(&file, true), LocalSettings::Missing));
    }
}
