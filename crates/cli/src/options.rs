//! Global options: the context, API addresses, credentials and output format.
//!
//! In order of precedence, values come from the command line, environment variables, the context, the local node's
//! settings, and the defaults. A managed node in `HEARTH_SETTINGS_FILE` overrides the context set by `hearth context
//! use`.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use clap::builder::BoolishValueParser;
use protocol::id::InvalidId;
use protocol::{AliasName, FunctionId, Space};
use url::Url;

use crate::api::{CiJob, Endpoint, Nodes, Trust, is_same_host, with_default_port};
use crate::context::{Context, SelectedContext};
use crate::credentials::{Login, Session};
use crate::failure::Failure;
use crate::local::LocalSettings;
use crate::output::OutputFormat;
use crate::scope::{self, ExplicitOptions};
use crate::warnings::Warnings;

/// Set on each option, not on the struct: clap would apply a struct's heading to later options of the binary as well.
const HEADING: &str = "Global options";

/// The port of the config API of a node with default settings.
pub(crate) const CONFIG_PORT: u16 = 4001;
/// The port of the functions API.
pub(crate) const FUNCTIONS_PORT: u16 = 3000;
/// The port of the events API.
pub(crate) const EVENTS_PORT: u16 = 4000;

/// Options of every subcommand that sends API requests.
#[derive(Debug, Clone, Args)]
pub struct Options {
    // Must come first, because clap removes the other fields' values as it reads them.
    #[command(flatten)]
    pub(crate) explicit: ExplicitOptions,

