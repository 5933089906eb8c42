use catalog::progress::FiredSlot;
use cluster::membership::scripted::{member, members};
use serde_json::{Value, json};

use super::*;

const SECOND: u64 = 1000;
/// A time on a whole second, so that it is a slot of `every: 1s`.
const T: u64 = 1_700_000_000 * SECOND;

fn node_id(name: &str) -> NodeId {
    name.parse().unwrap()
}

fn registered(id: &str, more: &Value, revision: u64) -> Arc<RegisteredSchedule> {
    let mut record = json!({"scheduleId": id, "every": "1s", "eventType": "tick"});
    for (name, value) in more.as_object().unwrap() {
        record[name] = value.clone();
    }
    let schedule = ScheduleRecord::parse("default", None, record.to_string().as_bytes()).unwrap();
    Arc::new(RegisteredSchedule {
        plan: schedule.plan().unwrap(),
        schedule: Arc::new(schedule),
        revision: Revision(revision),
    })
}

fn registry(schedules: &[&Arc<RegisteredSchedule>]) -> Registry {
    let mut registry = Registry {
        is_loaded: true,
        ..Registry::default()
    };
    for registered in schedules {
        registry.insert::<ScheduleRecord>(Arc::clone(registered));
    }
    registry
}

fn known(until_ms: u64, revision: u64) -> VersionedProgress {
    VersionedProgress {
        progress: Progress {
            until_ms,
            claim: None,
            fired: None,
        },
        stored: Bytes::new(),
        revision: Revision(revision),
    }
}

fn claimed(slot_ms: u64, node: &str, generation: u64, revision: u64) -> VersionedProgress {
    let mut known = known(slot_ms, revision);
    known.progress.claim = Some(SlotClaim {
        node: node_id(node),
        generation: Generation(generation),
        at_ms: slot_ms,
    });
    known
}

/// A single node with one schedule, whose progress is at `T`.
struct Alone {
    state: State,
    key: Key,
    begun: Instant,
}

impl Alone {
    fn new(more: &Value) -> Self {
        let settings = SchedulesSettings::default();
        let mut state = State::new(settings, node_id("n1"), Generation(5));
        state.on_registry(&registry(&[&registered("a", more, 1)]), T);
        let key: Key = "default/a".into();
        state.on_progress(&key, Some(known(T, 2)), T);
        let begun = Instant::now();
        Self { state, key, begun }
    }

    fn instant(&self, now_ms: u64) -> Instant {
        self.begun + Duration::from_millis(now_ms - T)
    }

    /// The attempts that are due at a time.
    fn takes(&mut self, now_ms: u64) -> Vec<AttemptKind> {
        let attempts = self.state.take(10, self.instant(now_ms), now_ms);
        attempts.into_iter().map(|attempt| attempt.what).collect()
    }

    fn ends(&mut self, ended: AttemptResult, now_ms: u64) {
        let now = self.instant(now_ms);
        self.state.on_ended(&self.key.clone(), ended, now, now_ms);
    }

    /// How long it sleeps, in milliseconds after `now_ms`.
    fn sleeps(&self, now_ms: u64) -> Option<u64> {
        let now = self.instant(now_ms);
        let wake = self.state.wake(now, now_ms)?;
        Some(duration_ms(wake.saturating_duration_since(now)))
    }
}

fn fire(slot_ms: u64) -> Vec<AttemptKind> {
    vec![AttemptKind::Fire { slot_ms }]
}

#[test]
fn slots_fire_when_due_and_one_at_a_time() {
    let mut alone = Alone::new(&json!({}));
    assert_eq!(alone.sleeps(T + 100), Some(900));
    assert_eq!(alone.takes(T + 999), []);
    assert_eq!(alone.takes(T + 1001), fire(T + SECOND));
    assert_eq!(alone.takes(T + 2500), [], "the first one has not ended");
    assert_eq!(alone.sleeps(T + 2500), None);
    alone.ends(AttemptResult::Stored(known(T + SECOND, 4)), T + 2500);
    assert_eq!(
        alone.takes(T + 2500),
        fire(T + 2 * SECOND),
        "late, but within the limit"
    );
    alone.ends(AttemptResult::Stored(known(T + 2 * SECOND, 6)), T + 2600);
    assert_eq!(alone.sleeps(T + 2600), Some(400));
}

