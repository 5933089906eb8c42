//! Pausing a function's background work. The state lives in the current record, survives updates, and is not copied to
//! versions.

use super::Function;

impl Function {
    /// Whether background work is paused.
    pub fn is_paused(&self) -> bool {
        self.paused_at_ms.is_some()
    }

    /// Pauses or resumes background work at the given time.
    pub fn set_paused(&mut self, is_paused: bool, now_ms: u64) {
        self.paused_at_ms = is_paused.then_some(now_ms);
        self.resumed_at_ms = (!is_paused).then_some(now_ms);
    }

    /// The earliest time from which the age of queued work is counted: now while paused, and otherwise the last resume.
    /// `None` if the function was never paused.
    pub fn age_start_ms(&self, now_ms: u64) -> Option<u64> {
        self.paused_at_ms.map(|_| now_ms).or(self.resumed_at_ms)
    }

    /// Copies the pause state from the previous record.
    pub fn inherit_pause(&mut self, previous: &Self) {
        self.paused_at_ms = previous.paused_at_ms;
        self.resumed_at_ms = previous.resumed_at_ms;
    }

    /// Removes the pause state, for storing the record in a version or release.
    #[must_use]
    pub fn without_pause(self) -> Self {
        Self {
            paused_at_ms: None,
            resumed_at_ms: None,
            ..self
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn function() -> Function {
        let body = br#"{"type":"process","provider":{"command":["a"]}}"#;
        Function::parse("default", Some("f"), body).unwrap()
    }

    #[test]
    fn age_starts_anew_when_a_pause_ends() {
        let mut function = function();
        assert_eq!(function.age_start_ms(9), None);
        function.set_paused(true, 5);
        assert_eq!(function.age_start_ms(9), Some(9));
        function.set_paused(false, 7);
        assert_eq!(function.age_start_ms(9), Some(7));
    }

    #[test]
    fn pause_in_a_sent_record_is_ignored() {
        for is_paused in [true, false] {
            let mut read = function();
            read.set_paused(is_paused, 5);
            let body = serde_json::to_vec(&read).unwrap();
            assert_eq!(Function::parse("default", None, &body), Ok(function()));
        }
    }
}
