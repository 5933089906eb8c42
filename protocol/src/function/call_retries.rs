//! `delivery.retryInWorkflows`, which applies `delivery.attempts` to the calls of workflows, and its value where a client sends none.
//!
//! The default is written into a record that begins to set attempts, so that an absent field means one attempt, as it did before.

use super::Function;

impl Function {
    /// How often a workflow's call of it is tried; `None` if a failed call is not repeated. A durable function repeats its own steps.
    pub fn call_attempts(&self) -> Option<u32> {
        let delivery = self.delivery.as_ref().filter(|_| !self.is_durable())?;
        delivery
            .attempts
            .filter(|_| delivery.retry_in_workflows == Some(true))
    }

    /// Whether it sets `delivery.attempts`.
    pub fn has_attempts(&self) -> bool {
        self.delivery
            .as_ref()
            .is_some_and(|it| it.attempts.is_some())
    }

    /// Sets an absent `delivery.retryInWorkflows` beside `delivery.attempts`: to that of the record that this one replaces if that
    /// has attempts too, else to true.
    pub fn fill_retry_in_workflows(&mut self, previous: Option<&Self>) {
        let Some(delivery) = self.delivery.as_mut().filter(|it| it.attempts.is_some()) else {
            return;
        };
        let before = previous.and_then(|it| it.delivery.as_ref());
        let before = before.filter(|it| it.attempts.is_some());
        let default = before.map_or(Some(true), |it| it.retry_in_workflows);
        delivery.retry_in_workflows = delivery.retry_in_workflows.or(default);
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
    fn new_attempts_apply_to_calls_and_stored_ones_do_not() {
        let five = || json!({"attempts": 5});
        let with = |is_on: bool| json!({"attempts": 5, "retryInWorkflows": is_on});
        for (stored, sent, expected) in [
            (None, five(), Some(5)),
            (None, json!({}), None),
            (None, with(false), None),
            (Some(json!({})), five(), Some(5)),
            (Some(five()), five(), None),
            (Some(five()), with(true), Some(5)),
            (Some(with(true)), json!({"attempts": 2}), Some(2)),
            (Some(with(false)), five(), None),
        ] {
            let mut function = parse(&sent);
            function.fill_retry_in_workflows(stored.as_ref().map(parse).as_ref());
            assert_eq!(function.call_attempts(), expected, "{stored:?} {sent}");
        }
    }
}