    /// Use the cluster and space saved by `hearth context add`; pass an empty name to use no context [default: set by
    /// `hearth context use`]
    #[arg(
        long = "context",
        global = true,
        help_heading = HEADING,
        env = "HEARTH_CONTEXT",
        hide_env_values = true,
        value_name = "NAME"
    )]
    pub(crate) context_name: Option<String>,

    /// Use the node of a running `hearth dev`, ignoring contexts and address or token variables
    #[arg(long, global = true, help_heading = HEADING)]
    pub(crate) dev: bool,

    /// URL of any node's config API, which manages functions, events and the cluster. If neither this nor a context is
    /// set, it is read from `HEARTH_SETTINGS_FILE` or `/etc/hearth/node.toml` [default: http://127.0.0.1:4001]
    #[arg(
        long = "api",
        global = true,
        help_heading = HEADING,
        env = "HEARTH_API",
        hide_env_values = true,
        value_name = "URL",
        value_parser = config_url
    )]
    pub(crate) selected_api: Option<Url>,

    /// URL of any node's functions API, which handles invocations and accounts; discovered through `--api` if omitted
    /// [default: http://127.0.0.1:3000]
    #[arg(
        long = "functions-api",
        global = true,
        help_heading = HEADING,
        env = "HEARTH_FUNCTIONS_API",
        hide_env_values = true,
        value_name = "URL",
        value_parser = base_url
    )]
    pub(crate) selected_functions_api: Option<Url>,

    /// URL of any node's events API, used by `hearth emit`; discovered through `--api` if omitted [default:
    /// http://127.0.0.1:4000]
    #[arg(
        long = "events-api",
        global = true,
        help_heading = HEADING,
        env = "HEARTH_EVENTS_API",
        hide_env_values = true,
        value_name = "URL",
        value_parser = base_url
    )]
    pub(crate) selected_events_api: Option<Url>,

    /// File with a bearer token, for nodes with `--auth required`; overrides `hearth login`
    #[arg(
        long,
        global = true,
        help_heading = HEADING,
        env = "HEARTH_TOKEN_FILE",
        hide_env_values = true,
        value_name = "FILE"
    )]
    pub token_file: Option<PathBuf>,

    /// File where `hearth login` stores tokens; contexts are stored next to it in `contexts.json` [default:
    /// hearth/credentials.json in your config directory]
    #[arg(
        long,
        global = true,
        help_heading = HEADING,
        env = "HEARTH_CREDENTIALS_FILE",
        hide_env_values = true,
        value_name = "FILE"
    )]
    pub credentials_file: Option<PathBuf>,

    /// File with the CA certificates to trust for HTTPS, in PEM format [default: the system's certificates]
    #[arg(
        long,
        global = true,
        help_heading = HEADING,
        env = "HEARTH_CA_FILE",
        hide_env_values = true,
        value_name = "FILE"
    )]
    pub ca_file: Option<PathBuf>,

    /// Send tokens and passwords over plain HTTP to other machines, where anyone on the network can read them
    #[arg(
        long,
        global = true,
        help_heading = HEADING,
        env = "HEARTH_ALLOW_HTTP",
        hide_env_values = true,
        value_parser = BoolishValueParser::new()
    )]
    pub(crate) allow_http: bool,

    /// Print the API's JSON response to standard output, including errors; short for `--output json`
    #[arg(long, global = true, help_heading = HEADING)]
    pub json: bool,

    /// Output format [default: table]
    #[arg(long, short, global = true, help_heading = HEADING, value_enum, value_name = "FORMAT")]
    pub(crate) output: Option<OutputFormat>,

    /// Space to use; your personal space is `u-ID`, with the ID from `hearth user me` [default: the `space` in hearth.toml;
    /// otherwise `default`, or your personal space if your login cannot access `default`]
    #[arg(
        long = "space",
        global = true,
        help_heading = HEADING,
        env = "HEARTH_SPACE",
        hide_env_values = true,
        value_name = "SPACE"
    )]
    pub selected_space: Option<Space>,

    /// Use the space of this environment from hearth.toml
    #[arg(long, global = true, help_heading = HEADING, value_name = "NAME")]
    pub(crate) environment: Option<String>,

    /// Request timeout, such as `500ms`, `30s` or `5m` [default: 60s; `invoke` waits until the node responds]
    #[arg(long, global = true,
        help_heading = HEADING, value_name = "DURATION", value_parser = duration)]
    pub timeout: Option<Duration>,

    /// The effective config API address
    #[arg(skip = local(CONFIG_PORT))]
    pub(crate) api: Url,

    /// The effective functions API address
    #[arg(skip = local(FUNCTIONS_PORT))]
    pub(crate) functions_api: Url,

    /// The effective events API address
    #[arg(skip = local(EVENTS_PORT))]
    pub(crate) events_api: Url,

    /// The APIs whose addresses are guessed, from default ports or the context, until discovery succeeds
    #[arg(skip)]
    pub(crate) assumed: Vec<Endpoint>,

    /// Why discovery failed. Reported on first use of a guessed API, so that input errors are shown first
    #[arg(skip)]
    pub(crate) discovery_failure: Option<Box<Failure>>,

    /// The context's nodes, for failover
    #[arg(skip)]
    pub(crate) nodes: Nodes,

    /// How nodes are verified without `ca_file`
    #[arg(skip)]
    pub(crate) trust: Trust,

    /// Reads the local node's settings, if the binary supports it
    #[arg(skip)]
    pub(crate) read_local_settings: Option<fn() -> LocalSettings>,

    /// The local node's settings, if the command uses them
    #[arg(skip)]
    pub(crate) local: LocalSettings,

    /// Sets up this machine, if the binary supports it
    #[arg(skip)]
    pub(crate) set_up_machine: Option<crate::SetUpMachine>,

    /// Connects to an AWS account, if the binary supports it
    #[arg(skip)]
    pub(crate) connect_account: Option<crate::ConnectAccount>,

    /// The context that the command uses
    #[arg(skip)]
    pub(crate) context: Option<SelectedContext>,

    /// The effective space: the selected one, or the login's default
    #[arg(skip = Space::default_space())]
    pub(crate) space: Space,

    /// The current login, from the credentials file
    #[arg(skip)]
    pub(crate) login: Option<Login>,

    /// Refreshes the login's token
    #[arg(skip)]
    pub(crate) session: Option<Arc<Session>>,

    /// The CI job that runs the command, if it has no other credential
    #[arg(skip)]
    pub(crate) ci_job: Option<Arc<CiJob>>,

    /// Whether `selected_space` is only the default of the context
    #[arg(skip)]
    pub(crate) is_space_from_context: bool,

    /// Checks for unread data, if the command reads the real standard input
    #[arg(skip)]
    pub(crate) has_piped_input: Option<fn() -> bool>,

    /// Warnings of the command and from response headers
    #[arg(skip)]
    pub(crate) warnings: Warnings,
}

impl Options {
    /// Lets commands read AWS accounts.
    #[must_use]
    pub fn with_aws(self, connect: crate::ConnectAccount) -> Self {
        Self {
            connect_account: Some(connect),
            ..self
        }
    }

    /// Lets commands make this machine part of a cluster.
    #[must_use]
    pub fn with_setup(self, set_up: crate::SetUpMachine) -> Self {
        Self {
            set_up_machine: Some(set_up),
            ..self
        }
    }

    /// Lets commands fall back to the local node. `read` is called only if no address or context is specified.
    #[must_use]
    pub fn with_local_settings(self, read: fn() -> LocalSettings) -> Self {
        Self {
            read_local_settings: Some(read),
            ..self
        }
    }

    /// Returns the value of `--space`. `HEARTH_SPACE` and contexts only provide a default for commands that need a
    /// space.
    pub(crate) fn explicit_space(&self) -> Option<&Space> {
        self.selected_space
            .as_ref()
            .filter(|_| self.explicit.has(scope::SPACE))
    }

