//! The requests of one webhook call: the first one, and those that follow redirects.

use http1::RetryHints;
use protocol::invocation::{Call, RedirectRule};
use protocol::{FailureResponse, shown_origin};
use reqwest::Method;
use reqwest::header::{
    AUTHORIZATION, CONTENT_ENCODING, CONTENT_LANGUAGE, CONTENT_TYPE, COOKIE, HeaderMap,
    PROXY_AUTHORIZATION,
};
use url::Url;

use crate::Error;

/// One request of a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) method: String,
    pub(super) url: Url,
    /// Whether the payload is sent.
    pub(super) has_payload: bool,
    /// Whether the URL has the origin of the function's record, and not one that a redirect named.
    is_own_origin: bool,
}

impl Target {
    /// Builds the request to the function's URL. The call's path is ignored, and its query is appended to the URL's
    /// query.
    pub(super) fn initial(url: &Url, call: Option<&Call>) -> Self {
        let mut url = url.clone();
        let query = call.and_then(Call::query).filter(|query| !query.is_empty());
        if let Some(query) = query {
            let joined = match url.query().filter(|base| !base.is_empty()) {
                None => query.to_owned(),
                Some(base) => format!("{base}&{query}"),
            };
            url.set_query(Some(&joined));
        }
        Self {
            method: call.map_or("POST", |call| &call.method).to_owned(),
            url,
            has_payload: true,
            is_own_origin: true,
        }
    }

    /// The next request after this answer; `None` if it is no redirect, or one that is not followed. See RFC 9110, section 15.4.
    ///
    /// # Errors
    /// When it leads to anything but a URL of `http` or `https`.
    pub(super) fn redirected(
        &self,
        status: u16,
        retry_hints: Option<&RetryHints>,
        rule: RedirectRule,
    ) -> Result<Option<Self>, Error> {
        let location = retry_hints.and_then(|retry_hints| retry_hints.location.as_deref());
        let repeats = matches!(status, 307 | 308);
        let is_followed = match rule {
            RedirectRule::Return => false,
            RedirectRule::Repeat => repeats,
            RedirectRule::Follow => is_redirect(status),
        };
        let Some(location) = location.filter(|_| is_followed) else {
            return Ok(None);
        };
        let keeps_method = repeats || matches!(self.method.as_str(), "GET" | "HEAD");
        let invalid = |why: String| Error::Failed {
            why: format!(
                "status {status}: it redirects to {}, {why}",
                shown_origin(location)
            ),
            answered: Some(FailureResponse {
                status,
                said: String::new(),
                retry_after_ms: None,
            }),
        };
        let url = self.url.join(location);
        let url = url.map_err(|error| invalid(format!("which is not a URL: {error}")))?;
        if !matches!(url.scheme(), "http" | "https") {
            return Err(invalid("expected a URL of http or https".to_owned()));
        }
        Ok(Some(Self {
            method: if keeps_method {
                self.method.clone()
            } else {
                "GET".to_owned()
            },
            has_payload: self.has_payload && keeps_method,
            is_own_origin: self.is_own_origin && url.origin() == self.url.origin(),
            url,
        }))
    }

    /// # Errors
    /// When it is no HTTP method.
    pub(super) fn method(&self) -> Result<Method, Error> {
        let method = Method::from_bytes(self.method.as_bytes());
        method.map_err(|_| super::unreachable(format!("{:?} is not an HTTP method", self.method)))
    }

    /// Whether the URL has the origin of the function's record.
    pub(super) fn is_own_origin(&self) -> bool {
        self.is_own_origin
    }

    /// Removes the content headers if no payload is sent, and any credentials meant for another origin.
    pub(super) fn strip_headers(&self, headers: &mut HeaderMap) {
        if !self.has_payload {
            for name in [CONTENT_TYPE, CONTENT_ENCODING, CONTENT_LANGUAGE] {
                headers.remove(name);
            }
        }
        if !self.is_own_origin {
            for name in [AUTHORIZATION, COOKIE, PROXY_AUTHORIZATION] {
                headers.remove(name);
            }
        }
    }
}

