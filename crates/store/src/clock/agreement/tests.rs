use super::*;

const TRUE: i64 = 20_000 * DAY_US;
const HOUR: i64 = 3600 * SECOND_US;

/// One node, whose time since the boot advances by a second with each decision.
struct Node {
    agreement: Agreement,
    boot_us: i64,
}

impl Node {
    fn start(own: i64, saved: Option<SavedTime>) -> Self {
        let agreement = Agreement::new(Duration::from_secs(2), (own, 0), saved);
        Self {
            agreement,
            boot_us: 0,
        }
    }

    /// Creates a node that has already voted with these clocks.
    fn among(own: i64, others: &[i64]) -> Self {
        let mut node = Self::start(own, None);
        node.receive(others, true);
        node.decide(own);
        node
    }

    fn receive(&mut self, others: &[i64], is_new: bool) {
        for (number, &offset_us) in others.iter().enumerate() {
            let reading = Reading {
                offset_us,
                agreed_us: None,
                is_new,
            };
            self.agreement.record(&number.to_string(), reading);
        }
    }

    /// Returns the cluster time and the retention time, as offsets from the true time.
    fn decide(&mut self, own: i64) -> (i64, i64) {
        self.boot_us += SECOND_US;
        let offsets = self.agreement.update(own, self.boot_us);
        (offsets.time_us - TRUE, offsets.retention_us - TRUE)
    }
}

#[test]
fn one_wrong_clock_of_three_changes_nothing_on_any_node() {
    for wrong in [TRUE + HOUR, TRUE - HOUR, TRUE + 30 * DAY_US, 0] {
        for (own, others) in [(wrong, [TRUE, TRUE]), (TRUE, [wrong, TRUE])] {
            assert_eq!(Node::among(own, &others).decide(own), (0, 0));
            let mut running = Node::among(TRUE, &[TRUE, TRUE]);
            running.receive(&others, true);
            assert_eq!(running.decide(own), (0, 0));
        }
    }
}

#[test]
fn earlier_of_two_clocks_decides_unless_they_once_agreed() {
    assert_eq!(Node::among(TRUE, &[TRUE + HOUR]).decide(TRUE), (0, 0));
    let mut ahead = Node::among(TRUE + HOUR, &[TRUE]);
    assert_eq!(ahead.decide(TRUE + HOUR), (0, 0));
    for wrong in [TRUE + HOUR, TRUE - HOUR] {
        assert_eq!(Node::among(TRUE, &[TRUE]).decide(wrong), (0, 0));
        let mut restarted = Node::start(wrong, None);
        let reading = Reading {
            offset_us: TRUE,
            agreed_us: Some(TRUE),
            is_new: false,
        };
        restarted.agreement.record("other", reading);
        assert_eq!(restarted.decide(wrong), (0, 0));
    }
}

#[test]
fn silent_nodes_vote_until_this_one_has_published_for_long() {
    let mut node = Node::among(TRUE, &[TRUE, TRUE]);
    node.boot_us += DAY_US;
    for _ in 0..SILENT_PUBLICATIONS_MAX {
        node.agreement.count_publication();
    }
    assert_eq!(node.decide(TRUE + HOUR), (0, 0));
    node.agreement.count_publication();
    assert_eq!(node.decide(TRUE + HOUR), (HOUR, 0));
}

#[test]
fn late_readings_do_not_set_the_time_back() {
    let mut node = Node::among(TRUE, &[TRUE, TRUE]);
    for _ in 0..READINGS_KEPT {
        node.receive(&[TRUE - HOUR, TRUE - HOUR], false);
        assert_eq!(node.decide(TRUE), (0, 0));
    }
    assert_eq!(node.decide(TRUE), (-HOUR, -HOUR), "they stay earlier");
    node.receive(&[TRUE, TRUE], false);
    assert_eq!(node.decide(TRUE), (0, 0));
}

#[test]
fn first_node_follows_an_earlier_majority_at_once() {
    let mut ahead = Node::among(TRUE + HOUR, &[]);
    ahead.receive(&[TRUE, TRUE], true);
    assert_eq!(ahead.decide(TRUE + HOUR), (0, 0));
}

#[test]
fn new_and_restarted_nodes_get_an_answer() {
    let mut node = Node::start(TRUE, None);
    let answers = [false, false, true].map(|is_new| {
        let reading = Reading {
            offset_us: TRUE,
            agreed_us: None,
            is_new,
        };
        node.agreement.record("other", reading)
    });
    assert_eq!(answers, [true, false, true]);
}

#[test]
fn jump_of_a_single_clock_deletes_nothing_for_a_day_also_after_a_restart() {
    let jump = 3 * DAY_US;
    let mut node = Node::among(TRUE, &[]);
    assert_eq!(node.decide(TRUE + jump), (jump, 0));
    assert_eq!(node.decide(TRUE), (0, 0), "it was corrected");
    assert_eq!(node.decide(TRUE + jump), (jump, 0));
    // The machine reboots at the moment when the time was saved.
    let saved = node.agreement.saved(node.boot_us);
    let passed = node.boot_us;
    let own = TRUE + jump + passed;
    let mut node = Node::start(own, Some(saved));
    assert_eq!(node.decide(own), (jump + passed, passed));
    node.boot_us += JUMP_QUARANTINE_US;
    assert_eq!(node.decide(own), (jump + passed, jump + passed));
}

#[test]
fn start_long_after_the_last_run_is_suspect_unless_others_confirm_it() {
    let saved = Node::among(TRUE, &[]).agreement.saved(0);
    let weekend = 3 * DAY_US;
    let year = 365 * DAY_US;
    let mut node = Node::start(TRUE + weekend, Some(saved));
    assert_eq!(node.decide(TRUE + weekend), (weekend, weekend));
    let mut node = Node::start(TRUE + year, Some(saved));
    assert_eq!(node.decide(TRUE + year), (year, 0));
    node.receive(&[TRUE + year; 2], true);
    assert_eq!(node.decide(TRUE + year), (year, year));
}
