//! Warnings about paths that are valid, but do not match the requests that their author probably expects.

use gateway_core::path::NOT_IN_PATH;
use percent_encoding::utf8_percent_encode;

/// The warning for the path of a route or a CORS configuration, which may have parameters and a wildcard.
pub(super) fn of_pattern(path: &str) -> Option<String> {
    let segments = || path.split('/');
    let converted = map_segments(path, convert_placeholder);
    if converted != path {
        return Some(format!(
            "path {path:?} has a placeholder in a syntax that Hearth does not support: use {converted:?}"
        ));
    }
    if let Some(segment) = segments().find(|segment| has_partial_pattern(segment)) {
        return Some(format!(
            "path {path:?} has the unsupported pattern {segment:?}: use :name for one whole segment, or *name for the rest of the path"
        ));
    }
    if let Some((before, _)) = path.split_once(['?', '#']) {
        return Some(format!(
            "path {path:?} never matches, because routes do not see the query or fragment: use {before:?}"
        ));
    }
    let encoded = map_segments(path, |segment| {
        (!is_parameter(segment)).then(|| utf8_percent_encode(segment, NOT_IN_PATH).to_string())
    });
    (encoded != path).then(|| format!(
        "path {path:?} never matches, because routes see the percent-encoded path: use {encoded:?}"
    ))
}

/// The warning for the path of a subscription that is compared literally.
pub(super) fn of_literal(path: &str) -> Option<String> {
    let mut segments = path.split('/');
    let pattern =
        segments.find(|segment| is_parameter(segment) || convert_placeholder(segment).is_some())?;
    Some(format!(
        "{pattern:?} in path {path:?} is matched literally, because only http and sync subscriptions have parameters: use the exact path"
    ))
}

fn map_segments(path: &str, replace: impl Fn(&str) -> Option<String>) -> String {
    let segments = path
        .split('/')
        .map(|segment| replace(segment).unwrap_or_else(|| segment.to_owned()));
    segments.collect::<Vec<_>>().join("/")
}

/// Converts a placeholder of OpenAPI, API Gateway, Go, FastAPI, Flask or Next.js.
fn convert_placeholder(segment: &str) -> Option<String> {
    let between = |open: char, close: char| segment.strip_prefix(open)?.strip_suffix(close);
    let (name, kind) = if let Some(inner) = between('<', '>') {
        inner
            .split_once(':')
            .map_or((inner, ""), |(kind, name)| (name, kind))
    } else {
        let inner = between('{', '}').or_else(|| between('[', ']'))?;
        inner.split_once(':').unwrap_or((inner, ""))
    };
    let bare = name.trim_matches(['*', '+', '.']);
    let prefix = if kind == "path" || bare != name {
        '*'
    } else {
        ':'
    };
    (!bare.is_empty() && is_name(bare)).then(|| format!("{prefix}{bare}"))
}

/// Whether a segment mixes a pattern with other text, as `:id.json`, `*.png` and `v{number}` do.
fn has_partial_pattern(segment: &str) -> bool {
    match segment.strip_prefix([':', '*']) {
        // `**` matches the rest of the path, as its author expects.
        Some(name) => !is_name(name) && segment != "**",
        None => segment.contains(['*', '{', '<']),
    }
}

fn is_parameter(segment: &str) -> bool {
    segment.starts_with([':', '*'])
}

fn is_name(text: &str) -> bool {
    text.chars()
        .all(|letter| letter.is_alphanumeric() || matches!(letter, '_' | '-'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_suggests_a_path_that_works() {
        for (path, fixed) in [
            ("/orders/{id}", "/orders/:id"),
            ("/a/{a}/b/{b:[0-9]+}/", "/a/:a/b/:b/"),
            ("/<int:id>/<name>/[slug]", "/:id/:name/:slug"),
            ("/{proxy+}", "/*proxy"),
            ("/{*rest}", "/*rest"),
            ("/{rest...}", "/*rest"),
            ("/{rest:path}", "/*rest"),
            ("/<path:rest>", "/*rest"),
            ("/[...rest]", "/*rest"),
            ("/search?q=1", "/search"),
            ("/café/a b/:é", "/caf%C3%A9/a%20b/:é"),
        ] {
            let warning = of_pattern(path).expect(path);
            assert!(warning.ends_with(&format!("use {fixed:?}")), "{warning}");
            assert_eq!(of_pattern(fixed), None);
        }
    }

    #[test]
    fn partial_patterns_are_reported() {
        for path in [
            "/:id.json",
            "/:id?",
            "/*.png",
            "/api*",
            "/v{n}",
            "/{a}-{b}",
            "/{}",
        ] {
            assert!(
                of_pattern(path)
                    .expect(path)
                    .contains("unsupported pattern")
            );
        }
    }

    #[test]
    fn working_paths_have_no_warning() {
        for path in ["/", "/*", "/**", "/:user-id", "/jobs:run", "/@me/a.json"] {
            assert_eq!(of_pattern(path), None, "{path}");
        }
        assert_eq!(of_literal("/café/jobs:run"), None);
        assert!(of_literal("/users/:id").is_some());
    }
}
