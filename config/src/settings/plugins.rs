//! `[plugins]`: WebAssembly modules that observe, change or reject events.

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use bytesize::ByteSize;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::{Map, Value};

use super::error::{NOT_SET, above_zero, is_name, require};
use super::field::{Kind, Setting, section, size};
use super::{Error, Secret};

/// The maximum length of a name.
const NAME_LEN_MAX: usize = 64;

section! {
    /// Plugins, which are WebAssembly modules that observe, change or reject events.
    pub struct PluginsSettings {
        /// Plugins, in the order in which they run. A flag or an environment variable replaces the whole list.
        pub load: Vec<PluginSettings> = Vec::new(),
        /// Time limit for one call of a plugin, including the wait for a free slot.
        #[serde(with = "super::duration_text")]
        pub timeout: Duration = Duration::from_secs(1),
        /// Maximum memory of one call of a plugin.
        #[serde(with = "size")]
        pub memory_max: ByteSize = ByteSize::mib(64),
        /// Total time limit for all sync plugins in one request, which may contain a batch of events.
        #[serde(with = "super::duration_text")]
        pub request_timeout: Duration = Duration::from_secs(10),
        /// Maximum concurrent calls of one sync plugin. Further calls wait.
        pub concurrency: usize = 4,
        /// Maximum size of a plugin's response, which also limits the size of a changed event.
        #[serde(with = "size")]
        pub answer_max: ByteSize = ByteSize::mib(8),
        /// Maximum log output of a plugin during one call. The rest is dropped and counted.
        #[serde(with = "size")]
        pub log_max: ByteSize = ByteSize::kib(16),
        /// Maximum number of queued notifications for one async plugin. Further ones are dropped and counted.
        pub observe_len_max: usize = 1_000,
        /// Maximum size of all queued notifications for one async plugin.
        #[serde(with = "size")]
        pub observe_bytes_max: ByteSize = ByteSize::mib(16),
        /// Maximum size of a plugin's file.
        #[serde(with = "size")]
        pub file_max: ByteSize = ByteSize::mib(16),
        /// Interval at which the node checks the plugins' files and reloads changed ones.
        #[serde(with = "super::duration_text")]
        pub reload_interval: Duration = Duration::from_secs(1),
    }
}

section! {
    /// One plugin.
    pub struct PluginSettings {
        /// Path of the WebAssembly module.
        pub path: PathBuf = PathBuf::new(),
        /// Name of the plugin in logs, metrics and errors. Defaults to the file name without its extension.
        pub name: String = String::new(),
        /// What happens to an event when a sync plugin fails or times out: `refuse` (the default) or `continue`.
        pub on_failure: OnFailure = OnFailure::Refuse,
        /// The plugin's own settings: a table that is passed to it as JSON. `hearth settings` does not show the values.
        pub settings: PluginOptions = PluginOptions::default(),
    }
}

/// What happens to an event when a sync plugin fails.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OnFailure {
    /// The event is rejected, because the plugin must check every event.
    #[default]
    Refuse,
    /// The event continues without the changes of the plugin.
    Continue,
}

/// A plugin's own settings. Their values are never shown, because they may contain secrets.
#[derive(Clone, Default, PartialEq, Eq, Deserialize)]
pub struct PluginOptions(Map<String, Value>);

impl PluginOptions {
    /// The table as one JSON object, for the plugin.
    pub fn to_json(&self) -> String {
        serde_json::to_string(&self.0).expect("a table with text keys can be written as JSON")
    }
}

impl FromIterator<(String, Value)> for PluginOptions {
    fn from_iter<T: IntoIterator<Item = (String, Value)>>(members: T) -> Self {
        Self(members.into_iter().collect())
    }
}

impl Serialize for PluginOptions {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.keys().map(|name| (name, Secret::REDACTED)))
    }
}

impl fmt::Debug for PluginOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

impl Setting for OnFailure {
    const KIND: Kind = Kind::Choice(&["refuse", "continue"]);
}

impl Setting for PluginOptions {
    const KIND: Kind = Kind::Free;
}

impl Setting for Vec<PluginSettings> {
    const KIND: Kind = match PluginSettings::KIND {
        Kind::Section(fields) => Kind::Sections(fields),
        _ => panic!("`section!` always declares a section"),
    };
}

