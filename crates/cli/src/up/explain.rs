//! Explains the API's errors about an application in terms of its manifest.

use manifest::Application;
use protocol::Reason;

use crate::failure::Failure;

/// Adds the file and line to an API error about a function, and translates its field name to the manifest's.
pub(super) fn locate(application: &Application, mut failure: Failure) -> Failure {
    // The other space is probably production, which must keep its domains.
    if application.base.is_some() && failure.has_reason(Reason::HostTaken) {
        let advice = ", which must remove its domains first";
        failure.message = failure.message.replace(advice, "");
        failure = failure.hint(
            "give the environment a domain of its own, in its table: functions.ID.domains = [\"staging.example.com\"]",
        );
    }
    if failure.has_reason(Reason::HostNotAllowed) {
        failure.hints.extend(local_domain_hint(&failure.message));
    }
    if let Some(field) = failure.field() {
        failure.message = application.locate(field, &failure.message);
    }
    let similar = application.similar_id_hints(&failure.message);
    failure.hints.splice(..0, similar);
    failure
}

/// Returns a hint for a rejected `.localhost` domain, which `hearth init` generates. The API error suggests a
/// command, whose `--domains` lists the allowed patterns and then the host.
fn local_domain_hint(message: &str) -> Option<String> {
    let (_, argument) = message.split_once("--domains '")?;
    let patterns = argument.split('\'').next()?.strip_suffix(".localhost")?;
    let hint = "a .localhost name works only on your own machine; for a cluster, set `domains` to";
    Some(match patterns.rsplit_once(',') {
        Some((allowed, _)) => format!("{hint} a name that the space may use: {allowed}"),
        None => format!("{hint} your real domain, and have an admin allow that"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::shop::{SHOP, application};

    #[test]
    fn environment_is_not_advised_to_take_a_domain_from_another_space() {
        let taken = "functions.web.domains: host a.example belongs to another space, which must remove its domains first";
        let shown = |environment: Option<&str>| {
            let application = application(SHOP, environment);
            let mut failure = Failure::usage(taken);
            failure.reason = Some(Reason::HostTaken);
            failure.field = Some("functions.web.domains".to_owned().into());
            locate(&application, failure).to_string()
        };
        let staging = shown(Some("staging"));
        assert!(staging.contains("a domain of its own"), "{staging}");
        assert!(!staging.contains("must remove"), "{staging}");
        assert!(shown(None).ends_with(taken));
    }

    #[test]
    fn refused_local_domain_names_the_domains_of_the_space() {
        let hint = |host: &str, allowed: &str| {
            local_domain_hint(&format!(
                "host {host} is not allowed for space team; an admin allows it with: hearth space set --space team --domains '{allowed}{host}'"
            ))
        };
        let with_patterns = hint("a.localhost", "*.b.test,c.test,").unwrap();
        assert!(with_patterns.ends_with("may use: *.b.test,c.test"));
        assert!(hint("a.localhost", "").unwrap().contains("real domain"));
        assert_eq!(hint("a.test", "*.b.test,"), None);
    }
}
