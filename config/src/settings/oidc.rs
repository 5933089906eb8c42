//! `[oidc]`: the identity provider through which people sign in.

use std::path::PathBuf;
use std::time::Duration;

use protocol::jwt::{EXPECTED_ISSUER, is_issuer, secure_url};

use super::error::{above_zero, require};
use super::field::section;
use super::{AuthSettings, Error, Secret, secret};

const SESSION_TTL_MAX: Duration = Duration::from_hours(12);
const KEY_TTL_MAX: Duration = Duration::from_hours(10 * 366 * 24);

section! {
    /// Single sign-on through an OpenID Connect identity provider.
    pub struct OidcSettings {
        /// URL of the provider, as in the claim `iss` of its tokens.
        pub issuer: Option<String> = None,
        /// ID of the client that is registered with the provider.
        pub client_id: Option<String> = None,
        /// File with the client secret. A public client has none.
        pub client_secret_file: Option<PathBuf> = None,
        /// Redirect URL of the client: `/api/v1/oidc/callback` on the functions API of any node, at an address that
        /// browsers can reach.
        pub redirect_url: Option<String> = None,
        /// Scopes to ask for, besides `openid`. Some providers send groups only with the scope `groups`.
        pub scopes: Vec<String> = vec!["email".to_owned(), "profile".to_owned()],
        /// Claim that contains a user's groups, as a list, a single string or the keys of an object. A name that
        /// begins with `/` is a path, such as `/realm_access/roles`.
        pub groups_claim: String = "groups".to_owned(),
        /// Claims that every user must have, each as `NAME=VALUE`, such as `hd=example.com`.
        pub required_claims: Vec<String> = Vec::new(),
        /// Groups whose members are admins.
        pub admin_groups: Vec<String> = Vec::new(),
        /// Lifetime of a sign-in, at most 12 hours. A refresh does not extend it.
        #[serde(with = "super::duration_text")]
        pub session_ttl: Duration = SESSION_TTL_MAX,
        /// Lifetime of API keys created in a single sign-on session, counted from the sign-in. The keys work until then
        /// even if the provider has removed their owner.
        #[serde(with = "super::duration_text")]
        pub key_ttl: Duration = SESSION_TTL_MAX,
    }
}

impl OidcSettings {
    pub(super) fn check(&self, auth: &AuthSettings) -> Result<(), Error> {
        above_zero!("oidc", self: session_ttl, key_ttl);
        require(
            self.session_ttl <= SESSION_TTL_MAX,
            "oidc.session_ttl",
            protocol::time::format_duration(self.session_ttl),
            "at most 12h",
        )?;
        require(
            self.key_ttl <= KEY_TTL_MAX,
            "oidc.key_ttl",
            protocol::time::format_duration(self.key_ttl),
            "at most 10 years",
        )?;
        for claim in &self.required_claims {
            let parts = claim.split_once('=');
            require(
                parts.is_some_and(|(name, value)| !name.is_empty() && !value.is_empty()),
                "oidc.required_claims",
                format!("{claim:?}"),
                "NAME=VALUE, such as hd=example.com",
            )?;
        }
        if self.issuer.is_none() && self.client_id.is_none() && self.redirect_url.is_none() {
            return require(
                auth.passwords,
                "auth.passwords",
                false,
                "true unless oidc.issuer is set, because nobody could sign in otherwise",
            );
        }
        let check = |key, value: &Option<String>, is_valid: fn(&str) -> bool, expected| {
            let shown = value
                .as_ref()
                .map_or_else(|| "not set".to_owned(), |text| format!("{text:?}"));
            require(value.as_deref().is_some_and(is_valid), key, shown, expected)
        };
        check("oidc.issuer", &self.issuer, is_issuer, EXPECTED_ISSUER)?;
        check(
            "oidc.client_id",
            &self.client_id,
            |id| !id.is_empty(),
            "the ID of the client at the provider",
        )?;
        check(
            "oidc.redirect_url",
            &self.redirect_url,
            |url| secure_url(url).is_some() && url.ends_with("/api/v1/oidc/callback"),
            "a URL such as https://hearth.example.com:3000/api/v1/oidc/callback; http only on loopback",
        )
    }

    /// Whether a user's verified email address is their only group.
    pub fn groups_are_emails(&self) -> bool {
        matches!(self.groups_claim.as_str(), "email" | "/email")
    }

    /// Reads the client's secret from its file. Returns `None` if no file is set.
    ///
    /// # Errors
    /// When the file cannot be read, or is empty.
    pub fn read_client_secret(&self) -> Result<Option<Secret>, Error> {
        secret::read(
            self.client_secret_file.as_deref(),
            "oidc.client_secret_file",
            1,
        )
    }
}
