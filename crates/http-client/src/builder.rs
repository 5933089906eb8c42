//! Builds clients with the right proxy, resolver and root certificates.

use std::sync::{Arc, Once};

use reqwest::redirect::Policy;
use reqwest::{Certificate, Client, ClientBuilder};

use crate::OutboundPolicy;
use crate::proxy::ENVIRONMENT;

/// The default `User-Agent`.
pub const USER_AGENT: &str = concat!("hearth/", env!("CARGO_PKG_VERSION"));

/// Who chose the URLs that a client requests.
#[derive(Debug, Clone)]
pub enum UrlSource {
    /// A user chose the URL. Requests never use a proxy, whose connections could not be checked, and names resolve only
    /// to addresses that the policy allows. The policy is `None` when authentication is off. The caller must pass each
    /// URL to [`OutboundPolicy::check_literal`].
    User(Option<Arc<OutboundPolicy>>),
    /// The operator chose the URL. Requests use the environment's proxy, except for loopback and link-local addresses.
    Operator,
}

/// Builds a client, which by default follows no redirects. `finish` adds the caller's options and calls `build`. That fails on a
/// machine without a certificate store, and `finish` is then called again with the built-in roots.
///
/// # Errors
/// When `finish` also fails with the built-in roots.
pub fn build<C>(
    chosen_by: &UrlSource,
    finish: impl Fn(ClientBuilder) -> reqwest::Result<C>,
) -> reqwest::Result<C> {
    static LOGGED: Once = Once::new();
    finish(builder(chosen_by)).or_else(|_| {
        let roots = webpki_root_certs::TLS_SERVER_ROOT_CERTS.iter();
        let roots = roots.filter_map(|root| Certificate::from_der(root).ok());
        let client = finish(builder(chosen_by).tls_certs_only(roots))?;
        LOGGED.call_once(|| {
            tracing::info!("this machine has no certificate store, using the built-in list");
        });
        Ok(client)
    })
}

fn builder(chosen_by: &UrlSource) -> ClientBuilder {
    let builder = Client::builder().user_agent(USER_AGENT);
    let builder = builder.redirect(Policy::none()).no_proxy();
    match chosen_by {
        UrlSource::User(Some(policy)) => builder.dns_resolver(Arc::clone(policy)),
        UrlSource::User(None) => builder,
        UrlSource::Operator => ENVIRONMENT.apply(builder),
    }
}
