//! Query parameters that select records. A route that ignored one would act on more than the caller meant.

/// The name under which routes describe all parameters that begin with `metadata.`.
const METADATA: &str = "metadata.KEY";

/// The parameters that select records on some route. Others only cause a warning, because clients add their own, such
/// as cache busters.
const SELECTORS: [&str; 15] = [
    "space",
    "function",
    "group",
    "status",
    "delayed",
    "since",
    "until",
    "code",
    "invocation",
    "search",
    "email",
    "sinceMs",
    "untilMs",
    "slowerThanMs",
    METADATA,
];

pub(super) fn is_selector(name: &str) -> bool {
    SELECTORS.contains(&described_name(name))
}

/// The name of a parameter in the OpenAPI description.
pub(super) fn described_name(name: &str) -> &str {
    if name.starts_with("metadata.") {
        METADATA
    } else {
        name
    }
}

/// Whether the path already selects the same value.
pub(super) fn is_in_path(path: &str, name: &str, value: &str) -> bool {
    let segments: Vec<_> = path.split('/').skip(2).collect();
    match (name, &segments[..]) {
        ("space", ["spaces", space, ..]) => *space == value,
        ("space", ["functions" | "subscriptions", ..]) => value == "default",
        ("function", ["spaces", _, "functions", id, ..] | ["functions", id, ..]) => *id == value,
        _ => false,
    }
}

#[cfg(test)]
mod tests;