/// Whether this status is a redirect.
pub(super) fn is_redirect(status: u16) -> bool {
    matches!(status, 301..=303 | 307 | 308)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(at: &Target, status: u16, location: Option<&str>) -> Result<Option<Target>, Error> {
        after_by(RedirectRule::Follow, at, status, location)
    }

    fn after_by(
        rule: RedirectRule,
        at: &Target,
        status: u16,
        location: Option<&str>,
    ) -> Result<Option<Target>, Error> {
        let retry_hints = RetryHints {
            location: location.map(str::to_owned),
            retry_after: None,
        };
        at.redirected(status, Some(&retry_hints), rule)
    }

    fn initial(url: &str, target: &str) -> Target {
        let call = Call {
            method: "PUT".to_owned(),
            target: target.to_owned(),
            ..Call::default()
        };
        Target::initial(&url.parse().unwrap(), Some(&call))
    }

    #[test]
    fn the_query_of_a_call_is_appended_to_that_of_the_url() {
        for (url, target, sent) in [
            ("http://h/a", "/else", "http://h/a"),
            ("http://h/a", "/else?", "http://h/a"),
            ("http://h/a", "/else?b=1", "http://h/a?b=1"),
            ("http://h/a?", "/?b=1", "http://h/a?b=1"),
            ("http://h/a?c=2", "/?b=1", "http://h/a?c=2&b=1"),
            ("http://h/a?c=2#f", "/?b=1", "http://h/a?c=2&b=1#f"),
        ] {
            assert_eq!(initial(url, target).url.as_str(), sent);
        }
    }

    #[test]
    fn the_status_of_a_redirect_decides_the_next_request() {
        let at = initial("http://h:80/a/b", "/");
        for (status, location, expected) in [
            (200, Some("/x"), None),
            (304, Some("/x"), None),
            (302, None, None),
            (301, Some("/x"), Some(("GET", "http://h/x", false, true))),
            (
                302,
                Some("x?y"),
                Some(("GET", "http://h/a/x?y", false, true)),
            ),
            (
                303,
                Some("//i/x"),
                Some(("GET", "http://i/x", false, false)),
            ),
            (
                307,
                Some("http://h:81/"),
                Some(("PUT", "http://h:81/", true, false)),
            ),
            (
                308,
                Some("https://h/"),
                Some(("PUT", "https://h/", true, false)),
            ),
        ] {
            let next = after(&at, status, location).unwrap();
            let found = next.as_ref().map(|next| {
                let Target {
                    method,
                    url,
                    has_payload,
                    is_own_origin,
                } = next;
                (method.as_str(), url.as_str(), *has_payload, *is_own_origin)
            });
            assert_eq!(found, expected, "{status} {location:?}");
        }
        for invalid in ["file:///etc/passwd", "http://", "mailto:a@b"] {
            let failed = after(&at, 307, Some(invalid)).unwrap_err();
            let why = failed.to_string();
            assert!(
                why.contains("it redirects to") && !why.contains(invalid),
                "{why}"
            );
        }
    }

    #[test]
    fn the_rule_decides_which_redirects_are_followed() {
        let at = initial("http://h/", "/");
        for status in 300..=310 {
            let is_followed =
                |rule| after_by(rule, &at, status, Some("/x")).is_ok_and(|next| next.is_some());
            let expected = [
                false,
                matches!(status, 307 | 308),
                matches!(status, 301..=303 | 307 | 308),
            ];
            let rules = [
                RedirectRule::Return,
                RedirectRule::Repeat,
                RedirectRule::Follow,
            ];
            assert_eq!(rules.map(is_followed), expected, "{status}");
        }
    }

    #[test]
    fn credentials_are_not_sent_to_another_origin() {
        let at = initial("http://h/", "/");
        for (location, expected) in [
            (
                "http://h/x",
                vec!["authorization", "content-type", "cookie", "x-a"],
            ),
            ("http://i/x", vec!["content-type", "x-a"]),
            ("http://h:81/x", vec!["content-type", "x-a"]),
            ("https://h:80/x", vec!["content-type", "x-a"]),
        ] {
            let mut headers = HeaderMap::new();
            for name in ["authorization", "content-type", "cookie", "x-a"] {
                headers.insert(name, "1".parse().unwrap());
            }
            let next = after(&at, 307, Some(location)).unwrap().unwrap();
            next.strip_headers(&mut headers);
            let mut names: Vec<_> = headers
                .keys()
                .map(reqwest::header::HeaderName::as_str)
                .collect();
            names.sort_unstable();
            assert_eq!(names, expected, "{location}");
        }
    }
}