#[test]
fn missed_slots_are_skipped_or_fired_once() {
    let late = T + 60 * SECOND + 300;
    let mut skips = Alone::new(&json!({"missed": "skip"}));
    assert_eq!(skips.takes(late), []);
    assert_eq!(skips.sleeps(late), Some(700));
    assert_eq!(skips.takes(late + 700), fire(T + 61 * SECOND));

    let mut once = Alone::new(&json!({"missed": "once"}));
    assert_eq!(once.takes(late), fire(T + 60 * SECOND), "the last of them");
    once.ends(AttemptResult::Stored(known(T + 60 * SECOND, 4)), late + 10);
    assert_eq!(once.takes(late + 10), []);
    assert_eq!(once.takes(late + 700), fire(T + 61 * SECOND));

    let mut in_time = Alone::new(&json!({"missed": "skip"}));
    let late = T + 11 * SECOND;
    assert_eq!(
        in_time.takes(late),
        fire(T + SECOND),
        "10 s late, schedules.late_max"
    );
}

#[test]
fn new_schedule_starts_when_node_learns_of_it() {
    let mut alone = Alone::new(&json!({}));
    alone
        .state
        .on_progress(&alone.key.clone(), None, T + 5 * SECOND);
    assert_eq!(
        alone.takes(T + 6 * SECOND),
        [AttemptKind::Begin(T + 5 * SECOND)]
    );
    alone.ends(AttemptResult::Lost, T + 6 * SECOND);
    assert_eq!(
        alone.takes(T + 6 * SECOND + 100),
        [],
        "another node was first, and the watch has not reported it"
    );
    let progress = Some(known(T + 5 * SECOND, 9));
    alone
        .state
        .on_progress(&alone.key.clone(), progress, T + 6 * SECOND + 150);
    assert_eq!(alone.takes(T + 6 * SECOND + 260), fire(T + 6 * SECOND));
}

/// Attempts that start together share syncs of the store; one that starts alone costs a sync of its own.
#[test]
fn new_schedules_begin_together_once_a_second() {
    let mut state = State::new(SchedulesSettings::default(), node_id("n1"), Generation(1));
    let mut registry = registry(&[]);
    let now = Instant::now();
    let daily = json!({"every": "1day"});
    let mut rounds = Vec::new();
    for passed_ms in 0..4 * SECOND {
        let now_ms = T + passed_ms;
        if passed_ms < 3 * SECOND && passed_ms.is_multiple_of(10) {
            registry.insert::<ScheduleRecord>(registered(&format!("s{now_ms}"), &daily, 1));
            state.on_registry(&registry, now_ms);
        }
        let attempts = state.take(usize::MAX, now, now_ms);
        if !attempts.is_empty() {
            rounds.push((passed_ms, attempts.len()));
        }
        for attempt in attempts {
            let AttemptKind::Begin(until_ms) = attempt.what else {
                panic!("{attempt:?}");
            };
            assert_eq!(&*attempt.key, format!("default/s{until_ms}"));
            let stored = AttemptResult::Stored(known(until_ms, 2));
            state.on_ended(&attempt.key, stored, now, now_ms);
        }
    }
    assert_eq!(rounds, [(250, 26), (1250, 100), (2250, 100), (3250, 74)]);
}

#[test]
fn new_schedule_that_is_due_soon_begins_at_once() {
    let mut alone = Alone::new(&json!({"every": "10s"}));
    alone.state.on_progress(&alone.key.clone(), None, T + 300);
    assert_eq!(alone.takes(T + 300), [AttemptKind::Begin(T + 300)]);
}

#[test]
fn change_of_one_schedule_visits_no_other() {
    let all: Vec<_> = (0..100)
        .map(|number| registered(&format!("s{number}"), &json!({}), 1))
        .collect();
    let mut registry = registry(&all.iter().collect::<Vec<_>>());
    let mut state = State::new(SchedulesSettings::default(), node_id("n1"), Generation(1));
    state.on_registry(&registry, T);
    registry.insert::<ScheduleRecord>(registered("s7", &json!({"every": "2s"}), 2));
    state.on_registry(&registry, T + 5);
    let visited = state.entries.iter().filter(|(_, entry)| entry.noted_ms > T);
    let visited: Vec<&str> = visited.map(|(key, _)| &**key).collect();
    assert_eq!((visited, state.due.len()), (vec!["default/s7"], 100));
}

#[test]
fn disabled_or_deleted_schedule_does_not_fire() {
    for off in [
        registry(&[]),
        registry(&[&registered("a", &json!({"enabled": false}), 3)]),
    ] {
        let mut alone = Alone::new(&json!({}));
        alone.state.on_registry(&off, T + 10);
        assert!(alone.state.entries.is_empty());
        assert_eq!(alone.takes(T + 5 * SECOND), []);
        assert_eq!(alone.sleeps(T + 5 * SECOND), None);
    }
}

