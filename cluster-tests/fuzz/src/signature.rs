//! AWS Signature Version 4: a request is accepted if the signer in this file has signed it, and not after any change.
//!
//! An input is the head of a request. It is read as it is, then signed in its headers, then in its query.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use hmac::{Hmac, KeyInit, Mac};
use http::request::Parts;
use http::{HeaderValue, Method, Request};
use percent_encoding::percent_decode_str;
use sha2::{Digest, Sha256};
use sigv4::{Error, RequestSignature};

use crate::target::{Target, expand, text_seeds};

const SECRET: &str = "secret";
const SIGNED_AT: &str = "20150830T123600Z";
/// [`SIGNED_AT`] in seconds since 1970.
const NOW: u64 = 1_440_938_160;
const SKEW_MAX: u64 = 900;
const SCOPE: &str = "20150830/eu-west-1/lambda/aws4_request";
const BODY_HASH: &str = "0123";

#[rustfmt::skip]
pub const TARGET: Target = Target {
    check,
    seeds: || text_seeds(SEEDS, "\r\n"),
    words: &[
        "\r\n", "/../", "/./", "%2F", "%25", "%ff", "%C3%A9", "x-amz-content-sha256: ", "x-amz-security-token: ",
        "&X-Amz-Security-Token=", "&X-Amz-Signature=", "99991231T235960Z", "19700101T000000Z", "604800",
    ],
};

#[rustfmt::skip]
const SEEDS: &[(bool, &str)] = &[
    (true, "POST /a/./b%3A/../c/?b=%24+1&a&a=%C3%A9 HTTP/1.1|a: 1  2|a: 3|x-amz-b: é||"),
    (true, "GET / HTTP/1.1|x-amz-date: 20150830T123600Z|authorization: AWS4-HMAC-SHA256 Credential=K/20150830/r/lambda/aws4_request, SignedHeaders=host;x-amz-date, Signature={64*0}||"),
    (true, "GET /?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=K%2F20150830%2Fr%2Flambda%2Faws4_request&X-Amz-Date=20150830T123600Z&X-Amz-SignedHeaders=host&X-Amz-Expires=60&X-Amz-Signature={64*0} HTTP/1.1||"),
    // Inputs that found a bug.
    (true, "GET /?a=%C3%'A9&b=%ff HTTP/1.1||"),
];

fn check(input: &[u8]) -> bool {
    let Some(request) = parse(&expand(input)) else {
        return false;
    };
    let outcome = verify(&request, SECRET, BODY_HASH, NOW);
    assert!(outcome.is_err(), "accepted without the secret");
    [false, true].into_iter().all(|is_in_query| {
        let signed = sign(request.clone(), is_in_query);
        signed.inspect(check_signed).is_some()
    })
}

fn check_signed(signed: &Parts) {
    let claim = verify(signed, SECRET, BODY_HASH, NOW).expect("the signature is right");
    assert_eq!((&*claim.access_key_id, &*claim.region), ("K", "eu-west-1"));
    for (secret, hash, now) in [
        ("another", BODY_HASH, NOW),
        (SECRET, "4567", NOW),
        (SECRET, BODY_HASH, NOW - SKEW_MAX - 1),
        (SECRET, BODY_HASH, NOW + SKEW_MAX + 1),
    ] {
        assert!(verify(signed, secret, hash, now).is_err());
    }
    let check_refused = |change: &dyn Fn(&mut Parts)| {
        let mut changed = signed.clone();
        change(&mut changed);
        let outcome = verify(&changed, SECRET, BODY_HASH, NOW);
        assert!(outcome.is_err(), "{signed:?} became {changed:?}");
    };
    check_refused(&|parts| {
        parts.method = [Method::GET, Method::PUT][usize::from(parts.method == Method::GET)].clone();
    });
    for name in ["host", "x-amz-added"] {
        check_refused(&|parts| _ = parts.headers.append(name, HeaderValue::from_static("a")));
    }
    let path = signed.uri.path();
    let query = signed.uri.query().unwrap_or_default();
    let mut targets = vec![format!("{path}/a?{query}"), format!("{path}?{query}&a")];
    let escaped = query.replace('%', "%25");
    if pairs(&escaped) != pairs(query) {
        targets.push(format!("{path}?{escaped}"));
    }
    for target in targets.iter().flat_map(|target| target.parse()) {
        check_refused(&|parts| parts.uri = http::Uri::clone(&target));
    }
}

fn verify(
    parts: &Parts,
    secret: &str,
    body_hash: &str,
    now: u64,
) -> Result<RequestSignature, Error> {
    let claim =
        RequestSignature::read(parts)?.ok_or_else(|| Error::Incomplete("unsigned".to_owned()))?;
    let now = UNIX_EPOCH + Duration::from_secs(now);
    claim.check("lambda", &parts.headers, now, Duration::from_secs(SKEW_MAX))?;
    claim.verify(secret, parts, body_hash)?;
    Ok(claim)
}

