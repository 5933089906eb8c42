//! Setup shared by the trace and log exporters: the endpoint, the HTTP client and the resource attributes.

use std::time::Duration;

use config::Settings;
use http_client::UrlSource;
use opentelemetry::{Key, KeyValue, Value};
use opentelemetry_otlp::OTEL_EXPORTER_OTLP_TIMEOUT_DEFAULT;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::resource::{ResourceDetector, SdkProvidedResourceDetector};
use reqwest::Url;
use reqwest::blocking::{Client, ClientBuilder};
use reqwest::redirect::Policy;

/// Returns the endpoint for `traces` or `logs` from the `OTEL_*` variables, unless they disable the export.
pub(super) fn standard_endpoint(
    signal: &str,
    variable: impl Fn(&str) -> Option<String>,
) -> Option<String> {
    let upper = signal.to_ascii_uppercase();
    let value_of = |name: &str| variable(name).filter(|value| !value.is_empty());
    let lists = |name: &str, item: &str| {
        let is_item = |listed: &str| listed.trim().eq_ignore_ascii_case(item);
        value_of(name).map(|value| value.split(',').any(is_item))
    };
    if lists("OTEL_SDK_DISABLED", "true") == Some(true)
        || lists(&format!("OTEL_{upper}_EXPORTER"), "otlp") == Some(false)
    {
        return None;
    }
    value_of(&format!("OTEL_EXPORTER_OTLP_{upper}_ENDPOINT")).or_else(|| {
        let base = value_of("OTEL_EXPORTER_OTLP_ENDPOINT")?;
        Some(format!("{}/v1/{signal}", base.trim_end_matches('/')))
    })
}

/// Validates an endpoint and returns its origin. The exporter's own validation error would reveal the whole URL.
pub(super) fn origin(endpoint: &str) -> Option<String> {
    let url = Url::parse(endpoint).ok()?;
    let is_valid =
        matches!(url.scheme(), "http" | "https") && endpoint.parse::<http::Uri>().is_ok();
    is_valid.then(|| url.origin().ascii_serialization())
}

/// Builds the HTTP client for `traces` or `logs`. The timeout is set here, because the exporter does not apply it to a
/// custom client.
pub(super) fn client(signal: &str) -> reqwest::Result<Client> {
    let millis = |name: &str| std::env::var(name).ok()?.parse::<u64>().ok();
    let upper = signal.to_ascii_uppercase();
    let timeout = millis(&format!("OTEL_EXPORTER_OTLP_{upper}_TIMEOUT"))
        .or_else(|| millis("OTEL_EXPORTER_OTLP_TIMEOUT"))
        .map_or(OTEL_EXPORTER_OTLP_TIMEOUT_DEFAULT, Duration::from_millis);
    let subscriber = tracing::dispatcher::get_default(Clone::clone);
    // A blocking client cannot be built on a Tokio thread.
    let thread = std::thread::spawn(move || {
        let _logging = tracing::dispatcher::set_default(&subscriber);
        http_client::build(&UrlSource::Operator, |builder| {
            let builder = ClientBuilder::from(builder).redirect(Policy::default());
            builder.timeout(timeout).build()
        })
    });
    thread.join().expect("main has installed the TLS provider")
}

/// Describes this node to the collector.
pub(super) fn resource(settings: &Settings) -> Resource {
    Resource::builder()
        .with_service_name(service_name())
        .with_attribute(KeyValue::new("hearth.node", settings.node.name.clone()))
        .build()
}

/// Returns the name from `OTEL_SERVICE_NAME` or `OTEL_RESOURCE_ATTRIBUTES`, defaulting to `hearth`.
fn service_name() -> Value {
    let detected = SdkProvidedResourceDetector.detect();
    detected
        .get(&Key::from_static_str("service.name"))
        .filter(|name| !name.as_str().starts_with("unknown_service"))
        .unwrap_or_else(|| Value::from("hearth"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn standard_variables_name_the_collector() {
        let check = |variables: &[(&str, &str)], expected: Option<&str>| {
            let endpoint = standard_endpoint("traces", |name| {
                let found = variables.iter().find(|(known, _)| *known == name);
                found.map(|(_, value)| (*value).to_owned())
            });
            assert_eq!(endpoint.as_deref(), expected, "{variables:?}");
        };
        let base = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://c/base/");
        let own = "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT";
        let joined = Some("http://c/base/v1/traces");
        check(&[], None);
        check(&[base], joined);
        check(&[base, (own, "")], joined);
        check(&[base, (own, "http://t")], Some("http://t"));
        check(&[base, ("OTEL_SDK_DISABLED", "false")], joined);
        check(&[base, ("OTEL_SDK_DISABLED", "TRUE")], None);
        check(&[base, ("OTEL_TRACES_EXPORTER", "console, otlp")], joined);
        check(&[base, ("OTEL_TRACES_EXPORTER", "none")], None);
    }

    #[test]
    fn collector_is_named_by_its_origin() {
        let named = origin("https://me:hidden@c:4318/hidden?hidden");
        assert_eq!(named.as_deref(), Some("https://c:4318"));
        assert_eq!(origin("c:4317"), None);
        assert_eq!(origin("http://c/a b"), None);
    }
}
