//! Defines the command-line arguments of `hearth`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};
use cli::pair;
use config::Settings;
use config::settings::{Error, Flags, Origin};
use serde_json::json;

pub mod event_gateway;

/// Hearth is a self-hosted platform for functions, web apps and background jobs.
#[derive(Debug, Parser)]
#[command(verbatim_doc_comment)]
// `r#defer` calls `clap::Command::defer`. Without `r#`, the derive macro treats it as its own attribute.
#[command(name = "hearth", version, after_help = cli::EXIT_CODES, r#defer = cli::customize_help)]
pub struct Arguments {
    #[command(flatten)]
    pub options: cli::Options,
    #[command(subcommand)]
    pub command: Command,
}

/// The subcommands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a node; SIGTERM drains and stops it
    Node(NodeArguments),
    /// Run a local node or cluster for development; functions may run as local processes
    Dev(DevArguments),
    /// Print the effective settings as TOML, with secrets redacted
    Settings(NodeArguments),
    #[command(flatten)]
    Operator(cli::Command),
    /// Generate shell completions
    Completions(cli::CompletionsArgs),
    /// Generate man pages
    Man(cli::ManArgs),
}

/// The settings that have flags. The settings file and environment variables can set them too.
#[derive(Debug, Clone, Default, Args)]
pub struct NodeArguments {
    /// Settings file, in TOML format
    #[arg(long, value_name = "FILE", env = "HEARTH_SETTINGS_FILE")]
    pub settings: Option<PathBuf>,
    /// Node name, shown in headers and logs [setting: node.name]
    #[arg(long)]
    pub name: Option<String>,
    /// Directory for the node's ID, snapshot and embedded store, created if missing [default: `.hearth` in the project's root, or an existing `hearth-data`] [setting: node.data_dir]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Comma-separated etcd client URLs; if omitted, the node uses its embedded store [setting: store.etcd.endpoints]
    #[arg(long, value_name = "URL", value_delimiter = ',')]
    pub etcd: Vec<String>,
    /// Address of a peer to join the cluster through; repeatable [setting: cluster.seeds]
    #[arg(long, value_name = "HOST:PORT")]
    pub seed: Vec<String>,
    /// Host that peers use to reach this node [default: the host of --peer-listen] [setting: node.advertise]
    #[arg(long, value_name = "HOST")]
    pub advertise: Option<String>,
    /// Failure domain of the node, such as a rack or an availability zone [setting: node.zone]
    #[arg(long)]
    pub zone: Option<String>,
    /// Node label for function placement; repeatable [setting: node.labels]
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_label)]
    pub label: Vec<(String, String)>,
    /// File with the cluster's secrets, one per line, at least 32 bytes each [setting: cluster.secret_file]
    #[arg(long, value_name = "FILE")]
    pub cluster_secret_file: Option<PathBuf>,
    /// Listen address of the functions API [setting: listen.functions]
    #[arg(long, value_name = "ADDRESS")]
    pub functions_listen: Option<String>,
    /// Listen address of the events API [setting: listen.events]
    #[arg(long, value_name = "ADDRESS")]
    pub events_listen: Option<String>,
    /// Listen address of the config API [setting: listen.config]
    #[arg(long, value_name = "ADDRESS")]
    pub config_listen: Option<String>,
    /// Listen address for domains, with plain HTTP [setting: listen.http]
    #[arg(long, value_name = "ADDRESS")]
    pub http_listen: Option<String>,
    /// Listen address for domains, with TLS [setting: listen.https]
    #[arg(long, value_name = "ADDRESS")]
    pub https_listen: Option<String>,
    /// Listen address for peers, TCP and UDP [setting: listen.peer]
    #[arg(long, value_name = "ADDRESS")]
    pub peer_listen: Option<String>,
    /// PEM certificate for all client listeners; if omitted, they use plain HTTP [setting: tls.cert_file]
    #[arg(long, value_name = "FILE")]
    pub tls_cert_file: Option<PathBuf>,
    /// Private key of the certificate, in PEM format [setting: tls.key_file]
    #[arg(long, value_name = "FILE")]
    pub tls_key_file: Option<PathBuf>,
    /// Authentication: required or off; off is allowed only if all client listeners are on loopback [setting: auth.mode]
    #[arg(long, value_name = "MODE")]
    pub auth: Option<String>,
    /// File with the administrator's bearer token [setting: auth.admin_token_file]
    #[arg(long, value_name = "FILE")]
    pub admin_token_file: Option<PathBuf>,
    /// Allow functions of type process, which run local commands [setting: process.allow]
    #[arg(long)]
    pub allow_process: bool,
    /// WebAssembly plugin to load; repeatable, and overrides plugins configured elsewhere [setting: plugins.load]
    #[arg(long, value_name = "FILE")]
    pub plugin: Vec<PathBuf>,
    /// Container engine URL [default: from `DOCKER_HOST` or the Docker context, otherwise the first Docker or Podman
    /// socket found] [setting: docker.host]
    #[arg(long, value_name = "URL")]
    pub docker_host: Option<String>,
    /// Override any setting, such as queue.permits=100; repeatable
    #[arg(long, value_name = "KEY=VALUE", value_parser = pair)]
    pub set: Vec<(String, String)>,
}

