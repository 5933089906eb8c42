//! Checks the observations of killed and restarted processes against the queue's guarantees.

use std::collections::BTreeMap;

/// What the history says of one delivery.
#[derive(Debug, Default)]
struct DeliveryHistory {
    is_offered: bool,
    is_taken: bool,
    is_late: bool,
    calls: usize,
    done: usize,
    cancels: usize,
    is_cancelled: bool,
    purges: usize,
    is_purged: bool,
    /// How often the delivery appears in the last listing of dead letters.
    dead: usize,
}

/// The guarantees that were violated. `kills` is the number of killed processes.
pub(super) fn violated_guarantees(history: &str, kills: usize) -> Vec<String> {
    let mut fates = BTreeMap::<&str, DeliveryHistory>::new();
    let mut broken = Vec::new();
    let mut is_listed = false;
    for (event, subject) in history.lines().filter_map(|line| line.split_once(' ')) {
        match event {
            "lists" => {
                is_listed = true;
                fates.values_mut().for_each(|fate| fate.dead = 0);
            }
            "drift" if subject != "0" => broken.push(format!("the books are wrong by {subject}")),
            "drift" => {}
            _ => fates.entry(subject).or_default().add(event),
        }
    }
    if !is_listed {
        broken.push("no process finished".to_owned());
    }
    for (id, fate) in &fates {
        let rules = fate.broken(kills).into_iter();
        broken.extend(rules.map(|rule| format!("{id} {rule}: {fate:?}")));
    }
    broken
}

impl DeliveryHistory {
    fn add(&mut self, event: &str) {
        match event {
            "offer" => self.is_offered = true,
            "took" => self.is_taken = true,
            "late" => self.is_late = true,
            "call" => self.calls += 1,
            "done" => self.done += 1,
            "cancels" => self.cancels += 1,
            "cancelled" => self.is_cancelled = true,
            "purges" => self.purges += 1,
            "purged" => self.is_purged = true,
            "dead" => self.dead += 1,
            _ => {}
        }
    }

    fn broken(&self, kills: usize) -> Vec<&'static str> {
        let ends = self.done + self.dead + self.cancels + self.purges;
        // No other process could have cancelled it.
        let is_missed = self.cancels == 1 && !self.is_cancelled;
        let rules = [
            (self.is_taken && ends == 0, "was lost"),
            (
                self.is_taken && is_missed,
                "was lost before it was cancelled",
            ),
            (
                self.calls + self.dead > 0 && !self.is_offered,
                "was never offered",
            ),
            (self.done > 0 && self.dead > 0, "was delivered and is dead"),
            (self.dead > 1, "is dead twice"),
            (self.is_purged && self.dead > 0, "was purged and is dead"),
            (self.done > 1 + kills, "was repeated for no reason"),
            (self.is_late && self.calls > 0, "was called before its time"),
        ];
        let broken = rules.into_iter().filter(|(is_broken, _)| *is_broken);
        broken.map(|(_, rule)| rule).collect()
    }
}

#[test]
fn each_rule_is_checked() {
    let check = |history: &str, kills, expected: &[&str]| {
        let broken = violated_guarantees(&format!("{history}\nlists x"), kills);
        let broken = broken.iter().map(|line| line.split(": ").next().unwrap());
        assert_eq!(broken.collect::<Vec<_>>(), expected, "{history}");
    };
    check("offer 1\ntook 1\ncall 1\ndone 1\ndrift 0", 0, &[]);
    check("offer 1", 1, &[]);
    check("offer 1\ntook 1\ncall 1", 1, &["1 was lost"]);
    check("call 1", 0, &["1 was never offered"]);
    let twice = "offer 1\ndone 1\ndone 1";
    check(twice, 1, &[]);
    check(twice, 0, &["1 was repeated for no reason"]);
    check(
        "offer 1\nlate 1\ncancels 1\ncall 1",
        1,
        &["1 was called before its time"],
    );
    let missed = ["1 was lost before it was cancelled"];
    check("offer 1\ntook 1\ncancels 1\nnone 1", 1, &missed);
    check("offer 1\ntook 1\ncancels 1\ncancels 1\nnone 1", 1, &[]);
    check("drift 1", 0, &["the books are wrong by 1"]);
    let dead =
        |more: &str| violated_guarantees(&format!("offer 1\n{more}lists x\ndead 1"), 0).len();
    assert_eq!((dead(""), dead("done 1\n"), dead("purged 1\n")), (0, 1, 1));
    assert_eq!(
        violated_guarantees("offer 1\nlists x\ndead 1\ndead 1", 0).len(),
        1
    );
    assert_eq!(violated_guarantees("offer 1", 0), ["no process finished"]);
}
