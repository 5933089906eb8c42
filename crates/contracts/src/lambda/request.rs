//! The requests of a runtime: the resource that each names, and its headers.

use http::HeaderMap;
use http::request::Parts;
use http1::answer::Framing;

/// The head of a runtime's request.
#[derive(Debug)]
pub(super) struct Request {
    headers: HeaderMap,
    pub(super) body: Framing,
}

/// The resources of the API. Ids are as they stand in the path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Path {
    Next,
    Response(String),
    Error(String),
    InitError,
    /// `restore/next` and `restore/error`, of environments that are restored from a snapshot.
    Restore,
    Extension(ExtensionPath),
    /// One of the above, with another method.
    OtherMethod(String),
    Unknown(String),
}

/// The resources for extensions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ExtensionPath {
    Register,
    Next,
    /// `init/error` and `exit/error`.
    Error,
    Telemetry,
    /// The predecessor of the Telemetry API.
    Logs,
    /// The init process of a container announces an extension.
    Process,
    /// The init process waits until all extensions have registered.
    Registered,
}

/// The version of the API, which all its paths begin with.
const ROOT: &str = "/2018-06-01/runtime/";

/// How many characters of an unexpected path a response quotes.
const PATH_CHARS_MAX: usize = 128;

impl Request {
    /// Returns the resource that a head names, and the rest of its request.
    pub(super) fn new(head: Parts, body: Framing) -> (Path, Self) {
        let path = match head.uri.authority() {
            None => Path::read(head.method.as_str(), head.uri.path()),
            Some(_) => Path::read(head.method.as_str(), &head.uri.to_string()),
        };
        let headers = head.headers;
        (path, Self { headers, body })
    }

    /// The last value of a header, if it is text.
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        let value = self.headers.get_all(name).iter().next_back()?;
        std::str::from_utf8(value.as_bytes()).ok()
    }

    pub(super) fn content_type(&self) -> Option<String> {
        self.header("content-type").map(str::to_owned)
    }

    /// The type of the error that a runtime or an extension reports.
    pub(super) fn error_type(&self) -> Option<String> {
        self.header("lambda-runtime-function-error-type")
            .or_else(|| self.header("lambda-extension-function-error-type"))
            .map(str::to_owned)
    }
}

impl ExtensionPath {
    /// The resource at a path, and its method.
    fn read(path: &str) -> Option<(Self, &'static str)> {
        Some(match path.trim_end_matches('/') {
            "/2020-01-01/extension/register" => (Self::Register, "POST"),
            "/2020-01-01/extension/event/next" => (Self::Next, "GET"),
            "/2020-01-01/extension/init/error" | "/2020-01-01/extension/exit/error" => {
                (Self::Error, "POST")
            }
            "/2022-07-01/telemetry" => (Self::Telemetry, "PUT"),
            "/2020-08-15/logs" => (Self::Logs, "PUT"),
            "/hearth/extension/process" => (Self::Process, "POST"),
            "/hearth/extension/registered" => (Self::Registered, "POST"),
            _ => return None,
        })
    }
}

impl Path {
    fn read(method: &str, target: &str) -> Self {
        let path = target.split('?').next().unwrap_or_default();
        let unknown = || Self::Unknown(path.chars().take(PATH_CHARS_MAX).collect());
        let (resource, expected) = match path.strip_prefix(ROOT) {
            None => match ExtensionPath::read(path) {
                Some((resource, expected)) => (Self::Extension(resource), expected),
                None => return unknown(),
            },
            Some("invocation/next") => (Self::Next, "GET"),
            Some("init/error") => (Self::InitError, "POST"),
            Some("restore/next") => (Self::Restore, "GET"),
            Some("restore/error") => (Self::Restore, "POST"),
            Some(rest) => {
                let named = rest.strip_prefix("invocation/");
                match named.and_then(|named| named.split_once('/')) {
                    Some((id, "response")) => (Self::Response(id.to_owned()), "POST"),
                    Some((id, "error")) => (Self::Error(id.to_owned()), "POST"),
                    _ => return unknown(),
                }
            }
        };
        if method == expected {
            resource
        } else {
            Self::OtherMethod(format!(
                "{} takes only {expected}",
                path.chars().take(PATH_CHARS_MAX).collect::<String>()
            ))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(method: &str, target: &str, expected: &Path) {
        assert_eq!(&Path::read(method, target), expected, "{method} {target}");
    }

    #[test]
    fn only_paths_of_the_api_are_known() {
        let root = "/2018-06-01/runtime";
        check("GET", &format!("{root}/invocation/next"), &Path::Next);
        check("GET", &format!("{root}/invocation/next?a=1"), &Path::Next);
        let response = Path::Response("7-a".into());
        check(
            "POST",
            &format!("{root}/invocation/7-a/response"),
            &response,
        );
        let error = Path::Error("7".into());
        check("POST", &format!("{root}/invocation/7/error"), &error);
        check("POST", &format!("{root}/init/error"), &Path::InitError);
        check("GET", &format!("{root}/restore/next"), &Path::Restore);
        check("POST", &format!("{root}/restore/error"), &Path::Restore);
        let logs = Path::Extension(ExtensionPath::Logs);
        check("PUT", "/2020-08-15/logs", &logs);
        for unknown in [
            "/",
            "",
            "/2018-06-01/ping",
            "/2018-06-01/runtime/invocation",
            "/2018-06-01/runtime/invocation/7",
            "/2018-06-01/runtime/invocation/7/x/response",
            "/2020-01-01/extension/other",
            "/2018-06-02/runtime/invocation/next",
            "http://elsewhere/2018-06-01/runtime/invocation/next",
        ] {
            check("GET", unknown, &Path::Unknown(unknown.into()));
        }
        let message = "/2018-06-01/runtime/invocation/next takes only GET";
        let target = format!("{root}/invocation/next");
        check("POST", &target, &Path::OtherMethod(message.into()));
    }
}