    /// Returns the space set by `--space` or `HEARTH_SPACE`.
    pub(crate) fn chosen_space(&self) -> Option<&Space> {
        self.selected_space
            .as_ref()
            .filter(|_| !self.is_space_from_context)
    }

    /// Returns the global flags on the command line, except `--space`, so that offline commands can warn about them.
    pub fn request_flags(&self) -> Vec<String> {
        let all = Self::augment_args(clap::Command::default());
        all.get_arguments()
            .filter(|arg| arg.get_id() != scope::SPACE && self.explicit.has(arg.get_id().as_str()))
            .filter_map(|arg| Some(format!("--{}", arg.get_long()?)))
            .collect()
    }

    /// Warns if data was piped into a command that reads it only with `flag`. Call it late, so that the writer has had time.
    pub(crate) fn warn_of_piped_input(&self, flag: &str) {
        if self.has_piped_input.is_some_and(|has_input| has_input()) {
            self.warnings.add(&format!(
                "standard input was ignored; to send it, add `{flag} -`"
            ));
        }
    }

    /// Resolves the API addresses from flags, the context or the defaults. The context also supplies the space and CA
    /// certificates, unless they are overridden.
    pub(crate) fn with_context(&self, context: Option<SelectedContext>) -> Self {
        let mut options = self.clone();
        let record = context.as_ref().map(|context| &context.record);
        if let Some(record) = record {
            options.apply_context(record);
        }
        if let Some(api) = &self.selected_api {
            options.apply_api(api, record);
        }
        if let Some(url) = &self.selected_functions_api {
            options.set_url(Endpoint::Functions, url.clone());
        }
        if let Some(url) = &self.selected_events_api {
            options.set_url(Endpoint::Events, url.clone());
        }
        options.context = context;
        options
    }

    /// Whether an option or a variable gives the address of any API.
    pub(crate) fn has_selected_address(&self) -> bool {
        self.selected_api.is_some()
            || self.selected_functions_api.is_some()
            || self.selected_events_api.is_some()
    }

    /// Sets the address of an API, which is then no longer assumed.
    pub(crate) fn set_url(&mut self, endpoint: Endpoint, url: Url) {
        self.assumed.retain(|assumed| *assumed != endpoint);
        match endpoint {
            Endpoint::Config => self.api = url,
            Endpoint::Functions => self.functions_api = url,
            Endpoint::Events => self.events_api = url,
        }
    }

    /// Returns options for unauthenticated requests to the current node, without failover.
    pub(crate) fn anonymous(&self) -> Self {
        Self {
            token_file: None,
            login: None,
            session: None,
            ci_job: None,
            nodes: Nodes::new(self.nodes.first().into_iter().collect()),
            ..self.clone()
        }
    }

    fn apply_context(&mut self, record: &Context) {
        self.api.clone_from(&record.own.api);
        self.functions_api.clone_from(&record.own.functions_api);
        self.events_api.clone_from(&record.own.events_api);
        self.assumed.clone_from(&record.assumed);
        self.nodes = Nodes::new(record.nodes_in_order());
        if self.selected_space.is_none() {
            self.selected_space.clone_from(&record.space);
            self.is_space_from_context = true;
        }
        if self.ca_file.is_none() {
            match record.current_authority() {
                Some(authority) => self.trust = Trust::Authority(authority),
                None => self.ca_file.clone_from(&record.ca_file),
            }
        }
    }

    fn apply_api(&mut self, api: &Url, context: Option<&Context>) {
        let known = context.map(Context::nodes_in_order).unwrap_or_default();
        if self.selected_functions_api.is_none()
            && let Some(node) = known.into_iter().find(|node| node.api == *api)
        {
            // Keep the context's addresses, because its login is keyed by them.
            self.nodes = Nodes::new(vec![node]);
            return;
        }
        self.nodes = Nodes::default();
        self.api.clone_from(api);
        let is_overruled = self.explicit.has("context_name") && !self.explicit.has("selected_api");
        match context {
            Some(context) if context.own.api == *api => {}
            Some(_) if is_overruled => self.assumed.clear(),
            Some(context) if is_same_host(&context.own.api, api) => {
                // A different port may be a different cluster. Keep the context's addresses only if discovery returns
                // none.
                self.assumed =
                    if context.own.api.port_or_known_default() == api.port_or_known_default() {
                        Vec::new()
                    } else {
                        vec![Endpoint::Functions, Endpoint::Events]
                    };
            }
            _ => {
                self.functions_api = with_default_port(api, Endpoint::Functions);
                self.events_api = with_default_port(api, Endpoint::Events);
                self.assumed = vec![Endpoint::Functions, Endpoint::Events];
            }
        }
    }
}

