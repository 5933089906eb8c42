//! `hearth cluster recover --from` for the backup of a node with the embedded store. The result is again a single node.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use config::Settings;
use config::settings::Origin;
use protocol::api::MachineSetup;

use super::draft::SettingsDraft;
use super::finish::StoppedNode;
use super::recover::{RestoreSource, time_note};
use super::settings_file::{self, Values};
use super::{SetupOptions, drill, service};
use crate::{Error, layout};

/// The file names in the snapshot. A file that a setting refers to is named after that setting.
const SETTINGS: &str = "node.toml";
const SECRET: &str = "secret";
const FILES: &str = "files";

/// A file in the data directory that keeps the node from running functions or sending requests.
const DRILL_MARKER: &str = "drill";

/// The entries of the data directory that a restore replaces or invalidates. The store comes last, because it completes
/// the restore.
const DATA: [&str; 9] = [
    "store-id",
    "functions.snapshot",
    "accounts.snapshot",
    "certificates.snapshot",
    "vault.key",
    FILES,
    SECRET,
    "queue",
    "store.redb",
];

/// The files that the backup of a single node needs besides its store and queue, by their names in the snapshot.
pub fn node_files(settings: &Settings, settings_file: Option<&Path>) -> Vec<(String, PathBuf)> {
    let values = settings_file::flatten(settings.to_toml().parse().unwrap_or_default());
    let named = values.iter().filter(|(key, _)| key.ends_with("_file"));
    let mut files: Vec<_> = named
        .filter_map(|(key, path)| Some((format!("{FILES}/{key}"), PathBuf::from(path.as_str()?))))
        .collect();
    files.extend(settings_file.map(|file| (SETTINGS.to_owned(), file.to_owned())));
    files.push((SECRET.to_owned(), settings.node.data_dir.join(SECRET)));
    files.retain(|(_, path)| path.is_file());
    files
}

/// Returns whether the data directory was restored from a single node's backup as a drill.
pub fn is_single_node_drill(data_dir: &Path) -> bool {
    data_dir.join(DRILL_MARKER).exists()
}

/// The restore of a single node on this machine.
#[derive(Debug)]
pub struct NodeRestore {
    draft: SettingsDraft,
    settings: Settings,
    target: SetupOptions,
    is_drill: bool,
}

impl NodeRestore {
    /// Reads the machine's settings without changing anything.
    ///
    /// # Errors
    /// Fails if an option or the settings file is invalid.
    pub fn open(target: &SetupOptions, is_drill: bool) -> Result<Self, Error> {
        let draft = SettingsDraft::open(target)?;
        let mut settings = draft.before.clone();
        settings.aws = draft.aws(target)?;
        settings.node.data_dir.clone_from(&draft.layout.data_dir);
        Ok(Self {
            draft,
            settings,
            target: target.clone(),
            is_drill,
        })
    }

    /// The settings with which a backup is read.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Checks that a single node's backup can be restored on this machine.
    ///
    /// # Errors
    /// Fails if the machine is in a cluster, its node is running, or a drill would replace its data.
    pub fn check(&self) -> Result<(), Error> {
        let layout = &self.draft.layout;
        let has_own_data =
            layout.embedded_store.exists() && !is_single_node_drill(&layout.data_dir);
        let cause = if layout.state.exists() || self.draft.before.store.etcd.is_used() {
            "this is the backup of a single node, but this machine is in a cluster"
        } else if self.is_drill && has_own_data {
            "this machine has a node, whose data a drill would replace"
        } else if layout.is_node_running() {
            return Err(layout.in_use());
        } else {
            return Ok(());
        };
        Err(drill::occupied(&self.draft, cause))
    }

    /// Replaces the machine's settings and data, keeping a copy, and starts the service.
    ///
    /// # Errors
    /// Fails if the settings are invalid or a file cannot be written.
    pub async fn finish(
        self,
        restored: &RestoreSource,
        cluster: &str,
    ) -> Result<MachineSetup, Error> {
        let draft = &self.draft;
        let source = &restored.snapshot;
        let text = settings_file::render_lines(&self.merge_settings(source, cluster)?);
        let settings = Settings::parse(&text, Origin::Flag)?;
        StoppedNode::ensure(draft).await?;
        let kept = self.replace_data(source, &text)?;
        let mut notes = if self.is_drill {
            drill::notes(restored)
        } else {
            Vec::from_iter(restored.taken_at_ms.map(time_note))
        };
        notes.extend(kept.map(|kept| {
            format!(
                "The previous settings and data stay in {} until you delete them.",
                kept.display()
            )
        }));
        notes.push("Backups do not include settings from flags and environment variables, so set those again.".to_owned());
        if self.is_drill {
            notes.push("The copy has the ports and logins of its original. On the same machine, give it another address with --listen.".to_owned());
        }
        if draft.is_service {
            service::resume(draft).await?;
        }
        let scheme = if settings.tls.cert_file.is_some() {
            "https"
        } else {
            "http"
        };
        Ok(MachineSetup {
            node: settings.node.name,
            is_running: draft.is_service,
            settings_file: draft.settings_file.display().to_string(),
            ca_file: String::new(),
            ca_hash: String::new(),
            api: format!("{scheme}://{}", settings.listen.config),
            admin_token_file: None,
            join_token: None,
            notes,
        })
    }