#[test]
fn claim_of_dead_node_is_taken_over() {
    let alive = |generation| {
        let mut other = member("n2", &[]);
        other.generation = Generation(generation);
        other
    };
    let dead = || {
        let mut dead = alive(7);
        dead.is_alive = false;
        dead
    };
    let takeover = T + SECOND + 10 * SECOND;
    // The claim on the slot at T + 1 s, the members, and the time of the takeover.
    for (claim, known_members, from) in [
        (("n2", 7), vec![alive(7)], takeover),
        (("n2", 7), vec![], takeover),
        // Not at once: a node that is only paused would fire the slot as well.
        (("n2", 7), vec![dead()], T + 7 * SECOND),
        (("n2", 7), vec![alive(8)], T + SECOND),
        (("n1", 5), vec![], T + SECOND),
        (("n1", 4), vec![], T + SECOND),
    ] {
        let mut alone = Alone::new(&json!({}));
        let (node, generation) = claim;
        let progress = Some(claimed(T + SECOND, node, generation, 3));
        alone.state.on_members(&members(known_members.clone()), T);
        alone
            .state
            .on_progress(&alone.key.clone(), progress, T + SECOND);
        // By the rendezvous hash this node may have rank 1, and try half a second later.
        let rank = alone
            .state
            .entries
            .values()
            .map(|entry| alone.state.rank_of(entry))
            .sum::<u64>();
        let from = from + rank * 500;
        if from > T + SECOND {
            assert_eq!(alone.takes(from - 1), [], "{claim:?} {known_members:?}");
        }
        assert_eq!(
            alone.takes(from),
            fire(T + SECOND),
            "{claim:?} {known_members:?}"
        );
    }
}

/// Each node tries half a second after the one before it, and every node is the first for some schedule.
#[test]
fn nodes_try_unclaimed_slots_in_rank_order() {
    let names = ["n1", "n2", "n3"];
    let mut firsts = BTreeSet::new();
    for schedule in 0..20 {
        let id = format!("s{schedule}");
        let mut delays = Vec::new();
        for name in names {
            let mut state = State::new(SchedulesSettings::default(), node_id(name), Generation(1));
            let others = names.iter().filter(|other| **other != name);
            state.on_members(&members(others.map(|other| member(other, &[]))), T);
            state.on_registry(&registry(&[&registered(&id, &json!({}), 1)]), T);
            state.on_progress(&format!("default/{id}").into(), Some(known(T, 2)), T);
            let now = Instant::now();
            let delay = duration_ms(state.wake(now, T).unwrap() - now) - SECOND;
            if delay == 0 {
                firsts.insert(name);
            }
            delays.push(delay);
        }
        delays.sort_unstable();
        assert_eq!(delays, [0, 500, 1000]);
    }
    assert_eq!(firsts.len(), 3);
}

#[test]
fn store_outage_is_probed_by_one_schedule_with_backoff() {
    let mut alone = Alone::new(&json!({}));
    let more: Vec<_> = (0..5)
        .map(|n| registered(&format!("s{n}"), &json!({}), 1))
        .collect();
    alone
        .state
        .on_registry(&registry(&more.iter().collect::<Vec<_>>()), T);
    for n in 0..5 {
        alone
            .state
            .on_progress(&format!("default/s{n}").into(), Some(known(T, 2)), T);
    }
    let mut now_ms = T + SECOND;
    let first = alone.state.take(10, alone.instant(now_ms), now_ms);
    assert_eq!(first.len(), 5);
    for attempt in first {
        alone.state.on_ended(
            &attempt.key,
            AttemptResult::StoreUnavailable,
            alone.instant(now_ms),
            now_ms,
        );
    }
    for _ in 0..3 {
        let pause = alone.sleeps(now_ms).unwrap();
        assert!((250..=2000).contains(&pause), "{pause}");
        // `sleeps` rounds down.
        now_ms += pause + 1;
        let one = alone.state.take(10, alone.instant(now_ms), now_ms);
        assert_eq!(one.len(), 1);
        assert_eq!(alone.takes(now_ms), [], "its attempt has not ended");
        alone.state.on_ended(
            &one[0].key,
            AttemptResult::StoreUnavailable,
            alone.instant(now_ms),
            now_ms,
        );
    }
    now_ms += 2000;
    let one = alone.state.take(10, alone.instant(now_ms), now_ms);
    alone.state.on_ended(
        &one[0].key,
        AttemptResult::Stored(known(T + SECOND, 9)),
        alone.instant(now_ms),
        now_ms,
    );
    assert_eq!(alone.takes(now_ms).len(), 5);
}

