//! The outgoing proxies that the environment names.

use std::fmt;

use reqwest::{NoProxy, Proxy};

/// Hosts that only this machine can reach: itself, and the sources of AWS credentials on its link.
const LOCAL_HOSTS: &str = "localhost,127.0.0.0/8,::1,169.254.0.0/16,fe80::/10,fd00:ec2::/32";

/// The proxies of a client; by default none. `Debug` hides their URLs, which may have passwords.
#[derive(Clone, Default)]
pub(crate) struct Proxies(Vec<Proxy>);

impl Proxies {
    /// Reads `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`, or the same names in lower case.
    pub(crate) fn from_environment() -> Self {
        Self::read(|name| std::env::var(name).ok())
    }

    fn read(variable: impl Fn(&str) -> Option<String>) -> Self {
        let value_of = |name: &str| {
            let values = [variable(name), variable(&name.to_lowercase())];
            values.into_iter().flatten().find(|value| !value.is_empty())
        };
        let exceptions = value_of("NO_PROXY").unwrap_or_default();
        // The library applies `*` to names only, not to addresses.
        if exceptions.split(',').any(|host| host.trim() == "*") {
            return Self::default();
        }
        let exceptions = NoProxy::from_string(&format!("{LOCAL_HOSTS},{exceptions}"));
        let mut proxies = Vec::new();
        for (name, proxy) in [
            ("HTTPS_PROXY", value_of("HTTPS_PROXY").map(Proxy::https)),
            ("HTTP_PROXY", value_of("HTTP_PROXY").map(Proxy::http)),
        ] {
            match proxy {
                Some(Ok(proxy)) => proxies.push(proxy.no_proxy(exceptions.clone())),
                Some(Err(_)) => {
                    tracing::warn!(variable = name, "ignoring a proxy that is not a URL");
                }
                None => {}
            }
        }
        Self(proxies)
    }

    /// Makes a client use these proxies, and no others.
    pub(super) fn apply(&self, builder: reqwest::ClientBuilder) -> reqwest::ClientBuilder {
        let proxies = self.0.iter().cloned();
        proxies.fold(builder.no_proxy(), reqwest::ClientBuilder::proxy)
    }
}

impl fmt::Debug for Proxies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Proxies").field(&self.0.len()).finish()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use config::settings::HttpSettings;
    use reqwest::header::HeaderMap;

    use super::*;
    use crate::http::client::{ApiRequest, Client};
    use crate::http::tests::{answer, server};

    fn proxies(variables: &[(&str, &str)]) -> Proxies {
        Proxies::read(|name| {
            let found = variables.iter().find(|(known, _)| *known == name);
            found.map(|(_, value)| (*value).to_owned())
        })
    }

    #[test]
    fn empty_invalid_and_excluded_proxies_are_not_used() {
        let proxy = ("https_proxy", "proxy.invalid:3128");
        assert_eq!(proxies(&[proxy, ("HTTPS_PROXY", "")]).0.len(), 1);
        assert_eq!(proxies(&[proxy, ("no_proxy", "a, *")]).0.len(), 0);
        assert_eq!(proxies(&[("HTTP_PROXY", "http://[")]).0.len(), 0);
    }

    #[tokio::test]
    async fn requests_pass_the_proxy_unless_they_are_local() {
        // A second test of the process finds it installed already.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let (proxy, mut proxied) = server(vec![answer("200 OK", "", "proxy")]).await;
        let (local, _requests) = server(vec![answer("200 OK", "", "direct")]).await;
        let proxy = format!("http://me:hidden@{proxy}");
        let proxies = proxies(&[("HTTP_PROXY", proxy.as_str())]);
        let client = Client::with_proxies(&HttpSettings::default(), proxies).unwrap();
        assert!(!format!("{client:?}").contains("hidden"));
        for (host, expected) in [
            ("sqs.invalid".to_owned(), "proxy"),
            (local.to_string(), "direct"),
        ] {
            let request = ApiRequest {
                url: format!("http://{host}/").parse().unwrap(),
                headers: HeaderMap::new(),
                body: Bytes::new(),
            };
            assert_eq!(client.post(request, 100).await.unwrap().body, expected);
        }
        let request = proxied.recv().await.unwrap();
        assert!(
            request.starts_with("POST http://sqs.invalid/ "),
            "{request}"
        );
        assert!(request.contains("proxy-authorization: Basic "), "{request}");
    }
}
