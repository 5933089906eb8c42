//! Lets a reader of logs reconnect without seeing a line twice.

/// Recognizes the lines that a node sends again, because each connection begins with the lines in its memory.
///
/// Lines have no ID, so the filter remembers the time of the last line, and how many lines had that time.
#[derive(Debug, Default)]
pub struct ReplayFilter {
    last_ms: u64,
    count: usize,
    /// How many of the `count` lines the current connection has not repeated yet.
    to_skip: usize,
}

impl ReplayFilter {
    /// Records that a new connection begins.
    pub fn restart(&mut self) {
        self.to_skip = self.count;
    }

    /// Takes the time of the node's next line, and returns whether the reader sees that line for the first time.
    pub fn is_new(&mut self, at_ms: u64) -> bool {
        if self.to_skip > 0 && at_ms <= self.last_ms {
            self.to_skip -= usize::from(at_ms == self.last_ms);
            return false;
        }
        if at_ms != self.last_ms {
            self.last_ms = at_ms;
            self.count = 0;
        }
        self.count += 1;
        self.to_skip = 0;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_passes_once() {
        type Times = &'static [u64];
        let cases: [(&str, &[Times], Times); 5] = [
            ("whole replay", &[&[1, 2], &[1, 2, 3]], &[1, 2, 3]),
            ("one millisecond", &[&[2, 2], &[2, 2, 2]], &[2, 2, 2]),
            ("last line lost", &[&[1, 2], &[1, 5]], &[1, 2, 5]),
            ("broken replay", &[&[1, 2], &[1], &[1, 2, 3]], &[1, 2, 3]),
            ("clock set back", &[&[9, 3], &[3, 1]], &[9, 3, 1]),
        ];
        for (name, connections, expected) in cases {
            let mut filter = ReplayFilter::default();
            let mut passed = Vec::new();
            for times in connections {
                filter.restart();
                passed.extend(times.iter().copied().filter(|at_ms| filter.is_new(*at_ms)));
            }
            assert_eq!(passed, expected, "{name}");
        }
    }
}
