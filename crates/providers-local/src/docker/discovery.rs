//! Finds the container engine of a node without `docker.host`, as Docker's own client does, and then at the usual sockets.

use std::path::{Path, PathBuf};

use config::settings::DockerSettings;
use nix::unistd::{AccessFlags, access};
use serde::Deserialize;
use sha2::{Digest, Sha256};

/// The inputs to engine discovery: the Docker client's variables and files, and candidate sockets.
#[derive(Debug, Default)]
pub(super) struct ClientEnvironment {
    /// `DOCKER_HOST`, a URL.
    docker_host: Option<String>,
    /// `DOCKER_CONTEXT`, the name of a context.
    docker_context: Option<String>,
    /// Whether `DOCKER_TLS_VERIFY` or `DOCKER_TLS` is set: TCP connections use TLS.
    uses_tls: bool,
    /// The directory of Docker's `config.json` and contexts.
    config_dir: Option<PathBuf>,
    /// The usual sockets of Docker and Podman, in order of preference.
    sockets: Vec<PathBuf>,
}

impl ClientEnvironment {
    /// Reads the environment of this process.
    pub(super) fn of_process() -> Self {
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let home = || std::env::home_dir().map(|home| home.join(".docker"));
        let runtime_dir = variable("XDG_RUNTIME_DIR").map(PathBuf::from);
        let of_user = |name| runtime_dir.as_ref().map(|dir| dir.join(name));
        let sockets = [
            Some("/var/run/docker.sock".into()),
            of_user("docker.sock"),
            of_user("podman/podman.sock"),
            Some("/run/podman/podman.sock".into()),
        ];
        Self {
            docker_host: variable("DOCKER_HOST"),
            docker_context: variable("DOCKER_CONTEXT"),
            uses_tls: variable("DOCKER_TLS_VERIFY")
                .or_else(|| variable("DOCKER_TLS"))
                .is_some(),
            config_dir: variable("DOCKER_CONFIG").map(PathBuf::from).or_else(home),
            sockets: sockets.into_iter().flatten().collect(),
        }
    }
}

/// An engine that was found.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct DiscoveredEngine {
    /// The engine's URL.
    pub(super) host: String,
    /// Why the selected engine cannot be used, if this is another one.
    pub(super) unusable: Option<String>,
}

/// Finds the engine of `DOCKER_HOST` or the current context. If none is selected, or the selected one cannot be used, finds the first of
/// the usual sockets.
///
/// # Errors
/// When there is none. The text says for each why it cannot be used.
pub(super) fn find(environment: &ClientEnvironment) -> Result<DiscoveredEngine, String> {
    let selected = selected_by_variable(environment).or_else(|| selected_by_context(environment));
    let unusable = match selected {
        None => None,
        Some(Ok(host)) => {
            let unusable = None;
            return Ok(DiscoveredEngine { host, unusable });
        }
        Some(Err(why)) => Some(why),
    };
    let mut missing = Vec::from_iter(unusable.clone());
    for socket in &environment.sockets {
        match check_socket(socket) {
            Ok(()) => {
                let host = format!("unix://{}", socket.display());
                return Ok(DiscoveredEngine { host, unusable });
            }
            Err(why) => missing.push(why),
        }
    }
    Err(missing.join("; "))
}

/// The engine of `DOCKER_HOST`, or why it cannot be used.
fn selected_by_variable(environment: &ClientEnvironment) -> Option<Result<String, String>> {
    let host = environment.docker_host.as_ref()?;
    let usable = check_url(host, environment.uses_tls);
    Some(usable.map_err(|why| format!("DOCKER_HOST is {host}: {why}")))
}

/// The engine of the current context, or why it cannot be used. The context `default` stands for the usual sockets.
fn selected_by_context(environment: &ClientEnvironment) -> Option<Result<String, String>> {
    let dir = environment.config_dir.as_ref()?;
    let selected = environment.docker_context.clone();
    let name = selected.or_else(|| current_context(dir))?;
    if name == "default" {
        return None;
    }
    let host = context_host(&dir.join("contexts"), &name);
    Some(host.map_err(|why| format!("docker context {name}: {why}")))
}

/// The part of Docker's `config.json` that names the current context.
#[derive(Deserialize)]
struct ClientConfig {
    #[serde(default, rename = "currentContext")]
    current_context: String,
}

fn current_context(dir: &Path) -> Option<String> {
    let text = support::input::read_text(&dir.join("config.json")).ok()?;
    let config: ClientConfig = serde_json::from_str(&text).ok()?;
    Some(config.current_context).filter(|name| !name.is_empty())
}

/// The part of a context's `meta.json` that names its engine.
#[derive(Deserialize)]
struct Context {
    #[serde(rename = "Endpoints")]
    endpoints: Endpoints,
}

#[derive(Deserialize)]
struct Endpoints {
    docker: Endpoint,
}

#[derive(Deserialize)]
struct Endpoint {
    #[serde(rename = "Host")]
    host: String,
}

/// The URL of a context's engine, from Docker's directory of contexts.
fn context_host(contexts: &Path, name: &str) -> Result<String, String> {
    let id = hex::encode(Sha256::digest(name));
    let path = contexts.join("meta").join(&id).join("meta.json");
    let text =
        support::input::read_text(&path).map_err(|error| format!("{}: {error}", path.display()))?;
    let context: Context =
        serde_json::from_str(&text).map_err(|error| format!("{}: {error}", path.display()))?;
    let host = context.endpoints.docker.host;
    let uses_tls = contexts.join("tls").join(&id).join("docker").is_dir();
    check_url(&host, uses_tls).map_err(|why| format!("{host}: {why}"))
}

