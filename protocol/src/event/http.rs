//! The data of events that are HTTP requests.

use std::borrow::Cow;

use bytes::Bytes;

use super::Payload;
use super::payload::write_text;

/// The request carried by an `http` event. Names are unique within each list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpData<'a> {
    /// Headers by name in lower case; repeated ones joined by `, `. Without `Host`.
    pub headers: Vec<(&'a str, Cow<'a, str>)>,
    /// Query parameters in order of first appearance, each with its values in order.
    pub query: Vec<(String, Vec<String>)>,
    /// The body.
    pub body: Payload,
    /// The `Host` header.
    pub host: &'a str,
    /// The path, decoded.
    pub path: &'a str,
    /// The method.
    pub method: &'a str,
    /// The parameters of the route, with their values as the path has them; `None` for the route `/`.
    pub params: Option<Vec<(String, String)>>,
}

impl HttpData<'_> {
    /// Serializes the request as a JSON object with exactly these fields.
    pub fn to_payload(&self) -> Payload {
        let lengths = self
            .headers
            .iter()
            .map(|(name, text)| name.len() + text.len() + 8);
        let mut json = Vec::with_capacity(self.body.json_len() + lengths.sum::<usize>() + 256);
        json.extend_from_slice(br#"{"headers":{"#);
        for (index, (name, text)) in self.headers.iter().enumerate() {
            if index > 0 {
                json.push(b',');
            }
            let start = json.len() + 1;
            write_text(name, &mut json);
            capitalize_header(&mut json[start..]);
            json.push(b':');
            write_text(text, &mut json);
        }
        json.push(b'}');
        json.extend_from_slice(br#","query":"#);
        write_object(&self.query, &mut json, |values, json| {
            json.push(b'[');
            for (index, value) in values.iter().enumerate() {
                if index > 0 {
                    json.push(b',');
                }
                write_text(value, json);
            }
            json.push(b']');
        });
        json.extend_from_slice(br#","body":"#);
        self.body.write_json(&mut json);
        for (name, text) in [
            (br#","host":"#.as_slice(), &self.host),
            (br#","path":"#, &self.path),
            (br#","method":"#, &self.method),
        ] {
            json.extend_from_slice(name);
            write_text(text, &mut json);
        }
        json.extend_from_slice(br#","params":"#);
        match &self.params {
            Some(params) => write_object(params, &mut json, |text, json| write_text(text, json)),
            None => json.extend_from_slice(b"null"),
        }
        json.push(b'}');
        Payload::Json(Bytes::from(json))
    }
}

/// Converts a header name to Go's canonical form, such as `X-Request-Id`.
pub fn capitalize_header(name: &mut [u8]) {
    for word in name.split_mut(|letter| *letter == b'-') {
        if let Some(first) = word.first_mut() {
            first.make_ascii_uppercase();
        }
    }
}

fn write_object<T>(
    members: &[(String, T)],
    json: &mut Vec<u8>,
    write_value: impl Fn(&T, &mut Vec<u8>),
) {
    json.push(b'{');
    for (index, (name, value)) in members.iter().enumerate() {
        if index > 0 {
            json.push(b',');
        }
        write_text(name, json);
        json.push(b':');
        write_value(value, json);
    }
    json.push(b'}');
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
        let pairs = pairs.iter();
        pairs
            .map(|(name, text)| ((*name).into(), (*text).into()))
            .collect()
    }

    /// The order of the fields matches Event Gateway's.
    #[test]
    fn data_of_http_events_has_exactly_seven_members() {
        let data = HttpData {
            headers: vec![("accept", "a, b".into()), ("x-\"Q\"", "é".into())],
            query: vec![("q".into(), vec!["1".into(), String::new()])],
            body: Payload::Json(Bytes::from_static(b"[1.0]")),
            host: "example.com:4000",
            path: "/a b",
            method: "POST",
            params: Some(pairs(&[("id", "a%2Fb"), ("b", "")])),
        };
        let expected = r#"{"headers":{"Accept":"a, b","X-\"Q\"":"é"},"query":{"q":["1",""]},"body":[1.0],"host":"example.com:4000","path":"/a b","method":"POST","params":{"id":"a%2Fb","b":""}}"#;
        assert_eq!(data.to_payload().bytes(), expected);
        let bare = HttpData {
            headers: Vec::new(),
            query: Vec::new(),
            body: Payload::Bytes(Bytes::new()),
            params: None,
            ..data
        };
        let expected = r#"{"headers":{},"query":{},"body":"","host":"example.com:4000","path":"/a b","method":"POST","params":null}"#;
        assert_eq!(bare.to_payload().bytes(), expected);
    }
}
