//! The settings that a command is about to write, and the places of its files.

use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};

use config::Settings;
use config::settings::{AwsSettings, Flags, Origin};
use toml::Value;

use super::settings_file::{self, Values};
use super::{SetupOptions, service};
use crate::etcd::process::QUOTA_BYTES;
use crate::layout::{self, Layout};
use crate::state::SharedSettings;
use crate::{Error, ports};

/// Leaves space for the number that is appended if the name is taken.
const DEFAULT_NAME_LEN_MAX: usize = 56;

/// The settings of a machine, before they are written.
#[derive(Debug, Clone)]
pub(super) struct SettingsDraft {
    pub(super) is_service: bool,
    pub(super) settings_file: PathBuf,
    pub(super) ca_file: PathBuf,
    pub(super) admin_token_file: PathBuf,
    pub(super) layout: Layout,
    /// The settings currently in the file.
    pub(super) before: Settings,
    values: Values,
    /// The keys that the user set in the file or on the command line.
    chosen: Vec<String>,
    /// The keys set on the command line.
    given: Vec<String>,
}

impl SettingsDraft {
    /// Reads the settings that the machine has, and adds those of `--set` and `--name`. Changes no file.
    pub(super) fn open(target: &SetupOptions) -> Result<Self, Error> {
        let (directory, data_dir) = match &target.dir {
            Some(dir) => {
                let dir =
                    std::path::absolute(dir).map_err(|error| Error::file("use", dir, error))?;
                // The data directory of a single node may be the directory itself.
                let is_data_dir = dir.join("node-id").exists();
                (
                    dir.clone(),
                    if is_data_dir { dir } else { dir.join("data") },
                )
            }
            None => {
                service::check_available()?;
                (service::SETTINGS_DIR.into(), service::DATA_DIR.into())
            }
        };
        let settings_file = directory.join("node.toml");
        let text = layout::read(&settings_file)?;
        let before = Settings::load_in(
            &data_dir,
            text.as_ref().map(|_| settings_file.as_path()),
            &Flags::new(),
        )?;
        let table = text
            .unwrap_or_default()
            .parse()
            .map_err(|error| Error::file("read", &settings_file, error))?;
        let mut draft = Self {
            is_service: target.dir.is_none(),
            ca_file: directory.join("ca.pem"),
            admin_token_file: directory.join("admin-token"),
            settings_file,
            layout: Layout::new(&data_dir),
            before,
            values: settings_file::flatten(table),
            chosen: Vec::new(),
            given: target.settings.iter().map(|(key, _)| key.clone()).collect(),
        };
        for (key, text) in &target.settings {
            draft
                .values
                .extend(Settings::parse_flag(key, text).map(settings_file::flatten)?);
        }
        draft.values.extend(
            target
                .name
                .iter()
                .map(|name| ("node.name".to_owned(), name.as_str().into())),
        );
        draft.chosen = draft.values.keys().cloned().collect();
        let data_dir = draft.text("node.data_dir").map_or(data_dir, PathBuf::from);
        draft.layout = Layout::new(
            &std::path::absolute(&data_dir)
                .map_err(|error| Error::file("use", &data_dir, error))?,
        );
        Ok(draft)
    }

    pub(super) fn is_chosen(&self, key: &str) -> bool {
        self.chosen.iter().any(|chosen| chosen == key)
    }

    pub(super) fn text(&self, key: &str) -> Option<&str> {
        self.values.get(key).and_then(Value::as_str)
    }

    pub(super) fn set(&mut self, key: &str, value: impl Into<Value>) {
        self.values.insert(key.to_owned(), value.into());
    }

    fn set_path(&mut self, key: &str, path: &Path) {
        self.set(key, path.to_string_lossy().as_ref());
    }

    fn set_default(&mut self, key: &str, value: impl Into<Value>) {
        self.values
            .entry(key.to_owned())
            .or_insert_with(|| value.into());
    }

    /// Rejects a machine that belongs to a manually configured cluster.
    pub(super) fn reject_manual_cluster(&self) -> Result<(), Error> {
        if self.before.store.etcd.is_used() && !self.before.machine.managed {
            let cause = format!(
                "this machine belongs to a cluster that was set up by hand: {} already configures etcd",
                self.settings_file.display()
            );
            return Err(Error::conflict(
                cause,
                "you can keep using that cluster as it is; to leave it, move that file and the data directory elsewhere",
            ));
        }
        Ok(())
    }