#[test]
fn queued_slot_is_only_recorded_after_store_outage() {
    let mut alone = Alone::new(&json!({}));
    assert_eq!(alone.takes(T + SECOND), fire(T + SECOND));
    let slot_ms = T + SECOND;
    let known = claimed(slot_ms, "n1", 5, 3);
    alone.ends(AttemptResult::Queued { known, slot_ms }, T + SECOND);
    assert_eq!(alone.takes(T + SECOND + 249), []);
    assert_eq!(
        alone.takes(T + SECOND + 375),
        [AttemptKind::Settle { slot_ms }]
    );
    alone.ends(AttemptResult::StoreUnavailable, T + SECOND + 375);
    assert_eq!(alone.takes(T + SECOND + 874), []);
    assert_eq!(
        alone.takes(T + SECOND + 1125),
        [AttemptKind::Settle { slot_ms }]
    );
    let mut settled = super::tests::known(slot_ms, 4);
    settled.progress.fired = Some(FiredSlot {
        slot_ms,
        at_ms: slot_ms,
        node: "n1".into(),
    });
    alone.ends(AttemptResult::Stored(settled), T + SECOND + 1135);
    assert_eq!(alone.takes(T + SECOND + 1135), fire(T + 2 * SECOND));
}

#[test]
fn refusing_queue_is_retried_with_backoff() {
    let mut alone = Alone::new(&json!({}));
    let mut now_ms = T + SECOND;
    for (round, pause) in [1000, 2000, 4000].into_iter().enumerate() {
        assert_eq!(alone.takes(now_ms), fire(T + SECOND), "{round}");
        let undone = known(T, 10 + round as u64);
        alone.ends(AttemptResult::Refused(Some(undone)), now_ms);
        assert_eq!(alone.takes(now_ms + pause - 1), [], "{round}");
        now_ms += pause * 3 / 2 + 1;
    }
    alone
        .state
        .on_progress(&alone.key.clone(), Some(known(T + SECOND, 99)), now_ms);
    assert_eq!(
        alone.takes(now_ms),
        fire(T + 2 * SECOND),
        "another node has fired it"
    );
}

#[test]
fn wake_in_the_last_millisecond_of_a_pause_sets_a_timer() {
    let mut alone = Alone::new(&json!({}));
    assert_eq!(alone.takes(T + SECOND), fire(T + SECOND));
    alone.ends(AttemptResult::Lost, T + SECOND);
    let now_ms = T + SECOND + duration_ms(LOST_PAUSE) - 1;
    let now = alone.instant(now_ms) + Duration::from_micros(500);
    assert!(alone.state.take(10, now, now_ms).is_empty());
    assert!(alone.state.wake(now, now_ms).is_some());
}

#[test]
fn stale_watch_event_is_ignored() {
    let mut alone = Alone::new(&json!({}));
    assert_eq!(alone.takes(T + SECOND), fire(T + SECOND));
    alone.ends(AttemptResult::Stored(known(T + SECOND, 4)), T + SECOND);
    let stale = Some(claimed(T + SECOND, "n1", 5, 3));
    alone
        .state
        .on_progress(&alone.key.clone(), stale, T + SECOND);
    assert_eq!(alone.takes(T + SECOND), []);
    assert_eq!(alone.takes(T + 2 * SECOND), fire(T + 2 * SECOND));
}

#[test]
fn missed_slots_are_counted_up_to_limit() {
    let plan = registered("a", &json!({}), 1).plan.clone();
    for (before, expected) in [
        (T + SECOND, 0),
        (T + 3 * SECOND, 2),
        (T + 900 * SECOND, 100),
    ] {
        assert_eq!(slots_between(&plan, T, before, 100), expected);
    }
}

#[test]
fn schedule_goes_on_after_the_clock_was_set_back() {
    const DAY: u64 = 24 * 3600 * SECOND;
    let mut alone = Alone::new(&json!({"missed": "skip"}));
    assert_eq!(alone.takes(T + DAY), []);
    alone.state.on_clock_set_back(T + 500);
    assert_eq!(alone.takes(T + SECOND), fire(T + SECOND));

    let now_ms = T + 2 * SECOND;
    alone.ends(AttemptResult::Stored(known(T + DAY, 4)), now_ms);
    assert_eq!(alone.takes(now_ms), [AttemptKind::Begin(now_ms)]);

    let mut daily = Alone::new(&json!({"every": "24h"}));
    let key = daily.key.clone();
    let slot_ms = T.next_multiple_of(DAY);
    daily.state.on_progress(&key, Some(known(slot_ms, 4)), T);
    assert_eq!(daily.takes(slot_ms), [], "its one slot has fired early");
}