    /// The settings of the backup, with this machine's paths and the options of the command.
    fn merge_settings(&self, source: &Path, cluster: &str) -> Result<Values, Error> {
        let data_dir = &self.draft.layout.data_dir;
        let target = &self.target;
        let file = source.join(SETTINGS);
        let table = layout::read(&file)?.unwrap_or_default().parse();
        let mut values =
            settings_file::flatten(table.map_err(|error| Error::file("read", &file, error))?);
        let path = |path: &Path| path.to_string_lossy().as_ref().into();
        values.insert("node.data_dir".to_owned(), path(data_dir));
        values.insert("cluster.id".to_owned(), cluster.into());
        for saved in fs::read_dir(source.join(FILES))
            .into_iter()
            .flatten()
            .flatten()
        {
            let key = saved.file_name().to_string_lossy().into_owned();
            let named = values.get(&key).and_then(|value| value.as_str());
            let named = named
                .map(Path::new)
                .filter(|named| !named.starts_with(data_dir));
            // Keep the paths of TLS files, because another program may renew them. Other files outside the data
            // directory may belong to the original node.
            let is_kept = named.is_some_and(|named| match fs::read(named) {
                Ok(_) if key.starts_with("tls.") => true,
                Ok(own) => {
                    named.parent() == self.draft.settings_file.parent()
                        && fs::read(saved.path()).is_ok_and(|saved| saved == own)
                }
                Err(_) => false,
            });
            if !is_kept {
                values.insert(key.clone(), path(&data_dir.join(FILES).join(key)));
            }
        }
        if self.is_drill {
            values.retain(|key, _| drill::inherits_setting(key));
        }
        if let Some(host) = target.listen {
            let defaults = Settings::default().listen;
            for (key, default) in [
                ("listen.functions", defaults.functions),
                ("listen.events", defaults.events),
                ("listen.config", defaults.config),
                ("listen.peer", defaults.peer),
            ] {
                let saved = values
                    .get(key)
                    .and_then(|value| value.as_str()?.parse().ok());
                let address = SocketAddr::new(host, saved.unwrap_or(default).port());
                values.insert(key.to_owned(), address.to_string().into());
            }
        }
        for (key, value) in [
            ("node.name", &target.name),
            ("node.advertise", &target.advertise),
        ] {
            values.extend(value.as_deref().map(|value| (key.to_owned(), value.into())));
        }
        for (key, text) in &target.settings {
            values.extend(Settings::parse_flag(key, text).map(settings_file::flatten)?);
        }
        Ok(values)
    }

    /// Returns the directory to which the previous settings and data were moved, if there were any.
    fn replace_data(&self, source: &Path, settings: &str) -> Result<Option<PathBuf>, Error> {
        let data_dir = &self.draft.layout.data_dir;
        let settings_file = &self.draft.settings_file;
        let mut kept = data_dir.join(format!("before-{}", layout::file_time()));
        while kept.exists() {
            kept.as_mut_os_string().push("+");
        }
        if let Some(text) = layout::read(settings_file)? {
            layout::create_directory(&kept)?;
            layout::write(&kept.join(SETTINGS), &text)?;
        }
        for name in DATA.iter().rev().chain([&DRILL_MARKER]) {
            if data_dir.join(name).exists() {
                layout::create_directory(&kept)?;
                layout::move_directory(&data_dir.join(name), &kept.join(name))?;
            }
        }
        if self.is_drill {
            layout::write(&data_dir.join(DRILL_MARKER), "")?;
        }
        settings_file
            .parent()
            .map_or(Ok(()), layout::create_directory)?;
        layout::write(settings_file, settings)?;
        for name in DATA {
            layout::move_directory(&source.join(name), &data_dir.join(name))?;
        }
        Ok(kept.exists().then_some(kept))
    }
}
