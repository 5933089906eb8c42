//! Parses the requests of a runtime from bytes as they arrive. No I/O.
//!
//! The bytes come from a function's code, so they are not trusted: heads, lines and bodies have bounds.

use std::mem::MaybeUninit;

use bytes::{Buf, BytesMut};
use http1::answer::{self, Framing, HEADERS_MAX, check_head_size, content_length, ends_head};

/// The head of a runtime's request.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Request {
    pub(super) path: Path,
    pub(super) content_type: Option<String>,
    /// `Lambda-Runtime-Function-Response-Mode`.
    pub(super) response_mode: Option<String>,
    /// `Lambda-Runtime-Function-Error-Type`, or the same of an extension.
    pub(super) error_type: Option<String>,
    /// `Lambda-Extension-Name`.
    pub(super) extension_name: Option<String>,
    /// `Lambda-Extension-Identifier`.
    pub(super) extension_identifier: Option<String>,
    /// Whether `Lambda-Extension-Accept-Feature` has `accountId`.
    pub(super) accepts_account_id: bool,
    pub(super) body: Framing,
    /// Whether the runtime keeps the connection open for another request.
    pub(super) is_kept: bool,
    /// Whether it waits for `100 Continue` before it sends the body.
    pub(super) expects_continue: bool,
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
    /// The init process of a container announces an extension.
    Process,
    /// The init process waits until all extensions have registered.
    Registered,
}

/// The version of the API, which all its paths begin with.
const ROOT: &str = "/2018-06-01/runtime/";

/// How many characters of an unexpected path a response quotes.
const PATH_CHARS_MAX: usize = 128;

/// Parses a head as its bytes arrive.
#[derive(Debug, Default)]
pub(super) struct HeadReader {
    /// Bytes that were searched and do not contain its end.
    seen: usize,
}

impl HeadReader {
    /// Takes a head from the buffer once all of it is there.
    ///
    /// # Errors
    /// When it is not valid HTTP, or longer than a head may be.
    pub(super) fn take(&mut self, buffer: &mut BytesMut) -> Result<Option<Request>, answer::Error> {
        let from = self.seen.saturating_sub(3);
        // Parsed only once its end is there, so that a head that arrives byte by byte is not parsed for each byte.
        let is_complete = !buffer.is_empty() && ends_head(&buffer[from..]);
        self.seen = buffer.len();
        if !is_complete {
            return check_head_size(buffer).map(|()| None);
        }
        let mut fields = [const { MaybeUninit::uninit() }; HEADERS_MAX];
        let mut parsed = httparse::Request::new(&mut []);
        let length = match parsed.parse_with_uninit_headers(buffer, &mut fields) {
            Ok(httparse::Status::Complete(length)) => length,
            Ok(httparse::Status::Partial) => return check_head_size(buffer).map(|()| None),
            Err(error) => return Err(answer::Error::Malformed(error.to_string())),
        };
        let request = read(&parsed)?;
        buffer.advance(length);
        self.seen = 0;
        Ok(Some(request))
    }
}

