//! Keeps existing `logs.level` filters working after a crate or module is renamed.

/// Old log targets and their current names. The first match wins, so a module must come before its crate.
const RENAMED_TARGETS: &[(&str, &str)] = &[
    (
        "events::executions::deliver",
        "background::deliver::execution",
    ),
    (
        "events::executions::release",
        "background::executions::timers",
    ),
    ("events", "background"),
    ("gateway_events", "gateway_ingress"),
];

/// Replaces old targets in a comma-separated list of `target[span]=level` directives.
pub(super) fn translate_old_targets(directives: &str) -> String {
    let translated: Vec<_> = directives.split(',').map(translate_directive).collect();
    translated.join(",")
}

fn translate_directive(directive: &str) -> String {
    for (old, new) in RENAMED_TARGETS {
        if let Some(rest) = directive.trim().strip_prefix(old)
            && (rest.is_empty() || rest.starts_with([':', '[', '=']))
        {
            return format!("{new}{rest}");
        }
    }
    directive.to_owned()
}

#[cfg(test)]
mod tests {
    use config::Settings;
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;
    use crate::telemetry::log_layer;

    #[test]
    fn only_whole_target_names_are_translated() {
        for (directives, expected) in [
            ("events", "background"),
            ("events[run]=off", "background[run]=off"),
            (
                "events::executions::release=off",
                "background::executions::timers=off",
            ),
            ("events_x=debug", "events_x=debug"),
            ("node::events=debug", "node::events=debug"),
            ("info,[events]=debug", "info,[events]=debug"),
        ] {
            assert_eq!(translate_old_targets(directives), expected);
        }
    }

    #[test]
    fn old_crate_names_filter_the_renamed_crates() {
        for (level, expected) in [
            ("info", [false, false]),
            ("info,background=debug", [true, false]),
            ("info,events=debug", [true, false]),
            ("info,events::scheduler=debug", [true, false]),
            ("info,events::sources=debug", [false, false]),
            ("info,gateway_events::domain=debug", [false, true]),
            ("debug,gateway_events=off", [true, false]),
        ] {
            let mut settings = Settings::default();
            settings.logs.level = level.to_owned();
            let subscriber = tracing_subscriber::registry().with(log_layer(&settings).unwrap());
            let enabled = tracing::subscriber::with_default(subscriber, || {
                [
                    tracing::enabled!(target: "background::scheduler", tracing::Level::DEBUG),
                    tracing::enabled!(target: "gateway_ingress::domain", tracing::Level::DEBUG),
                ]
            });
            assert_eq!(enabled, expected, "{level}");
        }
    }
}