fn parse(head: &[u8]) -> Option<Parts> {
    // Signing adds three, and a request may have 100.
    let mut fields = [httparse::EMPTY_HEADER; 97];
    let mut parsed = httparse::Request::new(&mut fields);
    parsed
        .parse(head)
        .ok()
        .filter(|status| status.is_complete())?;
    let mut request = Request::builder().method(parsed.method?).uri(parsed.path?);
    for field in parsed.headers.iter() {
        request = request.header(field.name, field.value);
    }
    Some(request.header("host", "h").body(()).ok()?.into_parts().0)
}

/// Signs all headers, as <https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_sigv-create-signed-request.html> describes it.
fn sign(mut parts: Parts, is_in_query: bool) -> Option<Parts> {
    let headers = &mut parts.headers;
    headers.remove("authorization");
    headers.remove("x-amz-content-sha256");
    headers.insert("x-amz-date", HeaderValue::from_static(SIGNED_AT));
    let mut fields = BTreeMap::<_, Vec<_>>::new();
    for (name, value) in &*headers {
        let words = value.as_bytes().trim_ascii().split(|byte| *byte == b' ');
        let words: Vec<_> = words.filter(|word| !word.is_empty()).collect();
        let values = fields.entry(name.as_str()).or_default();
        values.push(words.join(&b' '));
    }
    let names = Vec::from_iter(fields.keys().copied()).join(";");
    let mut query = parts.uri.query().unwrap_or_default().to_owned();
    if pairs(&query)
        .iter()
        .any(|pair| pair.0.starts_with("X-Amz-"))
    {
        query.clear();
    }
    if is_in_query {
        let names = encode(names.bytes());
        query += &format!(
            "&X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=K/{SCOPE}&X-Amz-Date={SIGNED_AT}&X-Amz-Expires=60&X-Amz-SignedHeaders={names}"
        );
    }
    let path = parts.uri.path().to_owned();
    let path = Some(path).filter(|path| path.starts_with('/'))?;
    let sorted = pairs(&query).into_iter().map(|pair| pair.0 + "=" + &pair.1);
    let sorted = Vec::from_iter(sorted).join("&");
    let mut hash = Sha256::new();
    hash.update(format!(
        "{}\n{}\n{sorted}\n",
        parts.method,
        normalize(&path)
    ));
    for (name, values) in &fields {
        hash.update([name.as_bytes(), b":", &values.join(&b','), b"\n"].concat());
    }
    hash.update(format!("\n{names}\n{BODY_HASH}"));
    let hash = hex::encode(hash.finalize());
    let text = format!("AWS4-HMAC-SHA256\n{SIGNED_AT}\n{SCOPE}\n{hash}");
    let mut key = format!("AWS4{SECRET}").into_bytes();
    for part in SCOPE.split('/').chain([&*text]) {
        let mac = Hmac::<Sha256>::new_from_slice(&key).ok()?;
        key = mac.chain_update(part).finalize().into_bytes().to_vec();
    }
    let signature = hex::encode(key);
    if is_in_query {
        query += &format!("&X-Amz-Signature={signature}");
    } else {
        let value = format!(
            "AWS4-HMAC-SHA256 Credential=K/{SCOPE}, SignedHeaders={names}, Signature={signature}"
        );
        parts.headers.insert("authorization", value.parse().ok()?);
    }
    parts.uri = format!("{path}?{query}").parse().ok()?;
    Some(parts)
}

fn normalize(path: &str) -> String {
    let mut normal = String::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => normal.truncate(normal.rfind('/').unwrap_or(0)),
            name => normal += &format!("/{}", encode(name.bytes())),
        }
    }
    if normal.is_empty() || path.ends_with('/') {
        normal.push('/');
    }
    normal
}

/// The sorted parameters of a query in their canonical encoding.
fn pairs(query: &str) -> Vec<(String, String)> {
    let recode = |part: &str| encode(percent_decode_str(&part.replace('+', " ")));
    let pairs = query.split('&').filter(|pair| !pair.is_empty());
    let pairs = pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    let mut pairs = Vec::from_iter(pairs.map(|(name, value)| (recode(name), recode(value))));
    pairs.sort();
    pairs
}

fn encode(bytes: impl Iterator<Item = u8>) -> String {
    let mut text = String::new();
    for byte in bytes {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            text.push(char::from(byte));
        } else {
            text += percent_encoding::percent_encode_byte(byte);
        }
    }
    text
}
