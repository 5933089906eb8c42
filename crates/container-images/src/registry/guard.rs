//! Keeps a registry that a user has chosen from sending the node to internal addresses.

use http_client::{OutboundPolicy, find_forbidden, proxy_for};
use url::Url;

use crate::Error;

/// Checks the URLs that a registry names: its redirects and its token service.
pub(super) struct Guard {
    /// The outbound policy, which also lets the names in `tls_only` resolve to any address.
    pub(super) policy: OutboundPolicy,
    origin: Url,
    /// The hosts of the registry and of the operator's proxies, which may be internal. Other URLs on them need TLS, so
    /// that no service without a certificate for the name gets a request.
    tls_only: Vec<String>,
}

impl Guard {
    /// Returns `None` for a registry whose name is an internal address, because [`check_host`] keeps members from choosing it.
    pub(super) fn new(policy: &OutboundPolicy, origin: Url) -> Option<Self> {
        // Without a port, `localhost` is also Podman's prefix for local images, which members may use.
        let is_localhost = origin.domain() == Some("localhost") && origin.port().is_some();
        if policy.check_literal(&origin).is_err() || (is_localhost && !policy.lists_host(&origin)) {
            return None;
        }
        let proxies = ["http://registry.invalid", "https://registry.invalid"]
            .into_iter()
            .filter_map(|url| Url::parse(&proxy_for(&Url::parse(url).ok()?)?).ok());
        let tls_only: Vec<_> = proxies
            .chain([origin.clone()])
            .filter(|url| !policy.lists_host(url))
            .filter_map(|url| url.domain().map(str::to_owned))
            .collect();
        Some(Self {
            policy: policy.with_hosts(&tls_only),
            origin,
            tls_only,
        })
    }

    /// Checks what the resolver does not: addresses in the URL, and the names that it lets pass.
    pub(super) fn check(&self, url: &Url) -> Result<(), Error> {
        let host = url.host_str().unwrap_or_default();
        let needs_tls = self.tls_only.iter().any(|name| name == host);
        if needs_tls && url.scheme() != "https" && url.origin() != self.origin.origin() {
            return Err(Error::Forbidden(format!(
                "the registry refers to {host} without TLS, and that host is not in outbound.allow"
            )));
        }
        let checked = self.policy.check_literal(url);
        checked.map_err(|forbidden| Error::Forbidden(forbidden.to_string()))
    }
}

/// Checks the addresses of a registry. A name that does not resolve passes, because a proxy or an engine may know it.
pub(super) async fn check_host(policy: &OutboundPolicy, origin: &Url) -> Result<(), Error> {
    let mut forbidden = policy.check_literal(origin).err();
    if let Some(name) = origin.domain()
        && let Err(error) = policy.lookup(name).await
    {
        forbidden = find_forbidden(&*error).cloned();
    }
    forbidden.map_or(Ok(()), |forbidden| {
        Err(Error::Forbidden(forbidden.to_string()))
    })
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, ErrorKind, Write};
    use std::net::{SocketAddr, TcpListener};
    use std::sync::Arc;
    use std::time::Duration;

    use super::*;
    use crate::{Credentials, Registry, RegistryOptions};

    fn policy(allowed: &[&str]) -> OutboundPolicy {
        let allowed: Vec<_> = allowed.iter().map(|&entry| entry.to_owned()).collect();
        OutboundPolicy::new(&allowed, Arc::new(Vec::new))
    }

    fn options(allowed: &[&str]) -> RegistryOptions {
        // Another test may have installed it already.
        support::tls::install_provider();
        RegistryOptions {
            insecure: vec!["127.0.0.1:5001".into()],
            with_credentials: vec!["localhost:5002".into()],
            policy: Some(Arc::new(policy(allowed))),
            certificates_dir: "/nonexistent".into(),
            timeout: Duration::from_secs(30),
            stall_timeout: Duration::from_mins(1),
        }
    }

    /// Starts a registry that sends the same status and header for every request.
    fn serve(status: u16, header: String) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.2:0").unwrap();
        let address = listener.local_addr().unwrap();
        std::thread::spawn(move || {
            for connection in listener.incoming() {
                let mut reader = BufReader::new(connection.unwrap());
                while reader.read_line(&mut String::new()).unwrap() > 2 {}
                let head = format!("HTTP/1.1 {status} \r\n{header}\r\nconnection: close\r\n\r\n");
                reader.get_mut().write_all(head.as_bytes()).unwrap();
            }
        });
        address
    }

    #[tokio::test]
    async fn internal_registry_is_forbidden_unless_the_operator_has_configured_it() {
        for (image, allowed, is_forbidden) in [
            ("127.0.0.1:5000/app", "", true),
            ("localhost:5000/app", "", true),
            ("169.254.7.7/app", "", true),
            ("127.0.0.1:5000/app", "127.0.0.1", false),
            ("127.0.0.1:5001/app", "", false),
            ("localhost:5002/app", "", false),
            ("192.0.2.1/app", "", false),
            ("team/app", "", false),
        ] {
            let mut options = options(&[allowed]);
            let checked = Registry::check_address(image, &options).await;
            let expected = if is_forbidden {
                matches!(checked, Err(Error::Forbidden(_)))
            } else {
                checked.is_ok()
            };
            assert!(expected, "{image} with {allowed:?}: {checked:?}");
            options.policy = None;
            Registry::check_address(image, &options).await.unwrap();
        }
        let disguised = Registry::check_address("LOCALHOST/app", &options(&[])).await;
        assert!(matches!(disguised, Err(Error::Invalid(_))), "{disguised:?}");
    }

    #[test]
    fn registry_may_refer_to_its_own_host_only_with_tls() {
        let origin = Url::parse("https://registry.test:5050").unwrap();
        let guard = Guard::new(&policy(&[]), origin).unwrap();
        for (url, is_allowed) in [
            ("https://registry.test/token", true),
            ("http://storage.test/blob", true),
            ("http://registry.test:5050/", false),
            ("http://169.254.7.7/", false),
            ("https://[::1]/", false),
        ] {
            let checked = guard.check(&Url::parse(url).unwrap());
            assert_eq!(checked.is_ok(), is_allowed, "{url}");
        }
    }

    #[tokio::test]
    async fn redirects_and_token_services_do_not_lead_to_internal_addresses() {
        let internal = TcpListener::bind("127.0.0.1:0").unwrap();
        internal.set_nonblocking(true).unwrap();
        let port = internal.local_addr().unwrap().port();
        let options = options(&["127.0.0.2"]);
        for host in ["127.0.0.1", "localhost"] {
            let url = format!("http://{host}:{port}/");
            for (status, header) in [
                (307, format!("location: {url}")),
                (401, format!("www-authenticate: Bearer realm=\"{url}\"")),
            ] {
                let image = format!("{}/app:1", serve(status, header));
                let result =
                    Registry::connect(&image, None, Credentials::Anonymous, &options).await;
                assert!(matches!(result, Err(Error::Forbidden(_))), "{result:?}");
            }
        }
        assert_eq!(internal.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
    }

    #[tokio::test]
    async fn internal_registry_of_a_deployed_function_is_still_reached() {
        let storage = serve(200, "server: storage".into());
        let image = format!(
            "{}/app:1",
            serve(307, format!("location: http://{storage}/"))
        );
        let options = options(&[]);
        let connecting = Registry::connect(&image, None, Credentials::Anonymous, &options);
        connecting.await.unwrap();
    }
}
