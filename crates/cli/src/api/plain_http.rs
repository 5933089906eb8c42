//! Keeps credentials off the network in plain text, unless the user has allowed that.

use url::{Host, Url};

use super::{Endpoint, is_loopback};
use crate::context::Context;
use crate::failure::Failure;
use crate::options::Options;

/// The hosts beyond loopback that may get credentials over plain HTTP.
#[derive(Debug)]
pub(crate) enum PlainHttp {
    Anywhere,
    Hosts(Vec<Host>),
}

impl PlainHttp {
    /// Collects what the options and the environment allow.
    pub(crate) fn new(options: &Options, context: Option<&Context>) -> Self {
        let own_node = std::env::var("HEARTH_URL").ok();
        Self::with_own_node(options, context, own_node.as_deref())
    }

    /// `own_node` is the address at which a function's instance calls its node.
    fn with_own_node(options: &Options, context: Option<&Context>, own_node: Option<&str>) -> Self {
        if options.allow_http {
            return Self::Anywhere;
        }
        // Traffic to these addresses stays on the machine.
        let local = options.local.node().map(|node| &node.addresses);
        let local = local
            .into_iter()
            .flat_map(|node| [&node.api, &node.functions_api, &node.events_api]);
        let local = local.map(String::as_str).chain(own_node);
        let mut urls: Vec<Url> = local.filter_map(|url| url.parse().ok()).collect();
        // `hearth context add` saves an exposed address only if it is allowed.
        if let Some(context) = context
            && Endpoint::ALL
                .iter()
                .any(|api| is_exposed(context.own.url(*api)))
        {
            for node in context.nodes.iter().chain([&context.own]) {
                urls.extend(Endpoint::ALL.map(|api| node.url(api).clone()));
            }
        }
        urls.retain(is_exposed);
        let hosts = urls.iter().filter_map(Url::host);
        Self::Hosts(hosts.map(|host| host.to_owned()).collect())
    }

    /// Checks that an address may get credentials.
    ///
    /// # Errors
    /// When they would cross the network in plain text, and nothing allows that.
    pub(crate) fn check(&self, url: &Url) -> Result<(), Failure> {
        let is_allowed = match self {
            Self::Anywhere => true,
            Self::Hosts(hosts) => url
                .host()
                .is_some_and(|host| hosts.contains(&host.to_owned())),
        };
        if is_allowed || !is_exposed(url) {
            return Ok(());
        }
        let message = format!(
            "{url} uses plain HTTP, so anyone on the network could read your credentials; none were sent"
        );
        Err(Failure::usage(message)
            .hint("use an https:// URL; the node needs tls.cert_file and tls.key_file, or a proxy with TLS")
            .hint("if you trust the network, add --allow-http or set HEARTH_ALLOW_HTTP=true; `hearth context add` saves that choice"))
    }
}

fn is_exposed(url: &Url) -> bool {
    url.scheme() == "http" && !is_loopback(url)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::parse;

    fn context(own: &str, other: &str) -> Context {
        let node = |url: &str| json!({"api": url, "functionsApi": url, "eventsApi": url});
        let mut record = node(own);
        record["nodes"] = json!([node(other)]);
        serde_json::from_value(record).unwrap()
    }

    #[test]
    #[rustfmt::skip]
    fn credentials_go_only_to_tls_loopback_and_allowed_hosts() {
        let plain = context("http://a:4001", "http://b:4001");
        let secure = context("https://a:4001", "http://b:4001");
        let tunnel = context("http://127.0.0.1:4001", "http://b:4001");
        for (flags, context, own_node, url, expected) in [
            ("", None, None, "https://a", true),
            ("", None, None, "http://localhost:4001", true),
            ("", None, None, "http://[::1]:4001", true),
            ("", None, None, "http://10.0.0.1:4001", false),
            ("", None, None, "http://localhost.example", false),
            ("", None, None, "http://127.0.0.1.example", false),
            ("--allow-http", None, None, "http://a", true),
            ("", Some(&plain), None, "http://a:3000", true),
            ("", Some(&plain), None, "http://b:4001", true),
            ("", Some(&plain), None, "http://c:4001", false),
            ("", Some(&secure), None, "http://a:4001", false),
            ("", Some(&secure), None, "http://b:4001", false),
            ("", Some(&tunnel), None, "http://b:4001", false),
            ("", None, Some("http://10.213.0.1:3001"), "http://10.213.0.1:3001", true),
            ("", None, Some("http://10.213.0.1:3001"), "http://a", false),
        ] {
            let options = parse(&format!("{flags} cluster")).unwrap().options;
            let allowed = PlainHttp::with_own_node(&options, context, own_node);
            assert_eq!(allowed.check(&url.parse().unwrap()).is_ok(), expected, "{flags} {context:?} {url}");
        }
    }
}
