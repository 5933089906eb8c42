//! The settings that must be the same on all nodes, since a request may reach any of them.

use std::collections::BTreeMap;

use toml::Value;

use super::Settings;

const KEYS: [&str; 33] = [
    "auth.mode",
    "auth.passwords",
    "auth.sign_up",
    "auth.token_ttl",
    "cluster.display_name",
    "domains.reserved",
    "executions.delay_max",
    "executions.keep_age_max",
    "executions.keep_len_max",
    "executions.key_window",
    "lambda.account_id",
    "lambda.region",
    "lambda.url_domain",
    "limits.answer_max",
    "limits.body_max",
    "limits.upload_max",
    "oidc.admin_groups",
    "oidc.client_id",
    "oidc.groups_claim",
    "oidc.issuer",
    "oidc.required_claims",
    "outbound.allow",
    "packages.bucket",
    "queue.backend",
    "queue.dead_age_max",
    "quotas.space_concurrent",
    "quotas.space_functions",
    "quotas.space_queued",
    "quotas.space_rate",
    "quotas.space_subscriptions",
    "quotas.user_concurrent",
    "quotas.user_rate",
    "workflows.bytes_max",
];

impl Settings {
    /// The settings that must agree, as text. None of them is a secret.
    pub fn agreed_values(&self) -> BTreeMap<String, String> {
        let mut effective = self.clone();
        effective.queue.backend = Some(self.queue.backend_for(&self.store));
        let all = Value::try_from(effective).ok();
        let value_of = |key: &str| {
            key.split('.')
                .try_fold(all.as_ref()?, |table, name| table.get(name))
        };
        let text_of = |key| value_of(key).map_or_else(|| "not set".to_owned(), Value::to_string);
        KEYS.map(|key| (key.to_owned(), text_of(key))).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_optional_settings_have_no_value() {
        let mut values = Settings::default().agreed_values();
        values.retain(|_, value| value == "not set");
        let unset: Vec<_> = values.keys().collect();
        assert_eq!(
            unset,
            [
                "cluster.display_name",
                "oidc.client_id",
                "oidc.issuer",
                "packages.bucket",
                "workflows.bytes_max"
            ]
        );
    }
}
