use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;

const MIB: usize = 1024 * 1024;

/// A queue of letters: lower case for calls, and upper case for jobs.
struct Script {
    queue: WaitQueue<char>,
    now: Instant,
    tickets: BTreeMap<char, Ticket>,
    running: BTreeMap<char, SlotUse>,
    log: String,
}

impl Script {
    /// Runs the steps, and returns the letters in the order in which they got a slot. `!a` means that `a` was rejected,
    /// and `_` that a slot stayed free.
    ///
    /// `+a` arrives, `-a` leaves, `.a` finishes, `>` frees a slot, and a number is a pause in seconds.
    fn run(limit: WaitLimit, steps: &str) -> String {
        let mut script = Self {
            queue: WaitQueue::new(limit),
            now: Instant::now(),
            tickets: BTreeMap::new(),
            running: BTreeMap::new(),
            log: String::new(),
        };
        for step in steps.split(' ') {
            let mut letters = step.chars();
            match letters.next().unwrap() {
                '+' => letters.for_each(|letter| script.arrive(letter)),
                '-' => letters.for_each(|letter| script.end(letter, true)),
                '.' => letters.for_each(|letter| script.end(letter, false)),
                '>' => step.chars().for_each(|_| script.grant()),
                _ => script.now += Duration::from_secs(step.parse().unwrap()),
            }
        }
        script.log
    }

    fn arrive(&mut self, letter: char) {
        let waiter = Waiter {
            is_job: letter.is_uppercase(),
            ..Waiter::local_call(self.now)
        };
        let reject = |rejected: char| self.log.extend(['!', rejected]);
        let ticket = self.queue.push(waiter, letter, self.now, reject);
        self.tickets.insert(letter, ticket);
    }

    fn end(&mut self, letter: char, has_caller_left: bool) {
        match self.running.remove(&letter) {
            Some(slot_use) => self.queue.finish(slot_use, has_caller_left, 1, self.now),
            None => self.queue.abandon(self.tickets[&letter], self.now),
        }
    }

    fn grant(&mut self) {
        if !self.queue.wants_slot(self.now) {
            self.log.push('_');
            return;
        }
        let (letter, slot_use) = self.queue.pop(self.now).unwrap();
        self.running.insert(letter, slot_use);
        self.log.push(letter);
    }
}

#[track_caller]
fn check(steps: &str, expected: &str) {
    assert_eq!(Script::run(WaitLimit::Calls(100), steps), expected);
}

#[test]
fn calls_are_served_in_order_while_none_is_lost() {
    check("+abc >>>", "abc");
    check("+abc 29 >>>", "abc");
    // A job that gives up is not lost.
    check("+Aab 3 -A >>", "ab");
}

#[test]
fn newest_call_goes_first_after_a_loss() {
    check("+abcd 3 -a >>>", "dcb");
    check("+abc 3 -a > +d >>", "cdb");
    // The client leaves while its call runs.
    check("+abcd 2 > 1 -a >>>", "adcb");
}

#[test]
fn order_returns_when_the_overload_is_over() {
    // The queue empties.
    check("+ab 3 -a > +cd >>", "bcd");
    // No further call is lost for twice the wait of the lost one.
    check("+abcde 3 -a 5 > 1 >>>", "ebcd");
    // A call is lost, but the queue is short compared with the calls that passed it.
    check("+abc 3 -a +defghijklm >>>>>>>>> -b >>", "mlkjihgfecd");
}

#[test]
fn slots_are_kept_for_newer_calls_after_three_began_too_late() {
    check("+abcd 2 >>> 1 -abc +e >> 5 >", "abce_d");
    // The newer calls are served in order once the overload is over.
    check("+abcd 2 >>> 1 -abc 4 +ef >>>", "abcef_");
    // Jobs keep their share, but get no more.
    check("+abcd 2 >>> 1 -abc +A > 2 >", "abc_A");
    // Two losses are not enough, and a client that stays outweighs three.
    check("+abcd 2 >>> 1 -ab >", "abcd");
    check("+abcde 2 >>>> 1 -abc .d >", "abcde");
}

#[test]
fn callers_go_before_jobs() {
    check("+ABab >>>>", "abAB");
    // No second job passes the callers.
    check("+ABab 2 >>>>", "AabB");
    // After a job of 1 s, the callers get 9 s.
    check("+ABabc 2 > 1 .A > 8 > 1 >>", "AabBc");
    // After a long job, they get five minutes.
    check("+ABabc 2 > 3600 .A > 299 > 1 >>", "AabBc");
}

#[test]
fn full_queue_rejects_the_call_that_would_be_served_last() {
    let run = |steps| Script::run(WaitLimit::Calls(2), steps);
    assert_eq!(run("+abc >>"), "!cab");
    assert_eq!(run("+ab 3 -a +cd >>"), "!bdc");
    // Jobs take no place from calls.
    assert_eq!(run("+ABCab >>>>"), "!CabAB");
}

