//! `delivery.hopsMax`, which stops event loops.

use super::Function;

/// `delivery.hopsMax` of a function that is created through the Lambda API. AWS stops loops after about as many invocations.
pub const LAMBDA_HOPS_MAX: u32 = 16;

/// `delivery.hopsMax` of other functions.
const HOPS_MAX: u32 = 1_000;

impl Function {
    /// The maximum hops of a chain that reaches the function; `None` if loops are allowed.
    pub fn hops_max(&self) -> Option<u32> {
        self.hops_max_or_default(None).filter(|max| *max > 0)
    }

    /// Sets `delivery.hopsMax`; 0 allows loops.
    pub fn set_hops_max(&mut self, hops_max: u32) {
        self.delivery.get_or_insert_default().hops_max = Some(hops_max);
    }

    /// Fills in an absent `delivery.hopsMax` from the previous record or the default.
    pub(crate) fn fill_hops_max(&mut self, previous: Option<&Self>) {
        if let Some(hops_max) = self.hops_max_or_default(previous) {
            self.set_hops_max(hops_max);
        }
    }

    /// Remote types have no default, because they emit events as ordinary clients and so never continue a chain.
    fn hops_max_or_default(&self, previous: Option<&Self>) -> Option<u32> {
        let of = |function: &Self| function.delivery.as_ref()?.hops_max;
        of(self)
            .or_else(|| of(previous?))
            .or_else(|| self.contract().map(|_| HOPS_MAX))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::Invalid;
    use super::*;

    fn parse((type_name, hops_max): (&str, Option<u32>)) -> Result<Function, Invalid> {
        let provider = match type_name {
            "http" => json!({"url": "http://a.example/"}),
            _ => json!({"command": ["hello"]}),
        };
        let body =
            json!({"type": type_name, "provider": provider, "delivery": {"hopsMax": hops_max}});
        Function::parse("default", Some("f"), body.to_string().as_bytes())
    }

    #[test]
    fn loops_are_limited_by_default_and_updates_keep_the_stored_value() {
        for (stored, sent, expected) in [
            (None, ("process", None), Some(1_000)),
            (None, ("process", Some(0)), None),
            (None, ("http", None), None),
            (Some(("process", None)), ("process", None), Some(1_000)),
            (Some(("process", Some(0))), ("process", None), None),
            (Some(("process", Some(16))), ("process", None), Some(16)),
            (Some(("process", Some(16))), ("process", Some(5)), Some(5)),
            (Some(("http", None)), ("process", None), Some(1_000)),
        ] {
            let previous = stored.map(|stored| parse(stored).unwrap());
            let mut function = parse(sent).unwrap();
            function.fill_hops_max(previous.as_ref());
            assert_eq!(function.hops_max(), expected, "{stored:?} {sent:?}");
        }
        let Invalid(why) = parse(("process", Some(1_000_001))).unwrap_err();
        assert_eq!(why, "delivery.hopsMax is 1000001, expected 0 to 1000000");
    }
}
