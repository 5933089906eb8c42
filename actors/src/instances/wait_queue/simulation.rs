//! Runs the queue under seeded random load, and checks what clients get. Times are in seconds.

use std::collections::HashMap;
use std::ops::Range;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

/// The default start timeout, which bounds every wait.
const WAIT_MAX: f64 = 30.0;
const PATIENT: f64 = 1e6;

/// A user's call, which the client may send several times.
#[derive(Debug, Clone, Copy)]
struct Call {
    begun: f64,
    work: f64,
    patience: f64,
    retries: u32,
    is_job: bool,
    /// Until when the client sends its next call as soon as this one has ended.
    repeats_until: f64,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Outcome {
    Served,
    GaveUp,
    Rejected,
}

/// How one attempt ended.
#[derive(Debug)]
struct Record {
    call: Call,
    sent: f64,
    ended: f64,
    outcome: Outcome,
}

enum Event {
    Arrive(Call),
    EndWait(u64, Ticket, Outcome),
    Finish(SlotUse, bool),
}

struct Simulation {
    queue: WaitQueue<u64>,
    epoch: Instant,
    events: BTreeMap<(Duration, u64), Event>,
    next_id: u64,
    /// The waiting calls, and when they were sent.
    waiting: HashMap<u64, (Call, f64)>,
    records: Vec<Record>,
}

impl Call {
    fn new(begun: f64, work: f64, patience: f64) -> Self {
        Self {
            begun,
            work,
            patience,
            retries: 0,
            is_job: false,
            repeats_until: 0.0,
        }
    }
}

impl Simulation {
    /// An instance finishes every call that it has begun, even if the client has left.
    fn run(slots: u32, calls: impl IntoIterator<Item = Call>) -> Vec<Record> {
        let mut simulation = Self {
            queue: WaitQueue::new(WaitLimit::of(&Settings::default())),
            epoch: Instant::now(),
            events: BTreeMap::new(),
            next_id: 0,
            waiting: HashMap::new(),
            records: Vec::new(),
        };
        for call in calls {
            simulation.schedule(call.begun, Event::Arrive(call));
        }
        let mut free = slots;
        while let Some(((elapsed, id), event)) = simulation.events.pop_first() {
            let time = elapsed.as_secs_f64();
            let now = simulation.epoch + elapsed;
            match event {
                Event::Arrive(call) => simulation.arrive(id, call, time, now),
                Event::EndWait(id, ticket, outcome) => {
                    simulation.queue.abandon(ticket, now);
                    simulation.end_wait(id, time, outcome);
                }
                Event::Finish(slot_use, has_left) => {
                    simulation.queue.finish(slot_use, has_left, slots, now);
                    free += 1;
                }
            }
            while free > 0
                && simulation.queue.wants_slot(now)
                && let Some((id, slot_use)) = simulation.queue.pop(now)
            {
                free -= 1;
                simulation.begin(id, slot_use, time);
            }
        }
        simulation.records
    }

    fn schedule(&mut self, time: f64, event: Event) {
        self.next_id += 1;
        let key = (Duration::from_secs_f64(time), self.next_id);
        self.events.insert(key, event);
    }

    fn arrive(&mut self, id: u64, call: Call, time: f64, now: Instant) {
        let waiter = Waiter {
            is_job: call.is_job,
            ..Waiter::local_call(now)
        };
        self.waiting.insert(id, (call, time));
        let mut rejected = Vec::new();
        let ticket = self.queue.push(waiter, id, now, |id| rejected.push(id));
        for id in rejected {
            self.end_wait(id, time, Outcome::Rejected);
        }
        let (limit, outcome) = if call.patience < WAIT_MAX {
            (call.patience, Outcome::GaveUp)
        } else {
            (WAIT_MAX, Outcome::Rejected)
        };
        self.schedule(time + limit, Event::EndWait(id, ticket, outcome));
    }

    fn end_wait(&mut self, id: u64, time: f64, outcome: Outcome) {
        if let Some((call, sent)) = self.waiting.remove(&id) {
            self.record(call, sent, time, outcome);
        }
    }

    fn begin(&mut self, id: u64, slot_use: SlotUse, time: f64) {
        let (call, sent) = self.waiting.remove(&id).unwrap();
        let finished = time + call.work;
        let has_left = finished > sent + call.patience;
        self.schedule(finished, Event::Finish(slot_use, has_left));
        if has_left {
            self.record(call, sent, sent + call.patience, Outcome::GaveUp);
        } else {
            self.record(call, sent, finished, Outcome::Served);
        }
    }