#[test]
fn memory_bounds_the_waiting_calls_unless_their_number_is_set() {
    let admitted = |settings: &Settings, payload_bytes: usize| {
        let now = Instant::now();
        let mut queue = WaitQueue::new(WaitLimit::of(settings));
        let waiter = Waiter {
            payload_bytes,
            ..Waiter::local_call(now)
        };
        for _ in 0..4_000 {
            queue.push(waiter, (), now, |()| {});
        }
        queue.len()
    };
    let mut settings = Settings::default();
    assert_eq!(admitted(&settings, 0), 2_621);
    assert_eq!(admitted(&settings, 6 * MIB), 41);
    assert_eq!(admitted(&settings, 300 * MIB), 1);
    settings.limits.bodies_max = settings.limits.body_max;
    assert_eq!(admitted(&settings, 0), 327);
    settings.executor.waiters_max = Some(3_000);
    assert_eq!(admitted(&settings, 6 * MIB), 3_000);
}

#[test]
fn call_from_another_node_keeps_its_place() {
    let begun = Instant::now();
    let now = begun + Duration::from_secs(5);
    let mut queue = WaitQueue::new(WaitLimit::Calls(2));
    for (name, since) in [("new", now), ("moved", begun)] {
        queue.push(Waiter::local_call(since), name, now, |_| {});
    }
    assert_eq!(queue.waited_since(), Some(now));
    assert_eq!(queue.pop(now).unwrap().0, "moved");
}

#[test]
fn arrival_time_shows_the_rate_of_calls_that_passed_the_oldest() {
    let mut now = Instant::now();
    let mut queue = WaitQueue::new(WaitLimit::Calls(100));
    queue.push(Waiter::local_call(now), (), now, |()| {});
    for _ in 0..9 {
        now += Duration::from_secs(1);
        let ticket = queue.push(Waiter::local_call(now), (), now, |()| {});
        queue.abandon(ticket, now);
    }
    now += Duration::from_secs(1);
    assert_eq!(queue.arrival_time(now).as_secs_f64().round(), 1.0);
}

#[derive(Debug, Clone)]
enum Op {
    Push {
        is_job: bool,
        may_move: bool,
        kib: usize,
    },
    Pop,
    Abandon(prop::sample::Index),
    Finish(bool),
    Move(usize),
    Pause(u64),
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        6 => (any::<bool>(), any::<bool>(), 0..1200usize).prop_map(|(is_job, may_move, kib)| Op::Push { is_job, may_move, kib }),
        3 => Just(Op::Pop),
        2 => any::<prop::sample::Index>().prop_map(Op::Abandon),
        2 => any::<bool>().prop_map(Op::Finish),
        1 => (0..4usize).prop_map(Op::Move),
        3 => (0..3_000u64).prop_map(Op::Pause),
    ]
}

proptest! {
    #[test]
    fn each_invocation_leaves_once_and_jobs_keep_their_order(ops in prop::collection::vec(op(), 1..120)) {
        let limit = WaitLimit::Bytes(3 * MIB);
        let mut now = Instant::now();
        let mut queue = WaitQueue::<usize>::new(limit);
        let mut all = Vec::<(Waiter, Ticket)>::new();
        let mut waiting = BTreeSet::new();
        let mut running = Vec::new();
        let mut last_job = None;
        for op in ops {
            let mut removed = Vec::new();
            match op {
                Op::Push { is_job, may_move, kib } => {
                    let waiter = Waiter { since: now, payload_bytes: kib * 1024, is_job, may_move };
                    waiting.insert(all.len());
                    let ticket = queue.push(waiter, all.len(), now, |id| removed.push(id));
                    all.push((waiter, ticket));
                }
                Op::Pop => {
                    let next = queue.pop(now);
                    prop_assert_eq!(next.is_none(), waiting.is_empty());
                    if let Some((id, slot_use)) = next {
                        if all[id].0.is_job {
                            prop_assert!(last_job.replace(id) < Some(id), "a job passed another");
                        }
                        running.push(slot_use);
                        removed.push(id);
                    }
                }
                Op::Abandon(index) if !all.is_empty() => {
                    let id = index.index(all.len());
                    queue.abandon(all[id].1, now);
                    waiting.remove(&id);
                }
                Op::Abandon(_) => {}
                Op::Finish(has_caller_left) => {
                    if let Some(slot_use) = running.pop() {
                        queue.finish(slot_use, has_caller_left, 4, now);
                    }
                }
                Op::Move(count) => {
                    let movable = waiting.iter().filter(|id| all[**id].0.may_move).count();
                    removed = queue.take_movable(count, now);
                    prop_assert_eq!(removed.len(), count.min(movable));
                    prop_assert!(removed.iter().all(|id| all[*id].0.may_move));
                }
                Op::Pause(millis) => now += Duration::from_millis(millis),
            }
            for id in removed {
                prop_assert!(waiting.remove(&id), "it left the queue twice");
            }
            prop_assert_eq!(queue.len(), waiting.len());
            for lane in [&queue.calls, &queue.jobs] {
                prop_assert!(limit.allows(lane.entries.len(), lane.bytes));
                prop_assert_eq!(lane.bytes, lane.entries.values().map(|entry| entry.bytes).sum::<usize>());
            }
        }
        prop_assert_eq!(BTreeSet::from_iter(queue.take_all()), waiting);
    }
}