/// Returns the URL if the node can use its engine.
fn check_url(host: &str, uses_tls: bool) -> Result<String, String> {
    if !DockerSettings::is_engine_url(host) {
        return Err("nodes connect only to unix:///PATH and tcp://HOST:PORT".to_owned());
    }
    match host.strip_prefix("unix://") {
        Some(socket) => check_socket(Path::new(socket))?,
        None if uses_tls => return Err("nodes do not connect to engines with TLS".to_owned()),
        None => {}
    }
    Ok(host.to_owned())
}

/// Checks that a socket exists and that this user may use it.
fn check_socket(socket: &Path) -> Result<(), String> {
    access(socket, AccessFlags::R_OK | AccessFlags::W_OK)
        .map_err(|error| format!("{}: {}", socket.display(), error.desc()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A directory with Docker's configuration, and with files in place of sockets.
    struct Machine(tempfile::TempDir);

    impl Machine {
        fn new(sockets: &[&str]) -> Self {
            let machine = Self(tempfile::tempdir().unwrap());
            for socket in sockets {
                machine.write(socket, "");
            }
            machine
        }

        fn write(&self, path: &str, text: &str) {
            let path = self.0.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }

        /// Adds a context, and returns the directory of its TLS files.
        fn context(&self, name: &str, host: &str) -> String {
            let id = hex::encode(Sha256::digest(name));
            let meta = json!({ "Name": name, "Metadata": {}, "Endpoints": { "docker": { "Host": host, "SkipTLSVerify": false } } });
            self.write(
                &format!("config/contexts/meta/{id}/meta.json"),
                &meta.to_string(),
            );
            format!("config/contexts/tls/{id}/docker")
        }

        fn select_context(&self, name: &str) {
            let config = json!({ "auths": {}, "currentContext": name });
            self.write("config/config.json", &config.to_string());
        }

        fn url(&self, socket: &str) -> String {
            format!("unix://{}", self.0.path().join(socket).display())
        }

        fn environment(&self) -> ClientEnvironment {
            ClientEnvironment {
                config_dir: Some(self.0.path().join("config")),
                sockets: ["docker.sock", "podman.sock"]
                    .map(|name| self.0.path().join(name))
                    .into(),
                ..ClientEnvironment::default()
            }
        }

        /// Checks which socket is found.
        #[track_caller]
        fn check(&self, expected: &str) {
            assert_eq!(host(&self.environment()), self.url(expected));
        }
    }

    fn host(environment: &ClientEnvironment) -> String {
        find(environment).unwrap().host
    }

    #[test]
    fn first_usual_socket_is_found() {
        Machine::new(&["docker.sock", "podman.sock"]).check("docker.sock");
        Machine::new(&["podman.sock"]).check("podman.sock");
        let missing = find(&Machine::new(&[]).environment()).unwrap_err();
        assert!(missing.contains("docker.sock: No such file"), "{missing}");
        assert!(missing.contains("podman.sock: No such file"), "{missing}");
    }

    #[test]
    fn current_context_selects_the_engine() {
        let machine = Machine::new(&["docker.sock", "desktop.sock", "other.sock"]);
        machine.context("desktop", &machine.url("desktop.sock"));
        machine.context("other", &machine.url("other.sock"));
        machine.check("docker.sock");
        machine.select_context("desktop");
        machine.check("desktop.sock");
        let by_variable = |name: &str| ClientEnvironment {
            docker_context: Some(name.to_owned()),
            ..machine.environment()
        };
        assert_eq!(host(&by_variable("other")), machine.url("other.sock"));
        assert_eq!(host(&by_variable("default")), machine.url("docker.sock"));
        let by_host = ClientEnvironment {
            docker_host: Some("tcp://10.0.0.9:2375".to_owned()),
            ..by_variable("other")
        };
        assert_eq!(host(&by_host), "tcp://10.0.0.9:2375".to_owned());
    }

    #[test]
    fn unusable_context_is_named_and_skipped() {
        let machine = Machine::new(&[]);
        machine.context("remote", "ssh://ada@example.com");
        let tls = machine.context("secure", "tcp://example.com:2376");
        machine.write(&format!("{tls}/ca.pem"), "");
        machine.context("stopped", &machine.url("stopped.sock"));
        for (name, why) in [
            (
                "remote",
                "ssh://ada@example.com: nodes connect only to unix:///PATH",
            ),
            (
                "secure",
                "tcp://example.com:2376: nodes do not connect to engines with TLS",
            ),
            ("stopped", "stopped.sock: No such file"),
            ("unknown", "meta.json: No such file"),
        ] {
            machine.select_context(name);
            let missing = find(&machine.environment()).unwrap_err();
            assert!(
                missing.starts_with(&format!("docker context {name}: ")),
                "{missing}"
            );
            assert!(missing.contains(why), "{missing}");
        }
        machine.write("docker.sock", "");
        let found = find(&machine.environment()).unwrap();
        assert_eq!(found.host, machine.url("docker.sock"));
        assert!(found.unusable.unwrap().contains("context unknown"));
    }

    #[test]
    fn unusable_docker_host_is_named() {
        for (host, uses_tls, why) in [
            ("ssh://example.com", false, "nodes connect only to"),
            ("/var/run/docker.sock", false, "nodes connect only to"),
            ("tcp://example.com:2376", true, "engines with TLS"),
        ] {
            let environment = ClientEnvironment {
                docker_host: Some(host.to_owned()),
                uses_tls,
                ..ClientEnvironment::default()
            };
            let missing = find(&environment).unwrap_err();
            assert!(
                missing.starts_with(&format!("DOCKER_HOST is {host}: ")),
                "{missing}"
            );
            assert!(missing.contains(why), "{missing}");
        }
    }
}
