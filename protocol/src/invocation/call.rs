//! The method, path and headers with which a function is called, and which responses are accepted.

use serde::{Deserialize, Serialize};

use super::{Headers, RequestStream};
use crate::one_off::OneOff;

/// How a function is called. An invocation without a `Call`, as from `POST /invoke`, is a `POST /` with CloudEvents
/// headers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Call {
    /// The method.
    #[serde(default = "post")]
    pub method: String,
    /// The request's path and query. A webhook has its own path, and receives only the query.
    #[serde(default = "root")]
    pub target: String,
    /// Headers, by name in lower case, besides the content type and those that nodes add.
    #[serde(default, skip_serializing_if = "Headers::is_empty")]
    pub headers: Headers,
    /// Which responses are accepted.
    #[serde(default)]
    pub answer: AnswerRule,
    /// Whether the response may be streamed, with [`AnswerRule::Whole`]. Otherwise it is buffered.
    #[serde(default)]
    pub may_stream: bool,
    /// Which redirects of a webhook are followed; when absent, [`Call::redirect_rule`] derives it from `answer`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redirects: Option<RedirectRule>,
    /// The stream that the client sends instead of a payload. Only instances with the `http` contract accept one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stream: Option<RequestStream>,
    /// Whether this is a client request to a domain or a plain URL. A timeout then does not replace the instance, and only an explicit
    /// `timeoutMs` limits a streamed response.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_visit: bool,
    /// Whether even an explicit `timeoutMs` limits only the wait for the response's headers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_body_untimed: bool,
    /// Requests a dedicated one-off instance instead of an ordinary call.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub one_off: Option<Box<OneOff>>,
}

/// Which redirects of a webhook are followed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RedirectRule {
    /// Return every redirect to the caller.
    Return,
    /// Follow only 307 and 308, which repeat the request. Other redirects fail, because they would drop the payload.
    Repeat,
    /// Follow all redirects, as browsers and Event Gateway do: 301, 302 and 303 become a GET without the payload.
    Follow,
}

/// Which responses of a function are accepted, and which parts are returned.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AnswerRule {
    /// Status 2xx; the body is returned.
    #[default]
    Success,
    /// Any status but 500, as in Event Gateway; the body is returned.
    Envelope,
    /// Any status; it is returned with all headers and the body.
    Whole,
    /// The stdout and stderr of a `stdio` run, regardless of how it exited. For other contracts, the same as
    /// [`AnswerRule::Success`].
    Output,
}

impl AnswerRule {
    /// Whether a response with this status is accepted.
    pub fn accepts(self, status: u16) -> bool {
        match self {
            Self::Success | Self::Output => (200..300).contains(&status),
            Self::Envelope => status != 500,
            Self::Whole => true,
        }
    }
}

impl Default for Call {
    fn default() -> Self {
        Self {
            method: post(),
            target: root(),
            headers: Headers::default(),
            answer: AnswerRule::default(),
            may_stream: false,
            redirects: None,
            stream: None,
            is_visit: false,
            is_body_untimed: false,
            one_off: None,
        }
    }
}

impl Call {
    /// Builds a health check request that looks like a proxied HTTPS request from a client. The host defaults to the
    /// instance's address.
    pub fn check(target: &str, host: Option<&str>) -> Self {
        let of_host = host
            .into_iter()
            .flat_map(|host| [("host", host), ("x-forwarded-host", host)]);
        let usual = [
            ("user-agent", "hearth-health"),
            ("accept", "*/*"),
            ("x-forwarded-for", "127.0.0.1"),
            ("x-forwarded-proto", "https"),
            ("forwarded", "for=127.0.0.1;proto=https"),
        ];
        Self {
            method: "GET".to_owned(),
            target: target.to_owned(),
            headers: of_host.chain(usual).collect(),
            answer: AnswerRule::Whole,
            // The status is enough, and the body may never end.
            may_stream: true,
            ..Self::default()
        }
    }

    /// Which redirects of a webhook are followed.
    pub fn redirect_rule(&self) -> RedirectRule {
        self.redirects.unwrap_or(match self.answer {
            AnswerRule::Success | AnswerRule::Output => RedirectRule::Repeat,
            AnswerRule::Envelope => RedirectRule::Follow,
            AnswerRule::Whole => RedirectRule::Return,
        })
    }

    /// Whether the call can be written as an HTTP request head without allowing request splitting. Calls from peers
    /// must be checked.
    pub fn is_well_formed(&self) -> bool {
        let is_token = |text: &str| !text.is_empty() && text.bytes().all(is_token);
        let is_name = |name: &str| is_token(name) && !name.bytes().any(|b| b.is_ascii_uppercase());
        let is_value = |value: &[u8]| {
            value
                .iter()
                .all(|b| matches!(b, b'\t' | b' '..=0x7e | 0x80..))
        };
        is_token(&self.method)
            && self.target.starts_with('/')
            && self
                .target
                .bytes()
                .all(|byte| matches!(byte, b'!'..=0x7e | 0x80..))
            && self
                .headers
                .iter()
                .all(|(name, value)| is_name(name) && is_value(value))
    }

    /// Whether the method is idempotent (RFC 9110, section 9.2.2).
    pub fn is_idempotent(&self) -> bool {
        matches!(
            self.method.as_str(),
            "GET" | "HEAD" | "OPTIONS" | "TRACE" | "PUT" | "DELETE"
        )
    }

    /// The query of the target, without its question mark.
    pub fn query(&self) -> Option<&str> {
        self.target.split_once('?').map(|(_, query)| query)
    }
}

/// Whether a header belongs to one connection only and is never passed on, by its name in lower case.
pub fn is_hop_by_hop(name: &str) -> bool {
    matches!(
        name,
        "connection"
            | "keep-alive"
            | "proxy-authenticate"
            | "proxy-authorization"
            | "proxy-connection"
            | "te"
            | "trailer"
            | "transfer-encoding"
            | "upgrade"
    )
}

fn is_token(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte)
}

fn post() -> String {
    "POST".to_owned()
}

fn root() -> String {
    "/".to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(method: &str, target: &str, name: &str, value: &'static [u8], expected: bool) {
        let call = Call {
            method: method.to_owned(),
            target: target.to_owned(),
            headers: Headers::from_iter([(name, value)]),
            answer: AnswerRule::Whole,
            ..Call::default()
        };
        assert_eq!(call.is_well_formed(), expected, "{call:?}");
    }

    #[test]
    fn request_splitting_call_is_malformed() {
        check("POST", "/a?b=%20", "x-a", b"caf\xc3\xa9\t1", true);
        check("M-SEARCH", "/", "x", b"", true);
        check("", "/", "x", b"", false);
        check("GET /x", "/", "x", b"", false);
        check("GET", "/a b", "x", b"", false);
        check("GET", "/a\r\nb:c", "x", b"", false);
        check("GET", "a", "x", b"", false);
        check("GET", "/", "x:", b"", false);
        check("GET", "/", "X", b"", false);
        check("GET", "/", "", b"", false);
        check("GET", "/", "x", b"a\r\nb: c", false);
        check("GET", "/", "x", b"\0", false);
    }

    #[test]
    fn a_call_of_another_version_is_read_with_defaults() {
        let read: Call = rmp_serde::from_slice(&[0x80]).unwrap();
        assert_eq!(read, Call::default());
        assert!(read.answer.accepts(204) && !read.answer.accepts(404));
        assert!(AnswerRule::Envelope.accepts(404) && !AnswerRule::Envelope.accepts(500));
        assert!(AnswerRule::Whole.accepts(500));
    }
}
