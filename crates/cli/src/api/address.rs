//! Prevents a request from going to a different cluster than the one on the command line.

use url::Url;

use super::{Endpoint, is_loopback};
use crate::failure::Failure;
use crate::options::Options;

/// Where the address of one API comes from.
struct Address<'a> {
    /// The effective address.
    url: &'a Url,
    /// Whether a command-line flag set the address.
    is_explicit: bool,
    /// Whether a flag or an environment variable set the address.
    is_selected: bool,
    of_context: Option<&'a Url>,
    option: &'static str,
    variable: &'static str,
}

/// Checks that an API's address is consistent with the command-line flags.
///
/// # Errors
/// Fails if an environment variable overrides `--context`, or a flag points only another API at a different host.
pub(super) fn check(options: &Options, endpoint: Endpoint) -> Result<(), Failure> {
    let used = Address::of(options, endpoint);
    let Address {
        url,
        option,
        variable,
        ..
    } = used;
    if used.is_explicit {
        return Ok(());
    }
    if options.explicit.has("context_name")
        && used.is_selected
        && let Some(of_context) = used.of_context.filter(|of_context| *of_context != url)
    {
        let message = format!("--context has the address {of_context}, but {variable} is {url}");
        return Err(Failure::usage(message).hint(format!("unset {variable}, or add {option} URL")));
    }
    let other = Endpoint::ALL
        .into_iter()
        .map(|other| Address::of(options, other))
        .find(|other| {
            let is_same_host =
                other.url.host() == url.host() || (is_loopback(other.url) && is_loopback(url));
            other.is_explicit && !is_same_host && other.of_context != Some(other.url)
        });
    match other.filter(|_| !used.is_selected) {
        Some(other) => Err(Failure::usage(format!(
            "{} names {}, but this request would go to the {} at {url}",
            other.option,
            other.url,
            endpoint.name()
        ))
        .hint(format!("add {option} URL, or use a context"))),
        None => Ok(()),
    }
}

impl<'a> Address<'a> {
    fn of(options: &'a Options, endpoint: Endpoint) -> Self {
        let context = options.context.as_ref().map(|context| &context.record);
        match endpoint {
            Endpoint::Config => Self {
                url: &options.api,
                is_explicit: options.explicit.has("selected_api"),
                is_selected: options.selected_api.is_some(),
                of_context: context.map(|context| &context.own.api),
                option: "--api",
                variable: "HEARTH_API",
            },
            Endpoint::Functions => Self {
                url: &options.functions_api,
                is_explicit: options.explicit.has("selected_functions_api"),
                is_selected: options.selected_functions_api.is_some(),
                of_context: context.map(|context| &context.own.functions_api),
                option: "--functions-api",
                variable: "HEARTH_FUNCTIONS_API",
            },
            Endpoint::Events => Self {
                url: &options.events_api,
                is_explicit: options.explicit.has("selected_events_api"),
                is_selected: options.selected_events_api.is_some(),
                of_context: context.map(|context| &context.own.events_api),
                option: "--events-api",
                variable: "HEARTH_EVENTS_API",
            },
        }
    }
}
