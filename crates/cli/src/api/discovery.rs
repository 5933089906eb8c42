//! Discovers a node's functions and events APIs from its config API.

use std::time::Duration;

use reqwest::StatusCode;
use url::Url;

use super::{Api, Endpoint, is_loopback, paths};
use crate::context::Node;
use crate::failure::{Exit, Failure};
use crate::options::{CONFIG_PORT, Options};

/// Longer than the connect timeout, which produces a more useful error.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(10);

/// Replaces guessed addresses with the ones that the node reports. If a proxy hides that route, the guesses remain.
///
/// # Errors
/// When the address is wrong, so that the default ports may belong to another node.
pub(crate) async fn discover(options: &mut Options) -> Result<(), Failure> {
    let api = Api::new(&options.anonymous(), Endpoint::Config, &options.api)?;
    let call = paths::addresses().get().timeout(DISCOVERY_TIMEOUT);
    let response = match api.call(call).await {
        // The port requires TLS.
        Ok(response) if response.status == StatusCode::BAD_REQUEST => {
            return Err(response.failure());
        }
        Ok(response) => response,
        // A firewall may expose only the other ports to clients.
        Err(failure)
            if failure.exit == Exit::Unreachable && options.api.port() == Some(CONFIG_PORT) =>
        {
            return Ok(());
        }
        Err(failure) => return Err(failure),
    };
    let Ok(reported) = response
        .accept()
        .and_then(|response| response.json::<Node>())
    else {
        return Ok(());
    };
    for endpoint in std::mem::take(&mut options.assumed) {
        if let Some(url) = sibling_url(&options.api, &reported, endpoint) {
            options.set_url(endpoint, url);
        }
    }
    Ok(())
}

/// Returns the address of another API on the same host, assuming its default port.
pub(crate) fn with_default_port(api: &Url, endpoint: Endpoint) -> Url {
    on_same_host(api, api.scheme(), Some(endpoint.default_port()))
}

/// Returns the address of another API on the same host as `api`, so that a response cannot redirect tokens elsewhere.
/// Returns `None` behind a proxy, whose ports the node does not know.
fn sibling_url(api: &Url, reported: &Node, endpoint: Endpoint) -> Option<Url> {
    let is_direct = reported.api.scheme() == api.scheme() && reported.api.port() == api.port();
    if !is_direct {
        return None;
    }
    let other = reported.url(endpoint);
    let keeps_tls = api.scheme() == "https" && !is_loopback(api);
    let scheme = if keeps_tls { "https" } else { other.scheme() };
    Some(on_same_host(api, scheme, other.port_or_known_default()))
}

fn on_same_host(api: &Url, scheme: &str, port: Option<u16>) -> Url {
    let mut url = api.clone();
    url.set_path("/");
    url.set_scheme(scheme)
        .and_then(|()| url.set_port(port))
        .expect("base_url accepts only http and https URLs with a host");
    url
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_port_and_scheme_are_taken_from_the_node() {
        for (configured, api, functions, expected) in [
            ("http://a:1", "http://b:1", "http://b:2", "http://a:2/"),
            ("http://a:1", "http://a:1", "https://a:2", "https://a:2/"),
            ("https://a:1", "https://a:1", "http://a:2", "https://a:2/"),
            ("https://a/b", "http://a:1", "http://a:2", "-"),
        ] {
            let reported = Node {
                api: api.parse().unwrap(),
                functions_api: functions.parse().unwrap(),
                events_api: functions.parse().unwrap(),
            };
            let found = sibling_url(&configured.parse().unwrap(), &reported, Endpoint::Functions);
            let found = found.as_ref().map_or("-", Url::as_str);
            assert_eq!(found, expected, "{configured} {api} {functions}");
        }
    }
}