    /// Sets the node's name, addresses and security settings.
    pub(super) async fn describe_machine(&mut self, target: &SetupOptions) -> Result<(), Error> {
        self.set_default("node.name", default_name());
        let advertise = target
            .advertise
            .as_deref()
            .or_else(|| self.text("node.advertise"))
            .map(|host| host.trim_matches(['[', ']']).to_owned());
        let advertise = advertise.ok_or_else(|| {
            Error::invalid(
                "--advertise is missing",
                "set it to the address at which other machines can reach this one",
            )
        })?;
        let mut named = Settings::default();
        named.node.advertise = Some(advertise.clone());
        named.validate().map_err(|_| {
            let cause = format!("--advertise is {advertise:?}, expected an address or a host name without scheme and port");
            Error::invalid(cause, "set it to the address at which other machines can reach this one")
        })?;
        if target.listen.is_some()
            || !self.before.machine.managed
            || self.before.node.advertise.as_ref() != Some(&advertise)
        {
            self.bind_ports(target, &advertise).await?;
        }
        self.set("node.advertise", advertise);
        let layout = self.layout.clone();
        self.set_path("node.data_dir", &layout.data_dir);
        self.set_path("cluster.secret_file", &layout.secret);
        self.set_path("auth.admin_token_file", &layout.local_token);
        self.set_path("machine.ca_file", &self.ca_file.clone());
        self.set("machine.managed", true);
        self.set("auth.mode", "required");
        if !target.settings.iter().any(|(key, _)| key == "auth.sign_up")
            && !self.before.machine.managed
        {
            self.set("auth.sign_up", "admin");
        }
        // An existing certificate stays in use for the client ports.
        if self.text("tls.cert_file").is_none() {
            self.set_path("tls.cert_file", &layout.certificate);
            self.set_path("tls.key_file", &layout.key);
        }
        // Each rotation step waits for these intervals.
        self.set_default("tls.reload_interval", "1s");
        self.set_default("cluster.secret_reload_interval", "1s");
        Ok(())
    }

    /// Sets client listeners to all addresses, and the peer listener to the advertised one. Port numbers do not change.
    async fn bind_ports(&mut self, target: &SetupOptions, advertise: &str) -> Result<(), Error> {
        let (clients, peers) = match target.listen {
            Some(host) => (host, host),
            None => own_address(advertise)
                .await
                .map(|host| (ports::unspecified(host), host))?,
        };
        let listen = self.before.listen.clone();
        for (key, before, host) in [
            ("listen.functions", listen.functions, clients),
            ("listen.events", listen.events, clients),
            ("listen.config", listen.config, clients),
            ("listen.peer", listen.peer, peers),
        ] {
            let is_kept = target.listen.is_none()
                && key != "listen.peer"
                && !before.ip().is_loopback()
                && !self.before.machine.managed;
            if !is_kept && !target.settings.iter().any(|(set, _)| set == key) {
                self.set(key, SocketAddr::new(host, before.port()).to_string());
            }
        }
        for (key, before) in listen.domain_listeners() {
            if target.listen.is_some() && !self.given.iter().any(|given| given == key) {
                self.set(key, SocketAddr::new(clients, before.port()).to_string());
            }
        }
        if !self.before.machine.managed {
            self.use_if_free("listen.http", 80);
            self.use_if_free("listen.https", 443);
        }
        Ok(())
    }

