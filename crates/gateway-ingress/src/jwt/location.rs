//! Finds the token of a request: in the header or cookie that `jwt.from` names, in `Authorization`, or in the query of a
//! WebSocket handshake.

use gateway_core::Error;
use gateway_core::access::bearer;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Uri, header};
use percent_encoding::percent_decode_str;
use protocol::JwtRequirement;
use protocol::jwt::TokenLocation;

use super::origins;
use crate::proxy;

/// RFC 6750, section 2.3.
const QUERY_PREFIX: &str = "access_token=";

/// Returns the token that must be verified. The place that `jwt.from` names takes precedence, and must not hold a second
/// token, because the function might otherwise read an unverified one there.
pub(super) fn find_token<'a>(
    required: &JwtRequirement,
    parts: &'a Parts,
) -> Result<&'a [u8], Error> {
    let fields = &parts.headers;
    let Some(location) = &required.from else {
        return bearer_token(fields).ok_or_else(Error::jwt_required);
    };
    let missing = || Error::jwt_required_in(location);
    let (first, has_another) = match location {
        TokenLocation::Header(name) => {
            let values = fields.get_all(name.as_str()).into_iter();
            first_of(values.map(|value| bearer(value.as_bytes()).unwrap_or(value.as_bytes())))
        }
        TokenLocation::Cookie(name) => first_of(cookies(fields, name)),
    };
    let Some(token) = first else {
        return bearer_token(fields).ok_or_else(missing);
    };
    if has_another {
        return Err(missing());
    }
    if matches!(location, TokenLocation::Cookie(_)) && origins::is_forged(required, parts) {
        return Err(Error::foreign_origin());
    }
    Ok(token)
}

/// Moves `access_token` from the query of a WebSocket handshake to `Authorization`, which browsers cannot set there. The
/// parameter is removed even if the header has a token already, because many servers log their request targets.
pub(crate) fn move_query_token(parts: &mut Parts) {
    let query = parts.uri.query().unwrap_or_default();
    if !query.contains(QUERY_PREFIX) || !proxy::is_handshake(parts) {
        return;
    }
    let (tokens, kept): (Vec<_>, Vec<_>) = query
        .split('&')
        .partition(|pair| pair.starts_with(QUERY_PREFIX));
    if let [pair] = tokens[..]
        && bearer_token(&parts.headers).is_none()
    {
        let token = percent_decode_str(&pair[QUERY_PREFIX.len()..]).decode_utf8_lossy();
        if let Ok(value) = HeaderValue::try_from(format!("Bearer {token}")) {
            parts.headers.insert(header::AUTHORIZATION, value);
        }
    }
    let path = parts.uri.path();
    let target = if kept.is_empty() {
        path.to_owned()
    } else {
        format!("{path}?{}", kept.join("&"))
    };
    let mut uri = parts.uri.clone().into_parts();
    uri.path_and_query = target.parse().ok();
    if let Ok(uri) = Uri::from_parts(uri) {
        parts.uri = uri;
    }
}

/// The token in `Authorization`, unless the request has several such headers.
fn bearer_token(fields: &HeaderMap) -> Option<&[u8]> {
    let mut values = fields.get_all(header::AUTHORIZATION).iter();
    let only = values.next().filter(|_| values.next().is_none());
    bearer(only?.as_bytes())
}

/// The first value, and whether a different one follows.
fn first_of<'a>(mut values: impl Iterator<Item = &'a [u8]>) -> (Option<&'a [u8]>, bool) {
    let first = values.next();
    (first, values.any(|value| Some(value) != first))
}

/// The values of the cookies with this name. Other cookies may contain any bytes.
fn cookies<'a>(fields: &'a HeaderMap, name: &str) -> impl Iterator<Item = &'a [u8]> {
    let lines = fields.get_all(header::COOKIE).into_iter();
    let pairs = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    pairs.filter_map(move |pair| {
        let rest = pair.trim_ascii().strip_prefix(name.as_bytes())?;
        match rest.trim_ascii().strip_prefix(b"=")?.trim_ascii() {
            [] => None,
            [b'"', quoted @ .., b'"'] => Some(quoted),
            value => Some(value),
        }
    })
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    fn handshake(target: &str) -> Option<Parts> {
        let request = Request::get(target)
            .header("connection", "upgrade")
            .header("upgrade", "websocket");
        Some(request.body(()).ok()?.into_parts().0)
    }

    #[test]
    fn query_token_moves_to_the_header() {
        #[rustfmt::skip]
        let cases = [
            ("/a?access_token=t.t", "/a", Some("Bearer t.t")),
            ("/a?b=%20+&access_token=t%2Et&c", "/a?b=%20+&c", Some("Bearer t.t")),
            ("http://h/a?access_token=t", "http://h/a", Some("Bearer t")),
            ("/a?my_access_token=t", "/a?my_access_token=t", None),
            ("/a?access_token=t&access_token=u", "/a", None),
            ("/a?access_token=t%0D%0Ax:y", "/a", None),
        ];
        for (sent, target, authorization) in cases {
            let mut parts = handshake(sent).unwrap();
            move_query_token(&mut parts);
            assert_eq!(parts.uri, target);
            let moved = parts.headers.get(header::AUTHORIZATION);
            assert_eq!(moved.map(|value| value.to_str().unwrap()), authorization);
        }
    }

    proptest::proptest! {
        #[test]
        fn no_query_keeps_its_token(before in "[!$-~]{0,12}", after in "[!$-~]{0,12}") {
            if let Some(mut parts) = handshake(&format!("/?{before}&access_token=s3cret.t0ken.value&{after}")) {
                move_query_token(&mut parts);
                assert!(!parts.uri.to_string().contains("s3cret.t0ken.value"));
            }
        }

        #[test]
        fn cookie_is_found_among_any_others(other in r#"[a-r=;" é]{0,20}"#) {
            let line = format!("{other}; xsession=1; session2=2; session=\"t\";{other}");
            let line = HeaderValue::from_bytes(line.as_bytes()).unwrap();
            let fields = HeaderMap::from_iter([(header::COOKIE, line)]);
            assert_eq!(cookies(&fields, "session").collect::<Vec<_>>(), [b"t"]);
        }
    }
}
