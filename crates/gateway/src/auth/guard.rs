//! Checks Origin, Host and bearer token. With auth, a request needs a credential whose user or key has access to the space of the
//! call; without auth, it needs a Host that is a loopback name. In both cases its Origin is checked.
//!
//! Without auth the node trusts the loopback connections of its own user. A web page can open one too, through a browser on this machine: by a
//! plain cross-origin request, which its Origin reveals, or after rebinding its own host name to 127.0.0.1, which its Host
//! reveals.

use std::net::SocketAddr;
use std::sync::Arc;

use accounts::{Caller, CredentialVerdict, Scope, has_form_of_credential};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use config::settings::{AuthSettings, Secret};
use gateway_core::access::{bearer, may, named_space};
use gateway_core::{Error, GatewayState, headers};
use gateway_ingress::plain_url;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, header};
use protocol::{Failure, Space};
use subtle::ConstantTimeEq;

use super::grant::Grant;
use super::host::{check_host, is_own_by_name, own_origins};
use super::local_users::LocalUsers;
use super::required_access::RequiredAccess;
use crate::listener::Listener;

/// The access rules of one node.
pub(crate) struct Guard {
    pub(super) shared: Arc<GatewayState>,
    pub(super) local_users: LocalUsers,
    admin_token: Option<Secret>,
    /// The node's own origins and the listed ones, in lower case.
    origins: Vec<String>,
    /// The schemes and ports of the listeners that serve the node's own pages.
    page_ports: [(&'static str, u16); 2],
}

impl Guard {
    /// Creates the guard. If authentication is required but there is neither a token nor accounts, it rejects every
    /// caller. `page_servers` are the schemes and addresses of the functions and the config listener, which serve the node's own web pages.
    pub(crate) fn new(
        shared: &Arc<GatewayState>,
        settings: &AuthSettings,
        admin_token: Option<Secret>,
        page_servers: [(&'static str, SocketAddr); 2],
    ) -> Self {
        let node_origins = page_servers
            .into_iter()
            .flat_map(|(scheme, address)| own_origins(scheme, address));
        let listed = settings
            .origins
            .iter()
            .map(|origin| origin.trim_end_matches('/').to_ascii_lowercase());
        Self {
            shared: Arc::clone(shared),
            local_users: LocalUsers::new(page_servers.map(|(_, address)| address)),
            admin_token,
            origins: node_origins.chain(listed).collect(),
            page_ports: page_servers.map(|(scheme, address)| (scheme, address.port())),
        }
    }

    /// Checks the Origin of a request and returns it when there is one. The events API has CORS rules of its own.
    ///
    /// # Errors
    /// When the request comes from a page of another origin than the node's own and the listed ones.
    pub(super) fn origin<'a>(
        &self,
        listener: Listener,
        headers: &'a HeaderMap,
    ) -> Result<Option<&'a HeaderValue>, Error> {
        if listener == Listener::Events {
            return Ok(None);
        }
        let mut values = headers.get_all(header::ORIGIN).iter();
        let Some(value) = values.next() else {
            return Ok(None);
        };
        let origin = value.to_str().unwrap_or("");
        let is_known = self
            .origins
            .iter()
            .any(|known| known.eq_ignore_ascii_case(origin));
        // Without auth, a name proves nothing: its owner can point it at this machine.
        let is_own =
            || self.shared.requires_token && is_own_by_name(origin, headers, &self.page_ports);
        if (is_known || is_own()) && values.next().is_none() {
            Ok(Some(value))
        } else {
            Err(Error::origin(origin))
        }
    }

    /// Authenticates and authorizes a request before any handler sees it. If the body names the space of
    /// a call, its handler checks it. `grant` is filled in for a request whose response may stream.
    ///
    /// # Errors
    /// When a credential is missing, invalid or insufficient; without auth, when the Host is not a loopback name.
    pub(super) async fn authorize(
        &self,
        listener: Listener,
        parts: &mut Parts,
        grant: Option<&mut Option<Grant>>,
    ) -> Result<Option<Caller>, Error> {
        // The inner listener has its own rules, so reject its requests here.
        if listener == Listener::Inner {
            return Err(Error::unknown_instance());
        }
        let is_off = !self.shared.requires_token;
        if is_off && listener == Listener::Events {
            return Ok(None);
        }
        if is_off {
            check_host(&parts.uri, &parts.headers)?;
        }
        let access = match listener {
            Listener::Events => self.required_access_of_event(&mut parts.headers)?,
            Listener::Functions if plain_url::is_path(parts.uri.path()) => {
                let space = named_space(&parts.headers)?.unwrap_or_else(Space::default_space);
                RequiredAccess::Space(space, Scope::Invoke)
            }
            _ => RequiredAccess::of(listener, &parts.method, parts.uri.path()),
        };
        // These requests concern the caller's own account, which its token names, with auth and without.
        let is_needed =
            !is_off || matches!(access, RequiredAccess::Account(_) | RequiredAccess::Session);
        if access == RequiredAccess::Nothing || !is_needed {
            return Ok(is_off.then(Caller::operator));
        }
        let caller = self.caller(&parts.headers).await;
        if access == RequiredAccess::SignUp {
            return Ok(caller.ok().filter(Caller::is_admin));
        }
        let caller = caller?;
        if let Err(error) = check(&access, &caller) {
            // The audit log reads the caller from the extensions.
            parts.extensions.insert(caller);
            return Err(error);
        }
        if let Some(grant) = grant {
            *grant = self.grant(&caller, access, &parts.headers);
        }
        Ok(Some(caller))
    }

    /// The access that an event requires. With auth, an event that names no space is for the default one; without auth, for all.
    fn required_access_of_event(&self, fields: &mut HeaderMap) -> Result<RequiredAccess, Error> {
        let space = match named_space(fields)? {
            Some(space) => space,
            None => {
                let space = Space::default_space();
                fields.insert(headers::SPACE, HeaderValue::from_static(DEFAULT_SPACE));
                space
            }
        };
        Ok(if self.is_open(&space) {
            RequiredAccess::Nothing
        } else {
            RequiredAccess::Space(space, Scope::Emit)
        })
    }

    fn is_open(&self, space: &Space) -> bool {
        let accounts = self.shared.accounts.as_ref();
        accounts.is_some_and(|accounts| accounts.events_are_open(space))
    }

    /// Whether a preflight on the events listener is for a request that needs no credential. Returns false if the
    /// request will send a `Space` header, whose value is not known yet.
    pub(super) fn is_public_preflight(&self, fields: &HeaderMap) -> bool {
        let lists = fields
            .get_all(header::ACCESS_CONTROL_REQUEST_HEADERS)
            .iter();
        let mut names = lists.flat_map(|list| list.as_bytes().split(|byte| *byte == b','));
        !names.any(|name| {
            name.trim_ascii()
                .eq_ignore_ascii_case(headers::SPACE.as_ref())
        }) && named_space(fields)
            .is_ok_and(|named| self.is_open(&named.unwrap_or_else(Space::default_space)))
    }

    /// Removes `Authorization` if it contains a Hearth credential, which functions must not see. Other values belong to
    /// the application.
    pub(super) fn remove_credential(&self, fields: &mut HeaderMap) {
        let is_own = |token: &[u8]| self.is_admin_token(token) || has_form_of_credential(token);
        let mut values = fields.get_all(header::AUTHORIZATION).iter();
        if values.any(|value| has_token(value.as_bytes(), is_own)) {
            fields.remove(header::AUTHORIZATION);
        }
    }

    pub(super) fn is_admin_token(&self, token: &[u8]) -> bool {
        let own = self.admin_token.as_ref();
        own.is_some_and(|own| token.ct_eq(own.expose().as_bytes()).into())
            || self
                .shared
                .machines()
                .is_some_and(|machines| machines.is_admin_token(token))
    }

    /// Identifies the caller by the credential of a request.
    pub(super) async fn caller(&self, fields: &HeaderMap) -> Result<Caller, Error> {
        let credential = token(fields).ok_or_else(Error::unauthorized)?;
        if self.is_admin_token(credential) {
            return Ok(Caller::operator());
        }
        let Some(accounts) = &self.shared.accounts else {
            return Err(Error::unauthorized());
        };
        let denied = match accounts.verify(credential) {
            CredentialVerdict::Known(caller) => return Ok(caller),
            // Boxed, to keep the future for known credentials small.
            CredentialVerdict::Unknown => {
                match Box::pin(accounts.verify_in_store(credential)).await {
                    Ok(caller) => return Ok(caller),
                    Err(denied) => denied,
                }
            }
            CredentialVerdict::Denied(denied) => denied,
        };
        Err(Failure::from(denied).into())
    }
}

/// The space of events that name none.
const DEFAULT_SPACE: &str = "default";

/// Checks that the caller has the required access.
pub(super) fn check(required: &RequiredAccess, caller: &Caller) -> Result<(), Error> {
    match required {
        RequiredAccess::Nothing | RequiredAccess::SignUp | RequiredAccess::Credential => Ok(()),
        RequiredAccess::Admin if caller.is_admin() => Ok(()),
        RequiredAccess::Admin => Err(Error::admin_required()),
        RequiredAccess::Space(space, scope) => may(caller, space, *scope),
        RequiredAccess::Query(space) if caller.can_access(space, Scope::Write) => Ok(()),
        RequiredAccess::Code(space) if caller.is_viewer(space) => Err(Error::viewer(space)),
        RequiredAccess::Query(space) | RequiredAccess::Code(space) => {
            may(caller, space, Scope::Read)
        }
        RequiredAccess::Any(scope) if caller.has_scope(*scope) => Ok(()),
        RequiredAccess::Any(scope) => Err(Error::scope_required(*scope)),
        RequiredAccess::Account(_) | RequiredAccess::Session if caller.user_id().is_none() => {
            Err(Error::no_account())
        }
        RequiredAccess::Session if caller.is_key() => Err(Error::no_account()),
        RequiredAccess::Session => Ok(()),
        RequiredAccess::Account(scope) if caller.has_scope(*scope) => Ok(()),
        RequiredAccess::Account(scope) => Err(Error::scope_required(*scope)),
    }
}

/// The bearer token of a request.
pub(super) fn token(headers: &HeaderMap) -> Option<&[u8]> {
    let value = headers.get(header::AUTHORIZATION)?;
    bearer(value.as_bytes())
}

/// Whether an `Authorization` value contains a matching token: under any scheme or none, in quotes, or as the `Basic`
/// user or password.
fn has_token(value: &[u8], is_match: impl Fn(&[u8]) -> bool) -> bool {
    let has_match =
        |text: &[u8]| is_match(text) || text.split(|byte| b"\"':".contains(byte)).any(&is_match);
    let mut words = value.split(u8::is_ascii_whitespace);
    // The admin's token may have spaces.
    bearer(value).is_some_and(&is_match)
        || words
            .any(|word| has_match(word) || STANDARD.decode(word).is_ok_and(|pair| has_match(&pair)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_found_however_it_is_sent() {
        let has = |value: &str| has_token(value.as_bytes(), |token| token == b"key");
        let basic = format!("Basic {}", STANDARD.encode("ada:key"));
        assert!(
            ["Bearer key", "key", "token \"key\"", &basic]
                .into_iter()
                .all(has)
        );
        assert!(!has("Bearer other"));
        assert!(has_token(b"Bearer a b", |token| token == b"a b"));
    }

    #[test]
    fn the_bearer_scheme_is_read_without_case() {
        assert_eq!(bearer(b"Bearer abc"), Some(b"abc".as_slice()));
        assert_eq!(bearer(b"bEARER   abc "), Some(b"abc".as_slice()));
        assert_eq!(bearer(b"Basic abc"), None);
        assert_eq!(bearer(b"Bearer"), None);
    }
}
