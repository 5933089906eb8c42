//! The validation of large JSON bodies: it accepts exactly what `serde_json` accepts, and finds the same payload.

use protocol::api::InvokeBody;
use protocol::json::{split_member, validate};
use serde_json::value::RawValue;

use crate::target::{Target, expand, text_seeds};

/// Makes every input large enough for the SIMD scan.
const PADDING: [u8; 4096] = [b' '; 4096];

#[rustfmt::skip]
pub const TARGET: Target = Target {
    check,
    seeds: || text_seeds(SEEDS, "\n"),
    words: &["\"payload\":", "\"function_name\":\"f\"", "\\u00e9", "\\ud800", "true", "null", "-0.1e+9", "é"],
};

#[rustfmt::skip]
const SEEDS: &[(bool, &str)] = &[
    (true, r#"{"function_name":"f","payload":{"a":[1.5e3,"\u00e9\n",null]}}"#),
    (true, r#"{"p\u0061yload":"{70*a}",|"function_name":"f"}"#),
    (true, r#"{"function_name":"f","payload":{50000*[}{50000*]}}"#),
    (true, "-1{40*0}.{40*1}E-7"),
    (false, r#"{"function_name":"f","payload":"\u00zz"}"#),
    (false, r#"{"function_name":"f","payload":[1,]}"#),
    (false, "{40*1}.e5"),
    (false, "\"{40*a}|\""),
];

fn check(input: &[u8]) -> bool {
    // The padding comes first, so that the text ends where the buffer does.
    let text = [&PADDING[..], &expand(input)].concat();
    let expected = serde_json::from_slice::<&RawValue>(&text).ok();
    let expected = expected.map(|json| json.get().as_bytes());
    assert_eq!(validate(&text).ok(), expected);
    if let Some((rest, value)) = split_member(&text, "payload") {
        assert_eq!(payload_of(&rest).map(|_| value), payload_of(&text));
    }
    expected.is_some()
}

/// The payload of a valid body of `POST /invoke`.
fn payload_of(body: &[u8]) -> Option<&[u8]> {
    let parsed: InvokeBody<'_> = serde_json::from_str(str::from_utf8(body).ok()?).ok()?;
    let payload = parsed.request.payload.map_or("null", RawValue::get);
    Some(payload.as_bytes())
}
