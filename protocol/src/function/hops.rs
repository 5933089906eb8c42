//! `delivery.hopsMax`, which stops event loops.
//!
//! The default is written into new records, so that older records without the field still allow loops.

use super::Function;

/// `delivery.hopsMax` of a function that is created through the Lambda API. AWS stops loops after about as many invocations.
pub const LAMBDA_HOPS_MAX: u32 = 16;

/// `delivery.hopsMax` of other new functions.
const HOPS_MAX: u32 = 1_000;

impl Function {
    /// The maximum hops of a chain that reaches the function; `None` if loops are allowed.
    pub fn hops_max(&self) -> Option<u32> {
        self.delivery.as_ref()?.hops_max.filter(|max| *max > 0)
    }

    /// Sets `delivery.hopsMax`; 0 allows loops.
    pub fn set_hops_max(&mut self, hops_max: u32) {
        self.delivery.get_or_insert_default().hops_max = Some(hops_max);
    }

    /// Fills in an absent `delivery.hopsMax` from the previous record or the default. Remote types have no default,
    /// because they emit events as ordinary clients and so never continue a chain.
    pub fn fill_hops_max(&mut self, previous: Option<&Self>) {
        let of = |function: &Self| function.delivery.as_ref()?.hops_max;
        let has_instances = |function: &Self| function.contract().is_some();
        let is_new = has_instances(self) && !previous.is_some_and(has_instances);
        let kept = of(self).or_else(|| of(previous?));
        if let Some(hops_max) = kept.or_else(|| is_new.then_some(HOPS_MAX)) {
            self.set_hops_max(hops_max);
        }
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
    fn new_functions_end_loops_and_stored_ones_keep_their_value() {
        for (stored, sent, expected) in [
            (None, ("process", None), Some(1_000)),
            (None, ("process", Some(0)), None),
            (None, ("http", None), None),
            (Some(("process", None)), ("process", None), None),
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