    fn record(&mut self, call: Call, sent: f64, ended: f64, outcome: Outcome) {
        if outcome != Outcome::Served && call.retries > 0 {
            let retries = call.retries - 1;
            self.schedule(ended, Event::Arrive(Call { retries, ..call }));
        } else if ended < call.repeats_until {
            self.schedule(
                ended,
                Event::Arrive(Call {
                    begun: ended,
                    ..call
                }),
            );
        }
        self.records.push(Record {
            call,
            sent,
            ended,
            outcome,
        });
    }
}

/// The times of independent arrivals.
fn arrivals(rng: &mut StdRng, per_second: f64, period: Range<f64>) -> Vec<f64> {
    let next = |time: &f64| Some(time - (1.0 - rng.random::<f64>()).ln() / per_second);
    let times = std::iter::successors(Some(period.start), next);
    times.take_while(|time| *time < period.end).collect()
}

fn served(records: &[Record]) -> impl Iterator<Item = &Record> {
    (records.iter()).filter(|record| record.outcome == Outcome::Served)
}

#[test]
fn overloaded_function_serves_nearly_its_capacity_to_impatient_clients() {
    // Four instances, with 1 or 16 slots each.
    for case @ (slots, work, load) in [
        (4, 0.2, 1.5),
        (4, 0.2, 2.0),
        (4, 0.2, 10.0),
        (4, 1.0, 2.0),
        (64, 0.5, 2.0),
        (64, 0.5, 10.0),
    ] {
        let capacity = f64::from(slots) / work;
        let seconds = if slots == 4 { 120.0 } else { 20.0 };
        let times = arrivals(&mut StdRng::seed_from_u64(1), capacity * load, 0.0..seconds);
        let calls = times.into_iter().map(|time| Call::new(time, work, 3.0));
        let records = Simulation::run(slots, calls);
        let useful = served(&records).filter(|record| record.ended <= seconds);
        let share = useful.count() as f64 / (capacity * seconds);
        assert!(share >= 0.9, "{case:?}: {share}");
    }
}

#[test]
fn retry_storm_ends_within_five_seconds() {
    let mut later = Vec::new();
    for seed in 0..10 {
        // At 70% load, three calls occupy three of four slots from second 10 to 18.
        let times = arrivals(&mut StdRng::seed_from_u64(seed), 14.0, 0.0..60.0);
        let calls = times.into_iter().map(|time| Call {
            retries: 2,
            ..Call::new(time, 0.2, 3.0)
        });
        let records = Simulation::run(4, calls.chain([Call::new(10.0, 8.0, 3.0); 3]));
        let retried = records.iter().filter(|record| record.call.retries < 2);
        assert!(retried.count() > 20, "seed {seed} causes no storm");

        // The backlog of retries takes longer to work off, so some later users still need a second attempt.
        let has_failed =
            |record: &&Record| record.outcome != Outcome::Served && record.call.retries == 0;
        let failed = records.iter().filter(has_failed);
        let last_failed_user = failed.map(|record| record.call.begun).fold(0.0, f64::max);
        assert!(last_failed_user < 23.0, "seed {seed}: {last_failed_user}");
        let useful = served(&records).filter(|record| (18.0..23.0).contains(&record.ended));
        assert!(useful.count() >= 5 * 14, "seed {seed}");
        later.extend(
            records
                .into_iter()
                .filter(|record| record.call.begun >= 23.0),
        );
    }
    let failed = later.len() - served(&later).count();
    assert!(failed * 50 < later.len(), "{failed} of {}", later.len());
}

#[test]
fn retry_storm_ends_although_calls_take_most_of_their_clients_patience() {
    let mut slow_seeds = Vec::new();
    for seed in 0..20 {
        // All 48 slots are blocked until second 8, and then finish their calls in waves. The load is 70%.
        let stall = [Call::new(0.0, 8.0, PATIENT); 48];
        let times = arrivals(&mut StdRng::seed_from_u64(seed), 16.8, 0.5..45.0);
        let calls = times.into_iter().map(|time| Call {
            retries: 2,
            ..Call::new(time, 2.0, 3.0)
        });
        let mut records = Simulation::run(48, stall.into_iter().chain(calls));
        records.retain(|record| record.outcome != Outcome::Served);

        let failed_users = records.iter().filter(|record| record.call.retries == 0);
        let last_failed_user = failed_users
            .map(|record| record.call.begun)
            .fold(0.0, f64::max);
        if last_failed_user >= 13.0 {
            slow_seeds.push(seed);
        }
        // The spare 30% of the capacity must first serve the users who arrived during the stall.
        let failed_later = records.iter().filter(|record| record.sent >= 30.0).count();
        assert!(failed_later < 5, "seed {seed}: {failed_later}");
    }
    // While that backlog lasts, a single user can be unlucky three times in a row.
    assert!(slow_seeds.len() <= 2, "{slow_seeds:?}");
}

#[test]
fn no_patient_call_is_rejected_in_ten_minutes_at_eighty_percent_load() {
    let uniform: fn(f64) -> f64 = |dice| 0.001 + 9.999 * dice;
    let mostly_short: fn(f64) -> f64 = |dice| 0.001 * 10_000_f64.powf(dice);
    for (work, mean) in [(uniform, 5.0), (mostly_short, 1.086)] {
        for seed in 0..6 {
            let mut rng = StdRng::seed_from_u64(seed);
            let times = arrivals(&mut rng, 0.8 * 10.0 / mean, 0.0..600.0);
            // With odd seeds, a few users leave early, which must not make the others starve.
            let calls = times.into_iter().map(|time| {
                let leaves = seed % 2 == 1 && rng.random_bool(0.05);
                let patience = if leaves {
                    rng.random_range(0.0..5.0)
                } else {
                    PATIENT
                };
                Call::new(time, work(rng.random()), patience)
            });
            let records = Simulation::run(10, calls);
            let rejected = records
                .iter()
                .find(|record| record.outcome == Outcome::Rejected);
            assert!(rejected.is_none(), "seed {seed}: {rejected:?}");
        }
    }
}

#[test]
fn new_calls_are_fast_as_soon_as_a_long_overload_of_patient_clients_ends() {
    let mut rng = StdRng::seed_from_u64(1);
    let overload = arrivals(&mut rng, 40.0, 0.0..90.0);
    let times = overload
        .into_iter()
        .chain(arrivals(&mut rng, 14.0, 90.0..120.0));
    let records = Simulation::run(4, times.map(|time| Call::new(time, 0.2, PATIENT)));
    let later = records
        .iter()
        .filter(|record| (90.0..100.0).contains(&record.sent));
    let (fast, slow): (Vec<_>, Vec<_>) = later.partition(|record| record.ended - record.sent < 1.0);
    assert!(slow.len() * 5 < fast.len(), "{slow:?}");
}

#[test]
fn clients_that_each_wait_for_their_response_are_all_served_again_after_a_stall() {
    let stall = [Call::new(0.0, 5.0, PATIENT); 4];
    let clients = (1..=20).map(|client| Call {
        repeats_until: 60.0,
        ..Call::new(f64::from(client) / 100.0, 0.1, 3.0)
    });
    let records = Simulation::run(4, stall.into_iter().chain(clients));
    let failed = records
        .iter()
        .filter(|record| record.outcome != Outcome::Served);
    let last_failure = failed.map(|record| record.ended).fold(0.0, f64::max);
    assert!((3.0..12.0).contains(&last_failure), "{last_failure}");
}

#[test]
fn jobs_progress_under_steady_calls_without_starving_them() {
    for slots in [1, 4] {
        // The calls alone keep every slot busy, and a job lasts as long as 40 of them.
        let clients = (0..3 * slots).map(|_| Call {
            repeats_until: 300.0,
            ..Call::new(0.0, 0.1, PATIENT)
        });
        let backlog = (0..25).map(|_| Call {
            is_job: true,
            repeats_until: 300.0,
            ..Call::new(1.0, 4.0, PATIENT)
        });
        let records = Simulation::run(slots, clients.chain(backlog));
        let share = |is_job: bool| {
            let of_kind = served(&records).filter(|record| record.call.is_job == is_job);
            let in_time = of_kind.filter(|record| record.ended <= 300.0);
            in_time.map(|record| record.call.work).sum::<f64>() / (300.0 * f64::from(slots))
        };
        assert!((0.05..0.12).contains(&share(true)), "{}", share(true));
        assert!(share(false) > 0.85, "{}", share(false));
    }
}
