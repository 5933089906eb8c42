//! `delivery.retryInWorkflows`, which applies `delivery.attempts` to calls from workflows.

use super::Function;

impl Function {
    /// The number of attempts when a workflow calls this function; `None` if failed calls are not retried. A durable
    /// function retries its own steps instead.
    pub fn call_attempts(&self) -> Option<u32> {
        let delivery = self.delivery.as_ref().filter(|_| !self.is_durable())?;
        delivery
            .attempts
            .filter(|_| delivery.retry_in_workflows == Some(true))
    }

    /// Whether `delivery.attempts` is set.
    pub fn has_attempts(&self) -> bool {
        self.delivery
            .as_ref()
            .is_some_and(|spec| spec.attempts.is_some())
    }

    /// Fills in `delivery.retryInWorkflows` if only `delivery.attempts` is set. The value is inherited from `previous`
    /// if that sets attempts too, and is true otherwise.
    pub fn fill_retry_in_workflows(&mut self, previous: Option<&Self>) {
        let Some(delivery) = self
            .delivery
            .as_mut()
            .filter(|spec| spec.attempts.is_some())
        else {
            return;
        };
        let before = previous.and_then(|previous| previous.delivery.as_ref());
        let before = before.filter(|spec| spec.attempts.is_some());
        let default = before.is_none_or(|spec| spec.retry_in_workflows == Some(true));
        delivery.retry_in_workflows.get_or_insert(default);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn parse(delivery: &Value) -> Function {
        let body = json!({"type": "process", "provider": {"command": ["a"]}, "delivery": delivery});
        Function::parse("default", Some("f"), body.to_string().as_bytes()).unwrap()
    }

    #[test]
    fn attempts_apply_to_calls_by_default_and_updates_keep_the_stored_value() {
        let five = || json!({"attempts": 5});
        let with = |is_on: bool| json!({"attempts": 5, "retryInWorkflows": is_on});
        for (stored, sent, expected) in [
            (None, five(), Some(5)),
            (None, json!({}), None),
            (None, with(false), None),
            (Some(json!({})), five(), Some(5)),
            (Some(with(false)), with(true), Some(5)),
            (Some(with(true)), json!({"attempts": 2}), Some(2)),
            (Some(with(false)), five(), None),
        ] {
            let mut function = parse(&sent);
            function.fill_retry_in_workflows(stored.as_ref().map(parse).as_ref());
            assert_eq!(function.call_attempts(), expected, "{stored:?} {sent}");
        }
    }
}
