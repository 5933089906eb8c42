//! Reads what a service tells a reverse proxy or a hosting platform: whether it is public, on which port, and what protects it.

use super::credentials::has_word;
use super::report::Report;
use super::service::Service;
use crate::Error;

/// Traefik's middlewares that never reject a client.
const OPEN_MIDDLEWARES: &str = "compress headers redirectscheme redirectregex stripprefix stripprefixregex addprefix replacepath replacepathregex buffering retry";

/// Parts of the labels of other proxies that restrict access.
const GUARD_WORDS: [&str; 6] = [
    "basicauth",
    "basic_auth",
    "forward_auth",
    "remote_ip",
    "client_ip",
    "client_auth",
];

/// How a proxy outside the project serves a service.
#[derive(Debug, Default)]
pub(super) struct Routing {
    pub(super) is_routed: bool,
    pub(super) port: Option<u16>,
    /// Whether the proxy rejects some clients.
    pub(super) is_protected: bool,
}

impl Routing {
    /// Reads the labels of Traefik and Caddy, and the variables of nginx-proxy and Coolify. A protection is reported as a problem.
    ///
    /// # Errors
    /// When `labels` has the wrong form.
    pub(super) fn read(
        service: &Service,
        all: &[Service],
        report: &mut Report,
    ) -> Result<Self, Error> {
        let mut routing = Self::default();
        for (label, node) in service.node.entries_at("labels")? {
            let label = label.to_ascii_lowercase();
            let value = node.text().unwrap_or_default();
            let is_router = label.starts_with("traefik.http.routers.");
            routing.is_routed |= (is_router && label.ends_with(".rule")) || label == "caddy";
            if label.starts_with("traefik.http.") && label.ends_with("loadbalancer.server.port") {
                routing.port = value.parse().ok();
            }
            let guard = if is_router && label.ends_with(".middlewares") {
                value
                    .split(',')
                    .map(str::trim)
                    .find(|name| !name.is_empty() && !is_open_middleware(name, all))
            } else {
                let is_of_proxy =
                    label.starts_with("caddy") || label.starts_with("traefik.frontend.");
                let is_guard = |word: &&str| label.contains(word) || value.contains(word);
                let of_traefik = label.contains(".auth.") || label.contains("whitelist");
                GUARD_WORDS
                    .into_iter()
                    .find(is_guard)
                    .or_else(|| of_traefik.then_some("this label"))
                    .filter(|_| is_of_proxy)
            };
            if let Some(guard) = guard {
                routing.is_protected = true;
                report.problem(&node.at, format!("the proxy may restrict access with {guard}; protect the function with `basicAuth`, `jwt` or `authorizer` before you give it a domain"));
            }
        }
        for name in &service.inherited {
            if let Some(rest) = name
                .strip_prefix("SERVICE_FQDN_")
                .or_else(|| name.strip_prefix("SERVICE_URL_"))
            {
                routing.is_routed = true;
                routing.port = routing
                    .port
                    .or_else(|| rest.rsplit_once('_')?.1.parse().ok());
            }
        }
        routing.is_routed |= service.env.contains_key("VIRTUAL_HOST");
        routing.port = routing
            .port
            .or_else(|| service.env.get("VIRTUAL_PORT")?.value.parse().ok())
            .filter(|port| *port > 0);
        Ok(routing)
    }
}

/// Whether the project defines the middleware, and only with kinds that let everybody through.
fn is_open_middleware(name: &str, services: &[Service]) -> bool {
    let prefix = format!(
        "traefik.http.middlewares.{}.",
        name.trim_end_matches("@docker")
    )
    .to_ascii_lowercase();
    let labels = services
        .iter()
        .flat_map(|service| service.node.entries_at("labels").unwrap_or_default());
    let kinds = labels.filter_map(|(label, _)| {
        Some(
            label
                .to_ascii_lowercase()
                .strip_prefix(&prefix)?
                .split('.')
                .next()?
                .to_owned(),
        )
    });
    let kinds: Vec<_> = kinds.collect();
    !kinds.is_empty() && kinds.iter().all(|kind| has_word(OPEN_MIDDLEWARES, kind))
}