    /// Enables a domain listener on the events API's address, unless that is loopback or the port is unavailable.
    fn use_if_free(&mut self, key: &str, port: u16) {
        let address_of = |key: &str| self.text(key)?.parse::<SocketAddr>().ok();
        let Some(events) = address_of("listen.events") else {
            return;
        };
        let keys = self.values.keys().filter(|key| key.starts_with("listen."));
        let is_used = keys
            .filter_map(|key| address_of(key.as_str()))
            .any(|other| other.port() == port);
        // The IPv6 wildcard also accepts IPv4, unless the machine is configured otherwise.
        let both = SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), port);
        let address = if events.ip().is_unspecified() && has_dual_stack_sockets() {
            both
        } else {
            SocketAddr::new(events.ip(), port)
        };
        if !is_used && !address.ip().is_loopback() && TcpListener::bind(address).is_ok() {
            self.set_default(key, address.to_string());
        }
    }

    /// Points the node to the etcd that the cluster runs.
    pub(super) fn use_own_etcd(&mut self) {
        let layout = self.layout.clone();
        self.set_path("store.etcd.endpoints_file", &layout.endpoints);
        self.set_path("store.etcd.ca_file", &layout.trust);
        self.set_path("store.etcd.cert_file", &layout.certificate);
        self.set_path("store.etcd.key_file", &layout.key);
        self.set_default("queue.storage_max", format!("{}GiB", QUOTA_BYTES >> 30));
    }

    /// Collects the settings for other machines, with the files that they name.
    pub(super) fn shared_settings(&self) -> Result<SharedSettings, Error> {
        settings_file::collect_shared(self.values.iter().filter(|(key, _)| self.is_chosen(key)))
    }

    /// Adopts the cluster's settings. This machine's own values take precedence, except for those that locate the
    /// store. The command line can still override the credentials of a shared etcd.
    pub(super) fn take_over(&mut self, shared: &SharedSettings, is_etcd_shared: bool) {
        let given = self.given.clone();
        let is_credential =
            |key: &str| key != "store.etcd.prefix" && given.iter().any(|given| given == key);
        let names_store = |key: &str| {
            key == "cluster.id" || (key.starts_with("store.etcd.") && !is_credential(key))
        };
        self.values.retain(|key, _| !names_store(key));
        let paths = shared.files.keys().map(|key| {
            (
                key.clone(),
                self.layout
                    .shared_files
                    .join(key)
                    .to_string_lossy()
                    .as_ref()
                    .into(),
            )
        });
        for (key, value) in shared
            .values
            .clone()
            .into_iter()
            .chain(paths)
            .collect::<Vec<_>>()
        {
            if names_store(&key) || key == "auth.sign_up" || !self.is_chosen(&key) {
                self.set(&key, value);
            }
        }
        if !is_etcd_shared {
            self.use_own_etcd();
        }
    }

    /// Checks the settings, and returns them as the node will read them.
    pub(super) fn settings(&self) -> Result<Settings, Error> {
        let settings = Settings::parse(&settings_file::render(&self.values), Origin::Flag)?;
        if self.is_service {
            service::user(&settings)?;
        }
        Ok(settings)
    }

    /// Returns this command's AWS settings, including environment variables, which are never written to the file.
    pub(super) fn aws(&self, target: &SetupOptions) -> Result<AwsSettings, Error> {
        let given = target.settings.iter();
        let given = given.filter(|(key, _)| key.starts_with("aws."));
        let flags: Flags = given
            .map(|(key, text)| (key.clone(), text.as_str().into()))
            .collect();
        let file = Some(self.settings_file.as_path()).filter(|file| file.exists());
        Ok(Settings::load_in(&self.layout.data_dir, file, &flags)?.aws)
    }

    /// Returns the settings. Shared files that this machine does not have yet are written to `scratch` and referenced
    /// there.
    pub(super) fn settings_with_files(
        &self,
        shared: &SharedSettings,
        scratch: &Path,
    ) -> Result<Settings, Error> {
        let mut draft = self.clone();
        for (key, content) in &shared.files {
            let path = self.layout.shared_files.join(key);
            if self.text(key).map(Path::new) == Some(path.as_path()) && !path.exists() {
                layout::create_directory(scratch)?;
                layout::write(&scratch.join(key), content)?;
                draft.set_path(key, &scratch.join(key));
            }
        }
        draft.settings()
    }

    /// Writes the settings and returns whether they changed. A hand-written file is backed up first, with its comments.
    pub(super) fn write(&self) -> Result<bool, Error> {
        let path = &self.settings_file;
        let before = layout::read(path)?;
        let table = before.as_ref().and_then(|text| text.parse().ok());
        if table.is_some_and(|table| settings_file::flatten(table) == self.values) {
            return Ok(false);
        }
        if let Some(text) = before.filter(|_| !self.before.machine.managed) {
            layout::write(&path.with_extension("toml.before-cluster"), &text)?;
        }
        layout::write(path, &settings_file::render(&self.values)).map(|()| true)
    }
}

/// Resolves a host to one of this machine's addresses.
async fn own_address(host: &str) -> Result<IpAddr, Error> {
    let found = tokio::net::lookup_host((host, 0)).await;
    let found = found.map_err(|error| {
        Error::invalid(
            format!("--advertise is {host:?}, which cannot be resolved: {error}"),
            "use an IP address",
        )
    })?;
    let own = found
        .into_iter()
        .find(|address| UdpSocket::bind(address).is_ok())
        .map(|address| address.ip());
    match own {
        // Debian resolves the machine's own host name to a loopback address.
        Some(address)
            if address.is_loopback() && host != "localhost" && host.parse::<IpAddr>().is_err() =>
        {
            Err(Error::invalid(
                format!("--advertise is {host}, which this machine resolves to {address}"),
                "use an IP address that other machines can reach, or add --listen 0.0.0.0",
            ))
        }
        Some(address) => Ok(address),
        None => Err(Error::invalid(
            format!("--advertise is {host}, expected an address of this machine"),
            "`ip address` lists them; behind NAT, add --listen 0.0.0.0",
        )),
    }
}

/// Whether the kernel has IPv6, and its sockets take both families.
fn has_dual_stack_sockets() -> bool {
    std::fs::read_to_string("/proc/sys/net/ipv6/bindv6only").is_ok_and(|value| value.trim() == "0")
}

/// The first label of the machine's host name.
fn default_name() -> String {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let label = host
        .chars()
        .take_while(|letter| letter.is_ascii_alphanumeric() || *letter == '-');
    let label: String = label
        .skip_while(|letter| *letter == '-')
        .take(DEFAULT_NAME_LEN_MAX)
        .collect();
    if label.is_empty() {
        "node".to_owned()
    } else {
        label.to_ascii_lowercase()
    }
}
