//! The target of a request: host, path and query, as they were sent and as routes match them.

use std::borrow::Cow;
use std::collections::HashMap;

use gateway_core::path::NOT_IN_PATH;
use gateway_core::{Error, headers};
use http::request::Parts;
use http::{HeaderMap, Uri, header};
use percent_encoding::{percent_decode_str, utf8_percent_encode};
use protocol::domain::hosted;

/// The target of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    /// The host, from the target of the request or its `Host` header; empty without either.
    pub(crate) host: String,
    /// The path, decoded.
    pub(crate) path: String,
    /// The path as it was sent, with escapes for characters that a path cannot contain.
    pub(crate) escaped_path: String,
    /// The first label of a hosted domain.
    pub(crate) label: Option<String>,
}

/// A path contains a `%` that is not followed by two hexadecimal digits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BadEscape;

impl Target {
    /// Reads the target of a request.
    ///
    /// # Errors
    /// When its path has a bad escape.
    pub fn read(parts: &Parts) -> Result<Self, Error> {
        let target = Self::of(&parts.uri, &parts.headers);
        target.map_err(|_| {
            Error::invalid("the path contains a % that is not followed by two hexadecimal digits")
        })
    }

    pub(crate) fn of(uri: &Uri, fields: &HeaderMap) -> Result<Self, BadEscape> {
        let host = match uri.authority() {
            Some(authority) => authority.as_str().to_owned(),
            None => fields
                .get(header::HOST)
                .map_or_default(|value| headers::lossy(value).into_owned()),
        };
        let sent_path = path_of(uri);
        Ok(Self {
            label: hosted::label(&host).map(str::to_owned),
            path: decode(sent_path, false).ok_or(BadEscape)?.into_owned(),
            escaped_path: Cow::from(utf8_percent_encode(sent_path, NOT_IN_PATH)).into_owned(),
            host,
        })
    }

    /// The path that custom and `invoke` events are looked up by.
    pub(crate) fn event_path(&self) -> String {
        self.prefixed(&self.path).into_owned()
    }

    /// The path that `http` subscriptions are looked up by.
    pub(crate) fn route_path(&self) -> Cow<'_, str> {
        self.prefixed(&self.escaped_path)
    }

    fn prefixed<'a>(&self, path: &'a str) -> Cow<'a, str> {
        match &self.label {
            Some(label) => format!("/{label}{path}").into(),
            None => path.into(),
        }
    }
}

/// The path as it was sent: `*` for `OPTIONS *`, and `/` for `http://host`.
fn path_of(uri: &Uri) -> &str {
    match uri.path() {
        "" => "/",
        path => path,
    }
}

/// The parameters of a query, in the order in which their names first occur. A pair that cannot be decoded is left out.
pub(crate) fn query(uri: &Uri) -> Vec<(String, Vec<String>)> {
    let Some(query) = uri.query() else {
        return Vec::new();
    };
    let mut parameters: Vec<(String, Vec<String>)> = Vec::new();
    let mut positions: HashMap<String, usize> = HashMap::new();
    let pairs = query.split('&');
    for pair in pairs.filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let (Some(name), Some(value)) = (decode(name, true), decode(value, true)) else {
            continue;
        };
        match positions.get(&*name) {
            Some(position) => parameters[*position].1.push(value.into_owned()),
            None => {
                positions.insert(name.clone().into_owned(), parameters.len());
                parameters.push((name.into_owned(), vec![value.into_owned()]));
            }
        }
    }
    parameters
}

/// Decodes `%XX`, and in a query `+` as a space; `None` for a `%` without two digits. Invalid UTF-8 is replaced.
pub(crate) fn decode(text: &str, is_query: bool) -> Option<Cow<'_, str>> {
    let is_plain = |byte: u8| byte != b'%' && (byte != b'+' || !is_query);
    if text.bytes().all(is_plain) {
        return Some(Cow::Borrowed(text));
    }
    let is_escape = |after: &str| {
        let digits = after.as_bytes().get(..2);
        digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
    };
    if !text.split('%').skip(1).all(is_escape) {
        return None;
    }
    let spaced: Cow<'_, str> = if is_query {
        text.replace('+', " ").into()
    } else {
        text.into()
    };
    let decoded = percent_decode_str(&spaced).decode_utf8_lossy();
    Some(Cow::Owned(decoded.into_owned()))
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    fn target(uri: &str, host: &str) -> Result<Target, BadEscape> {
        let request = Request::builder().uri(uri).header("host", host);
        let request = request.body(()).unwrap();
        Target::of(request.uri(), request.headers())
    }

    fn check(uri: &str, path: &str, escaped: &str) {
        let target = target(uri, "example.com").expect(uri);
        let expected = (path, escaped);
        assert_eq!(
            (target.path.as_str(), target.escaped_path.as_str()),
            expected
        );
    }

    /// Section 5: the matched path is escaped; section 7: the path in an event is decoded.
    #[test]
    fn request_paths_are_decoded_and_escaped() {
        check("/", "/", "/");
        check("/a%2Fb/c", "/a/b/c", "/a%2Fb/c");
        check("/a%20b+c", "/a b+c", "/a%20b+c");
        check("/../%2e%2e/x//", "/../../x//", "/../%2e%2e/x//");
        check("/é", "/é", "/%C3%A9");
        check("/%ff", "/\u{fffd}", "/%ff");
        check("/a?b=c", "/a", "/a");
        check("http://other.example/x", "/x", "/x");
        check("http://other.example", "/", "/");
        assert_eq!(target("/%zz", ""), Err(BadEscape));
        assert_eq!(target("/a%2", ""), Err(BadEscape));
    }

    /// Section 5: hosted domains.
    #[test]
    fn hosted_domain_label_is_prefixed_to_path() {
        let target = target("/a%2Fb", "custom.slsgateway.com").unwrap();
        assert_eq!(target.event_path(), "/custom/a/b");
        assert_eq!(target.route_path(), "/custom/a%2Fb");
        assert_eq!(target.path, "/a/b");
    }

    #[test]
    fn an_absolute_target_names_the_host() {
        let target = target("http://other.example:81/x", "example.com").unwrap();
        assert_eq!(target.host, "other.example:81");
    }

    fn check_query(text: &str, expected: &[(&str, &[&str])]) {
        let uri = format!("/?{text}").parse().unwrap();
        let parameters = query(&uri);
        let parameters: Vec<_> = parameters
            .iter()
            .map(|(name, values)| {
                let values: Vec<_> = values.iter().map(String::as_str).collect();
                (name.as_str(), values)
            })
            .collect();
        let expected: Vec<_> = expected
            .iter()
            .map(|(name, values)| (*name, values.to_vec()))
            .collect();
        assert_eq!(parameters, expected, "{text}");
    }

    /// Section 7: the query of an `http` event.
    #[test]
    fn query_parameters_keep_their_order() {
        check_query("", &[]);
        check_query("b=1&a=2&b=3", &[("b", &["1", "3"]), ("a", &["2"])]);
        check_query("a&=v&&b=", &[("a", &[""]), ("", &["v"]), ("b", &[""])]);
        check_query("a+b=c%20d%2B", &[("a b", &["c d+"])]);
        check_query("a=%zz&b=1", &[("b", &["1"])]);
        check_query("a=1;b=2", &[("a", &["1;b=2"])]);
        check_query("a=%ff", &[("a", &["\u{fffd}"])]);
    }
}