impl PluginsSettings {
    /// Sets the name of plugins without one to their file name.
    pub(super) fn derive(&mut self) {
        for plugin in &mut self.load {
            if plugin.name.is_empty()
                && let Some(stem) = plugin.path.file_stem()
            {
                plugin.name = stem.to_string_lossy().into_owned();
            }
        }
    }

    pub(super) fn check(&self) -> Result<(), Error> {
        above_zero!("plugins", self: timeout, request_timeout, memory_max, concurrency, answer_max, log_max, observe_len_max, observe_bytes_max, file_max, reload_interval);
        let mut names = BTreeSet::new();
        for (index, plugin) in self.load.iter().enumerate() {
            let key = |field| format!("plugins.load.{index}.{field}");
            if plugin.path.as_os_str().is_empty() {
                return Err(Error::new(
                    key("path"),
                    NOT_SET,
                    "the path of a WebAssembly module",
                ));
            }
            require(
                is_name(&plugin.name, NAME_LEN_MAX),
                &key("name"),
                format!("{:?}", plugin.name),
                "a name of at most 64 letters, digits, '.', '-' and '_' that begins with a letter or digit",
            )?;
            require(
                names.insert(&plugin.name),
                &key("name"),
                format!("{:?}", plugin.name),
                "a name that no other plugin has: set plugins.load.name",
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::Settings;
    use super::*;

    fn load(file: &str) -> Result<Settings, String> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("hearth.toml");
        std::fs::write(&path, file).unwrap();
        let loaded = Settings::merge(
            None,
            Some(&path),
            std::iter::empty(),
            &super::super::Flags::new(),
        );
        loaded.map_err(|error| error.to_string())
    }

    #[test]
    fn plugins_keep_file_names_and_order() {
        let file = "[[plugins.load]]\npath = '/p/z.wasm'\n\
            [[plugins.load]]\npath = '/p/a.wasm'\nname = 'first'\non_failure = 'continue'\n\
            settings = { n = 1, key = 'hunter2', of = [true, { a = 0.5 }] }\n";
        let settings = load(file).unwrap();
        let [z, first] = settings.plugins.load.as_slice() else {
            panic!("{settings:?}");
        };
        assert_eq!((z.name.as_str(), z.on_failure), ("z", OnFailure::Refuse));
        assert_eq!(
            (first.name.as_str(), first.on_failure),
            ("first", OnFailure::Continue)
        );
        assert_eq!(z.settings.to_json(), "{}");
        let json: Value = serde_json::from_str(&first.settings.to_json()).unwrap();
        let expected = serde_json::json!({"n": 1, "key": "hunter2", "of": [true, {"a": 0.5}]});
        assert_eq!(json, expected);
        let shown = format!("{settings:?} {}", settings.to_toml());
        assert!(!shown.contains("hunter2"), "{shown}");
        assert!(shown.contains("key = \"<redacted>\""), "{shown}");
    }

    #[test]
    fn wrong_plugins_are_refused_by_key() {
        for (file, expected) in [
            ("[[plugins.load]]", "setting plugins.load.0.path is not set"),
            (
                "[[plugins.load]]\npath = 'a'\n[[plugins.load]]\npath = 7",
                "setting plugins.load.1.path is 7 ",
            ),
            (
                "[[plugins.load]]\npath = 'a'\nnope = 1",
                "setting plugins.load.0.nope is not known",
            ),
            (
                "[[plugins.load]]\npath = 'a'\non_failure = 'pray'",
                "expected one of: refuse, continue",
            ),
            (
                "[[plugins.load]]\npath = 'a'\nname = 'two words'",
                "setting plugins.load.0.name is \"two words\" (file ",
            ),
            (
                "[[plugins.load]]\npath = 'x/a.wasm'\n[[plugins.load]]\npath = 'y/a.wasm'",
                "setting plugins.load.1.name is \"a\"",
            ),
            (
                "[[plugins.load]]\npath = 'a'\nsettings = 'x'",
                "setting plugins.load.0.settings is <redacted>",
            ),
            (
                "[plugins]\nload = 'a'",
                "expected a list of tables with the keys path, name",
            ),
            (
                "[plugins]\nload = ['a']",
                "setting plugins.load.0 is <redacted>",
            ),
            ("[plugins]\ntimeout = '0s'", "setting plugins.timeout is 0s"),
        ] {
            let message = load(file).unwrap_err();
            assert!(message.contains(expected), "{file}: {message}");
        }
    }
}