fn parse_label(text: &str) -> Result<(String, String), String> {
    pair(text).map_err(|_| "expected NAME=VALUE, such as disk=ssd".to_owned())
}

#[derive(Debug, Clone, Args)]
pub struct DevArguments {
    /// Number of nodes. With etcd on PATH, each is a separate process that you can kill; send SIGUSR1 to `hearth dev` to restart it
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=9))]
    pub nodes: u16,
    /// Do not deploy the project in the current directory. By default, it is deployed at startup and whenever its files
    /// change
    #[arg(long)]
    pub no_watch: bool,
    /// Run functions as local processes even if there is a container engine, using `process.command` or else `command`
    #[arg(long, conflicts_with = "no_watch")]
    pub process: bool,
    /// The space to deploy to, copied from the global `--space`
    #[arg(skip)]
    pub space: Option<protocol::Space>,
    #[command(flatten)]
    pub node: NodeArguments,
}

impl NodeArguments {
    /// Returns the flags that were passed, keyed by setting.
    ///
    /// # Errors
    /// Fails if `--label` assigns different values to the same name.
    pub fn flags(&self) -> Result<Flags, Error> {
        let texts = [
            ("node.name", self.name.clone()),
            ("node.advertise", self.advertise.clone()),
            ("node.zone", self.zone.clone()),
            ("listen.functions", self.functions_listen.clone()),
            ("listen.events", self.events_listen.clone()),
            ("listen.config", self.config_listen.clone()),
            ("listen.http", self.http_listen.clone()),
            ("listen.https", self.https_listen.clone()),
            ("listen.peer", self.peer_listen.clone()),
            ("auth.mode", self.auth.clone()),
            ("docker.host", self.docker_host.clone()),
        ];
        let paths = [
            ("node.data_dir", &self.data_dir),
            ("cluster.secret_file", &self.cluster_secret_file),
            ("auth.admin_token_file", &self.admin_token_file),
            ("tls.cert_file", &self.tls_cert_file),
            ("tls.key_file", &self.tls_key_file),
        ];
        let lists = [
            ("store.etcd.endpoints", &self.etcd),
            ("cluster.seeds", &self.seed),
        ];
        let texts = texts
            .into_iter()
            .filter_map(|(key, value)| Some((key, json!(value?))));
        let paths = paths
            .into_iter()
            .filter_map(|(key, value)| Some((key, json!(value.as_ref()?))));
        let lists = lists
            .into_iter()
            .filter(|(_, value)| !value.is_empty())
            .map(|(key, value)| (key, json!(value)));
        let allow = self.allow_process.then_some(("process.allow", json!(true)));
        let plugins = self.plugin.iter().map(|path| json!({ "path": path }));
        let plugins = (!self.plugin.is_empty()).then(|| ("plugins.load", plugins.collect()));
        let labels = self.labels()?;
        let labels = (!labels.is_empty()).then(|| ("node.labels", json!(labels)));
        let set = self.set.iter();
        let set = set.map(|(key, value)| (key.as_str(), json!(value)));
        // Later entries win, so a dedicated flag such as `--name` overrides `--set`.
        let named = texts.chain(paths).chain(lists).chain(allow).chain(plugins);
        let given = set.chain(named).chain(labels);
        Ok(given.map(|(key, value)| (key.to_owned(), value)).collect())
    }