fn read(parsed: &httparse::Request<'_, '_>) -> Result<Request, answer::Error> {
    let is_http_11 = parsed.version == Some(1);
    let method = parsed.method.unwrap_or_default();
    let mut request = Request {
        path: Path::read(method, parsed.path.unwrap_or_default()),
        content_type: None,
        response_mode: None,
        error_type: None,
        extension_name: None,
        extension_identifier: None,
        accepts_account_id: false,
        body: Framing::Length(0),
        is_kept: is_http_11,
        expects_continue: false,
    };
    let (mut length, mut is_chunked) = (None, false);
    for field in &*parsed.headers {
        let is = |name: &str| field.name.eq_ignore_ascii_case(name);
        let text = || std::str::from_utf8(field.value).ok().map(str::to_owned);
        if is("content-length") {
            length = Some(content_length(field.value, length)?);
        } else if is("content-type") {
            request.content_type = text();
        } else if is("lambda-runtime-function-response-mode") {
            request.response_mode = text();
        } else if is("lambda-runtime-function-error-type")
            || is("lambda-extension-function-error-type")
        {
            request.error_type = text();
        } else if is("lambda-extension-name") {
            request.extension_name = text();
        } else if is("lambda-extension-identifier") {
            request.extension_identifier = text();
        } else if is("lambda-extension-accept-feature") {
            request.accepts_account_id =
                text().is_some_and(|features| features.contains("accountId"));
        } else if is("transfer-encoding") && !field.value.is_empty() {
            if is_chunked || !field.value.eq_ignore_ascii_case(b"chunked") || !is_http_11 {
                let why = "it has a transfer encoding other than chunked";
                return Err(answer::Error::Malformed(why.to_owned()));
            }
            is_chunked = true;
        } else if is("connection") {
            let mut options = field.value.split(|byte| *byte == b',');
            if options.any(|option| option.trim_ascii().eq_ignore_ascii_case(b"close")) {
                request.is_kept = false;
            }
        } else if is("expect") {
            request.expects_continue = field.value.eq_ignore_ascii_case(b"100-continue");
        }
    }
    request.body = match (is_chunked, length) {
        // With two lengths, another request can be smuggled behind this one.
        (true, Some(_)) => {
            let why = "it has both a length and a transfer encoding";
            return Err(answer::Error::Malformed(why.to_owned()));
        }
        (true, None) => Framing::chunked(),
        (false, length) => Framing::Length(length.unwrap_or(0)),
    };
    Ok(request)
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
        match method == expected {
            true => resource,
            false => Self::OtherMethod(format!(
                "{} takes only {expected}",
                path.chars().take(PATH_CHARS_MAX).collect::<String>()
            )),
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

    fn take(text: &str) -> Result<Option<Request>, answer::Error> {
        HeadReader::default().take(&mut BytesMut::from(text))
    }

    #[test]
    fn head_is_read_however_it_is_split() {
        let text = "POST /2018-06-01/runtime/invocation/7/response HTTP/1.1\r\nHost: h\r\nContent-Type: text/plain\r\n\
                    Lambda-Runtime-Function-Response-Mode: streaming\r\nTransfer-Encoding: chunked\r\nExpect: 100-continue\r\n\r\n";
        let expected = Request {
            path: Path::Response("7".into()),
            content_type: Some("text/plain".into()),
            response_mode: Some("streaming".into()),
            error_type: None,
            extension_name: None,
            extension_identifier: None,
            accepts_account_id: false,
            body: Framing::chunked(),
            is_kept: true,
            expects_continue: true,
        };
        assert_eq!(take(text).unwrap().unwrap(), expected);
        let mut reader = HeadReader::default();
        let mut buffer = BytesMut::new();
        for (index, byte) in text.bytes().enumerate() {
            buffer.extend_from_slice(&[byte]);
            let taken = reader.take(&mut buffer).unwrap();
            match index + 1 == text.len() {
                true => assert_eq!(taken.as_ref(), Some(&expected)),
                false => assert_eq!(taken, None),
            }
        }
        assert!(buffer.is_empty());
    }

    #[test]
    fn two_requests_in_one_piece_are_separated() {
        let text = "GET /2018-06-01/runtime/invocation/next HTTP/1.1\r\n\r\n";
        let mut buffer = BytesMut::from(format!("{text}{text}").as_str());
        let mut reader = HeadReader::default();
        for _ in 0..2 {
            let request = reader.take(&mut buffer).unwrap().unwrap();
            assert_eq!(request.path, Path::Next);
        }
        assert_eq!(reader.take(&mut buffer).unwrap(), None);
    }

    #[test]
    fn ambiguous_requests_are_refused() {
        let head = "POST /2018-06-01/runtime/init/error HTTP/1.1\r\n";
        for fields in [
            "content-length: 1\r\ncontent-length: 2\r\n",
            "content-length: x\r\n",
            "content-length: 1\r\ntransfer-encoding: chunked\r\n",
            "transfer-encoding: gzip\r\n",
            "transfer-encoding: chunked\r\ntransfer-encoding: chunked\r\n",
        ] {
            let taken = take(&format!("{head}{fields}\r\n"));
            assert!(
                matches!(taken, Err(answer::Error::Malformed(_))),
                "{fields}"
            );
        }
        let old = take("GET /2018-06-01/runtime/invocation/next HTTP/1.0\r\n\r\n");
        assert!(!old.unwrap().unwrap().is_kept);
        assert!(take("nonsense\r\n\r\n").is_err());
        let endless = format!("{head}x: {}", "y".repeat(70_000));
        assert!(take(&endless).is_err());
    }
}