/// The address of a node on this machine.
fn local(port: u16) -> Url {
    let url = Url::parse(&format!("http://127.0.0.1:{port}"));
    url.expect("an IP address and a port are a valid host")
}

/// Parses a base URL. Its path is kept as a prefix, for an API behind a proxy.
pub(crate) fn base_url(text: &str) -> Result<Url, String> {
    let expected = "expected a URL such as http://127.0.0.1:4001";
    let url = Url::parse(text).map_err(|error| format!("{error}; {expected}"))?;
    if !matches!(url.scheme(), "http" | "https") || !url.has_host() {
        return Err(expected.to_owned());
    }
    if url.query().is_some()
        || url.fragment().is_some()
        || !url.username().is_empty()
        || url.password().is_some()
    {
        return Err(format!("{expected}, without a user, query or fragment"));
    }
    Ok(url)
}

/// Parses the base URL of a config API, or the address of any page of its console.
fn config_url(text: &str) -> Result<Url, String> {
    let without_fragment = text.split_once('#').map_or(text, |(before, _)| before);
    let mut url = base_url(without_fragment)?;
    let Some(prefix) = url.path().trim_end_matches('/').strip_suffix("/console") else {
        return base_url(text);
    };
    let path = format!("{prefix}/");
    url.set_path(&path);
    Ok(url)
}

/// Longer than any run. A much longer duration would overflow the clock.
const DURATION_MAX: Duration = Duration::from_hours(365 * 24);

/// Parses a duration above zero and of at most 365 days.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    match humantime::parse_duration(text) {
        Ok(Duration::ZERO) => Err("expected more than zero".to_owned()),
        Ok(duration) if duration > DURATION_MAX => Err("expected at most 365 days".to_owned()),
        Ok(duration) => Ok(duration),
        Err(error) => Err(format!(
            "{error}; expected a number with a unit, such as 500ms, 30s or 5m"
        )),
    }
}

/// Parses `KEY=VALUE`.
///
/// # Errors
/// When the text has no `=`, or no key.
pub fn pair(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("expected KEY=VALUE".to_owned()),
    }
}

/// Parses `FUNCTION` or `FUNCTION:ALIAS`.
pub(crate) fn function_and_alias(text: &str) -> Result<(FunctionId, Option<AliasName>), InvalidId> {
    match text.split_once(':') {
        Some((id, alias)) => Ok((id.parse()?, Some(alias.parse()?))),
        None => Ok((text.parse()?, None)),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn base_urls_are_http_with_a_host_and_nothing_after_the_path() {
        let check =
            |text: &str, is_valid: bool| assert_eq!(base_url(text).is_ok(), is_valid, "{text}");
        check("http://127.0.0.1:4001", true);
        check("https://hearth.example/config", true);
        check("http://[::1]:4001/", true);
        check("127.0.0.1:4001", false);
        check("localhost:4001", false);
        check("ftp://localhost", false);
        check("http://user@localhost", false);
        check("http://localhost?x=1", false);
        check("", false);
    }

    #[test]
    fn address_of_the_console_selects_its_config_api() {
        for (text, expected) in [
            ("https://a:4001/console/", "https://a:4001/"),
            ("https://a:4001/console", "https://a:4001/"),
            ("https://a:4001/console/.", "https://a:4001/"),
            (
                "https://a:4001/console/#/overview?space=b",
                "https://a:4001/",
            ),
            ("https://a/hearth/console/", "https://a/hearth/"),
            ("https://a/my-console", "https://a/my-console"),
            ("https://console", "https://console/"),
        ] {
            let hearth = crate::testing::parse(&format!("--api {text} cluster")).unwrap();
            assert_eq!(hearth.options.selected_api.unwrap().as_str(), expected);
        }
        assert!(config_url("https://a:4001/#b").is_err());
    }

    #[test]
    fn addresses_without_a_selection_are_those_of_the_help() {
        let hearth =
            crate::testing::parse("--functions-api http://localhost:7000 cluster").unwrap();
        let options = hearth.options.with_context(None);
        let help = crate::testing::Hearth::command().render_help().to_string();
        let help: Vec<_> = help.split_whitespace().collect();
        let help = help.join(" ");
        for url in [options.api, options.events_api] {
            let url = url.as_str().trim_end_matches('/');
            assert!(help.contains(&format!("[default: {url}]")), "{url}: {help}");
        }
        assert_eq!(options.functions_api.as_str(), "http://localhost:7000/");
    }

    #[test]
    fn durations_have_a_unit_and_are_not_zero() {
        assert_eq!(duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(duration("0s"), Err("expected more than zero".to_owned()));
        assert!(duration("10years").is_err());
        assert!(
            duration("30")
                .unwrap_err()
                .contains("expected a number with a unit")
        );
    }
}