    fn labels(&self) -> Result<BTreeMap<&str, &str>, Error> {
        let mut labels = BTreeMap::new();
        for (name, value) in &self.label {
            if let Some(earlier) = labels.insert(name.as_str(), value.as_str())
                && earlier != value.as_str()
            {
                return Err(Error {
                    key: format!("node.labels.{name}"),
                    value: format!("{earlier:?} and {value:?}"),
                    expected: "one value for each label".to_owned(),
                    origin: Origin::Flag,
                });
            }
        }
        Ok(labels)
    }

    /// Loads the settings from the file, the environment and these flags.
    ///
    /// # Errors
    /// Fails on the first invalid setting.
    pub fn load(&self) -> Result<Settings, Error> {
        Settings::load(self.settings.as_deref(), &self.flags()?)
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn every_command_has_a_decision_about_space() {
        let undecided = cli::commands_without_scope(&Arguments::command());
        assert!(
            undecided.is_empty(),
            "add {undecided:?} to crates/cli/src/scope.rs"
        );
    }

    #[test]
    fn zone_and_labels_become_settings() {
        let line = "hearth node --zone a --label disk=ssd --label example.com/gpu=1";
        let Command::Node(node) = Arguments::parse_from(line.split(' ')).command else {
            panic!("not a node");
        };
        let labels = json!({"disk": "ssd", "example.com/gpu": "1"});
        assert_eq!(
            json!(node.flags().unwrap()),
            json!({"node.zone": "a", "node.labels": labels})
        );
    }

    #[test]
    fn label_with_two_values_is_refused() {
        let flags = |values: [&str; 2]| {
            let label = values.map(|value| ("a".to_owned(), value.to_owned()));
            let node = NodeArguments {
                label: label.to_vec(),
                ..NodeArguments::default()
            };
            node.flags()
        };
        assert_eq!(flags(["1", "1"]).unwrap()["node.labels"], json!({"a": "1"}));
        assert_eq!(
            flags(["1", "2"]).unwrap_err().to_string(),
            r#"setting node.labels.a is "1" and "2" (flag), expected one value for each label"#
        );
    }

    #[test]
    fn help_without_arguments_fits_a_screen_and_is_a_usage_error() {
        let error = cli::missing_command(&Arguments::command());
        assert!(error.use_stderr());
        let help = error.to_string();
        assert!(help.lines().count() <= 45, "{help}");
        assert!(help.lines().all(|line| line.len() <= 80), "{help}");
        assert!(help.contains("\nGet started:\n  dev "), "{help}");
        assert!(help.contains("`hearth help`"), "{help}");
    }

    #[test]
    fn help_lists_every_visible_command_in_exactly_one_group() {
        let mut command = Arguments::command();
        command.build();
        let help = command.render_help().to_string();
        let (list, _) = help.split_once("\nGlobal options:\n").unwrap();
        let visible = command.get_subcommands().filter(|sub| !sub.is_hide_set());
        for name in visible.map(clap::Command::get_name) {
            if name == "help" {
                continue;
            }
            let lines = list.lines();
            let count = lines
                .filter(|line| line.starts_with(&format!("  {name} ")))
                .count();
            assert_eq!(count, 1, "{name} needs one group in command_groups.rs");
        }
        for line in list.lines() {
            assert!(line.chars().count() <= 80, "{line}");
        }
        let position = |name: &str| list.find(&format!("\n  {name} ")).expect(name);
        assert!(position("dev") < position("new") && position("new") < position("up"));
        assert!(position("up") < position("invoke"));
    }
}
