//! The JSON that calls send: one order, or a list of several hundred.

use std::sync::LazyLock;

use bytes::Bytes;
use serde_json::{Value, json};

use super::random::Random;

const ORDER: &str = r#"{"orderId":"ord_104217","customer":"ada@example.com","items":[{"sku":"LAMP-7","qty":2}],"paid":true}"#;

const LARGE_LEN: usize = 100 * 1024;

static ORDERS: LazyLock<String> = LazyLock::new(|| {
    let mut random = Random::default();
    let mut list = format!(r#"{{"orders":[{}"#, order(&mut random));
    // No order is this long. The cursor fills the rest.
    while list.len() < LARGE_LEN - 1024 {
        list.push(',');
        list.push_str(&order(&mut random).to_string());
    }
    let padding = LARGE_LEN - list.len() - r#"],"cursor":""}"#.len();
    format!(r#"{list}],"cursor":"{}"}}"#, "0".repeat(padding))
});

/// The size of the payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Payload {
    /// 100 B.
    Small,
    /// 100 KiB.
    Large,
}

impl Payload {
    pub(super) fn text(self) -> &'static str {
        match self {
            Self::Small => ORDER,
            Self::Large => &ORDERS,
        }
    }

    pub(super) fn bytes(self) -> Bytes {
        Bytes::from_static(self.text().as_bytes())
    }

    /// The body of a `POST /invoke` with this payload.
    pub(super) fn invocation(self, function: &str) -> Bytes {
        let payload = self.text();
        format!(r#"{{"function_name":"{function}","payload":{payload}}}"#).into()
    }

    pub(super) fn value(self) -> Value {
        serde_json::from_str(self.text()).expect("both payloads are JSON")
    }
}

fn order(random: &mut Random) -> Value {
    let items: Vec<_> = (0..=random.below(3))
        .map(|_| {
            json!({
                "sku": format!("SKU-{}", random.below(100_000)),
                "name": random.words(3),
                "qty": 1 + random.below(5),
                "price": f64::from(random.below(30_000)) / 100.0,
            })
        })
        .collect();
    json!({
        "orderId": format!("ord_{:08x}", random.below(u32::MAX)),
        "createdAt": 1_790_000_000 + random.below(1_000_000),
        "customer": { "email": format!("{}@example.com", random.words(1)), "city": "Zürich" },
        "items": items,
        "paid": random.below(10) > 0,
        "coupon": null,
        "note": format!("{}\n{}", random.words(4), random.words(3)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payloads_are_json_of_their_stated_length() {
        assert_eq!(Payload::Small.bytes().len(), 100);
        assert_eq!(Payload::Small.value()["paid"], true);
        assert_eq!(Payload::Large.bytes().len(), 102_400);
        assert!(Payload::Large.value()["orders"].as_array().unwrap().len() > 200);
    }
}
