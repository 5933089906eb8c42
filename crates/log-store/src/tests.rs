use std::path::Path;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use protocol::Version;
use support::clock::now_ms;
use tokio::time::Instant;

use crate::buffer::{Batch, BufferOutcome, Buffers};
use crate::file::{self, Change, Series};
use crate::record::Kind;
use crate::{
    Args, Call, CountSeries, Filter, FunctionKey, Functions, Line, LogStore, Position, StatusFilter,
};

fn start(dir: &Path) -> LogStore {
    start_with_reserve(dir, 0)
}

fn start_with_reserve(dir: &Path, reserve_bytes: u64) -> LogStore {
    let args = Args {
        path: dir.join("logs.redb"),
        node: "n1".to_owned(),
        age_max: Duration::from_hours(7 * 24),
        bytes_max: 1 << 30,
        disk_reserve_bytes: Some(reserve_bytes),
    };
    LogStore::start(args).unwrap()
}

fn key(space: &str, id: &str) -> FunctionKey {
    (space.parse().unwrap(), id.parse().unwrap())
}

fn shop() -> Filter {
    Filter::new("shop".parse().unwrap(), 100)
}

fn add_line(store: &LogStore, function: FunctionKey, at_ms: u64, text: &str) {
    let invocation = format!("at-{at_ms}");
    let line = Line {
        at_ms,
        stream: "stderr",
        instance: "i1",
        invocations: vec![invocation],
        text,
    };
    store.add_line(function, &line);
}

async fn texts(store: &LogStore, filter: Filter) -> Vec<String> {
    let found = store.lines(filter).await.unwrap();
    assert!(!found.is_partial);
    found.records.into_iter().map(|line| line.text).collect()
}

/// Has all functions but `deleted`; in release 7 from this time on, and in release 6 before.
#[derive(Debug)]
struct Registered(u64);

impl Functions for Registered {
    fn may_exist(&self, _: &str, id: &str) -> bool {
        id != "deleted"
    }

    fn release(&self, _: &str, _: &str, _: Option<Version>, at_ms: u64) -> Option<u64> {
        Some(if at_ms < self.0 { 6 } else { 7 })
    }

    fn switch_times_ms(&self) -> Vec<u64> {
        vec![self.0]
    }
}

#[tokio::test]
async fn oldest_lines_are_found_across_overlapping_batches() {
    let dir = tempfile::tempdir().unwrap();
    let now = now_ms();
    let store = start(dir.path());
    let oldest = async |since_ms: u64, limit: usize| {
        let filter = Filter {
            function: Some("web".parse().unwrap()),
            since_ms,
            limit,
            ..shop()
        };
        let found = store.oldest_lines(filter).await.unwrap();
        assert!(!found.is_partial);
        let joined: String = found.records.into_iter().map(|line| line.text).collect();
        (joined, found.is_truncated)
    };
    add_line(&store, key("shop", "web"), now - 9, "a");
    add_line(&store, key("shop", "web"), now - 1, "d");
    add_line(&store, key("shop", "web2"), now - 9, "x");
    assert_eq!(oldest(0, 9).await, ("ad".to_owned(), false));
    add_line(&store, key("shop", "web"), now - 5, "b");
    add_line(&store, key("shop", "web"), now - 5, "c");
    assert_eq!(oldest(0, 2).await, ("ab".to_owned(), true));
    assert_eq!(oldest(now - 5, 3).await, ("bcd".to_owned(), false));
}

#[tokio::test]
async fn lines_are_found_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let now = now_ms();
    let store = start(dir.path());
    add_line(&store, key("shop", "web"), now - 3, "GET /");
    add_line(&store, key("shop", "report"), now - 2, "Traceback:");
    add_line(&store, key("shop", "report"), now - 2, "KeyError");
    add_line(&store, key("shop", "web"), now - 1, "no traceback");
    add_line(&store, key("shop", "web"), 1, "expired traceback");
    add_line(&store, key("shop2", "web"), now, "foreign traceback");
    store.close().await;

    let store = start(dir.path());
    let mut filters = vec![shop(); 6];
    filters[0].text = Some("TRACEBACK".to_owned());
    filters[1].function = Some(key("shop", "report").1);
    filters[2].invocation = Some(format!("at-{}", now - 3));
    filters[3].until_ms = now - 3;
    filters[4].since_ms = now - 1;
    filters[5].limit = 2;
    let expected = [
        "Traceback:|no traceback",
        "Traceback:|KeyError",
        "GET /",
        "GET /",
        "no traceback",
        "KeyError|no traceback",
    ];
    for (filter, expected) in filters.into_iter().zip(expected) {
        assert_eq!(texts(&store, filter).await.join("|"), expected);
    }
}

#[tokio::test]
async fn viewer_search_does_not_match_hidden_text() {
    let dir = tempfile::tempdir().unwrap();
    let now = now_ms();
    let store = start(dir.path());
    for text in [
        "cart failed, Cookie: s3cret",
        r#"{"headers":{"x-key":"s3cret"},"path":"/cart"}"#,
    ] {
        add_line(&store, key("shop", "web"), now, text);
        let call = Call {
            started_at_ms: now,
            error: Some(text),
            ..Call::default()
        };
        store.add_call(key("shop", "web"), &call);
    }
    for (text, matches_redacted, count) in [("s3c", false, 2), ("s3c", true, 0), ("cart", true, 2)]
    {
        let filter = || Filter {
            function: Some("web".parse().unwrap()),
            text: Some(text.to_owned()),
            matches_redacted,
            ..shop()
        };
        let counts = [
            store.lines(filter()).await.unwrap().records.len(),
            store.oldest_lines(filter()).await.unwrap().records.len(),
            store.calls(filter()).await.unwrap().records.len(),
        ];
        assert_eq!(counts, [count; 3], "{text} {matches_redacted}");
    }
}

#[tokio::test]
async fn slow_calls_are_selected_with_phases_that_add_up() {
    let dir = tempfile::tempdir().unwrap();
    let now = now_ms();
    let store = start(dir.path());
    for (age, duration_us, start_and_run_us) in [
        (4, 900, Some((300, 100))),
        (3, 900, Some((5_000, 100))),
        (2, 900, None),
        (1, 500, Some((0, 500))),
    ] {
        let call = Call {
            started_at_ms: now - age,
            duration_us,
            start_and_run_us,
            ..Call::default()
        };
        store.add_call(key("shop", "web"), &call);
    }
    let filter = Filter {
        slower_than_us: Some(500),
        limit: 3,
        ..shop()
    };
    let calls = store.calls(filter).await.unwrap().records;
    let phases = calls
        .iter()
        .map(|call| [call.waited_us, call.start_us, call.run_us]);
    let expected = [
        [500, 300, 100].map(Some),
        [0, 800, 100].map(Some),
        [None; 3],
    ];
    assert_eq!(Vec::from_iter(phases), expected);
}

#[test]
fn call_without_the_field_for_phases_is_readable() {
    let stored = (1, 2, "id", (), "http", "GET", "/", 200, (), "n1");
    let bytes = rmp_serde::to_vec(&stored).unwrap();
    let call: Call<'_> = rmp_serde::from_slice(&bytes).unwrap();
    assert_eq!((call.node, call.phases_us()), ("n1", None));
}

#[tokio::test]
async fn calls_have_their_release_and_are_selected_by_status() {
    let dir = tempfile::tempdir().unwrap();
    let now = now_ms();
    let store = start(dir.path());
    store.set_functions(Box::new(Registered(now - 2)));
    for (age, path, status) in [
        (3, "/a", 200),
        (2, "/b", 503),
        (1, "/c", 404),
        (0, "/d", 499),
    ] {
        let call = Call {
            started_at_ms: now - age,
            path: Some(path),
            status: Some(status),
            version: "3".parse().ok(),
            ..Call::default()
        };
        store.add_call(key("shop", "web"), &call);
        store.add_call(key("shop", "deleted"), &call);
    }
    for (status, expected) in [
        (None, "/a/b/c/d"),
        (Some(StatusFilter::Failed), "/b/d"),
        (Some(StatusFilter::Is(499)), "/d"),
        (Some(StatusFilter::Is(404)), "/c"),
    ] {
        let calls = store.calls(Filter { status, ..shop() }).await.unwrap();
        for call in &calls.records {
            let is_early = call.path.as_deref() == Some("/a");
            assert_eq!(call.release, Some(if is_early { 6 } else { 7 }));
        }
        let paths = calls.records.into_iter().filter_map(|call| call.path);
        assert_eq!(paths.collect::<String>(), expected);
    }
}

#[tokio::test]
async fn new_function_gets_nothing_of_a_forgotten_one() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path());
    let web = key("shop", "web");
    add_line(&store, web.clone(), now_ms(), "stored");
    assert_eq!(texts(&store, shop()).await, ["stored"]);
    add_line(&store, web.clone(), now_ms(), "waiting");
    store.forget(&web.0, &web.1);
    add_line(&store, web, now_ms(), "new");
    assert_eq!(texts(&store, shop()).await, ["new"]);
}

#[tokio::test]
async fn counts_of_node_and_space_are_summed_separately() {
    let dir = tempfile::tempdir().unwrap();
    let now = now_ms();
    let store = start(dir.path());
    store.set_counts(CountSeries::FiveMinutes, None, now, &100_u64);
    store.set_counts(
        CountSeries::FiveMinutes,
        Some(key("shop", "web")),
        now - 10,
        &4_u64,
    );
    store.set_counts(
        CountSeries::FiveMinutes,
        Some(key("shop", "web")),
        now,
        &1_u64,
    );
    store.set_counts(
        CountSeries::FiveMinutes,
        Some(key("shop", "report")),
        now,
        &2_u64,
    );
    for (space, expected) in [(None, 100), (Some(shop().space), 3)] {
        let add = |sum: &mut u64, _: u64, count: u64| *sum += count;
        let sum = store.sum_counts((space, None), now, add).await;
        assert_eq!(sum.unwrap(), expected);
    }
}

#[tokio::test]
async fn counts_replace_those_saved_earlier_by_the_same_process() {
    let dir = tempfile::tempdir().unwrap();
    let now = now_ms();
    let web = Some(key("shop", "web"));
    let earlier = async |store: &LogStore| {
        let found = store.earlier_counts::<u64>(CountSeries::Minutes, now);
        found.await.unwrap()
    };
    let store = start(dir.path());
    store.set_counts(CountSeries::Minutes, web.clone(), now, &1_u64);
    assert!(earlier(&store).await.is_empty());
    store.set_counts(CountSeries::Minutes, web.clone(), now, &2_u64);
    store.set_counts(CountSeries::Minutes, web.clone(), now, &3_u64);
    store.set_counts(CountSeries::Minutes, None, now, &7_u64);
    store.set_counts(CountSeries::Minutes, None, now - 1, &8_u64);
    store.set_counts(CountSeries::FiveSeconds, None, now, &9_u64);
    store.close().await;
    let store = start(dir.path());
    store.set_counts(CountSeries::Minutes, web.clone(), now, &4_u64);
    assert_eq!(earlier(&store).await, [(None, now, 7), (web, now, 3)]);
}

#[test]
fn rewritten_counts_take_space_once_and_expire_early() {
    let dir = tempfile::tempdir().unwrap();
    let (database, mut sizes) = file::open(&dir.path().join("logs.redb")).unwrap();
    let batch = Batch {
        last_ms: 1_000,
        records: vec![0; 100],
        len: 1,
        dropped: 0,
    };
    let kinds = [Kind::Counts, Kind::MinuteCounts, Kind::FiveSecondCounts];
    let row = |kind: Kind| ((String::new(), String::new(), kind as u8), None, 1, &batch);
    let write = Change {
        added: kinds.map(row).into(),
        bytes_max: u64::MAX,
        ..Change::default()
    };
    file::commit(&database, &mut sizes, &write).unwrap();
    let first = sizes.clone();
    file::commit(&database, &mut sizes, &write).unwrap();
    assert_eq!(sizes, first);
    for (minutes, series_left) in [(5, 3), (6, 2), (60, 2), (62, 1)] {
        let sweep = Change {
            expired_ms: Some(0),
            retention_ms: minutes * 60_000,
            bytes_max: u64::MAX,
            ..Change::default()
        };
        file::commit(&database, &mut sizes, &sweep).unwrap();
        assert_eq!(sizes.len(), series_left, "after {minutes} minutes");
    }
}

#[tokio::test]
async fn pages_have_each_line_of_one_millisecond_once() {
    let dir = tempfile::tempdir().unwrap();
    let now = now_ms();
    let store = start(dir.path());
    let written: Vec<String> = (0..1_000).map(|row| format!("row {row}")).collect();
    for text in &written {
        add_line(&store, key("shop", "web"), now, text);
    }
    let mut read = Vec::new();
    let mut before = None;
    for page in 1..=10 {
        let found = store.lines(Filter { before, ..shop() }).await.unwrap();
        assert_eq!(found.is_truncated, page < 10);
        before = Some(found.positions[0].to_string().parse::<Position>().unwrap());
        read.extend(found.records.into_iter().rev().map(|line| line.text));
        add_line(&store, key("shop", "web"), now, "written between two pages");
    }
    read.reverse();
    assert_eq!(read, written);
}

#[tokio::test]
async fn slow_searches_of_one_space_do_not_block_another() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path());
    store.set_counts(
        CountSeries::FiveMinutes,
        Some(key("shop", "web")),
        now_ms(),
        &1_u64,
    );
    let slow = |gate: Receiver<()>| {
        let add = move |sum: &mut u64, _: u64, count: u64| {
            gate.recv().unwrap_err();
            *sum += count;
        };
        store.sum_counts((Some(shop().space), None), 0, add)
    };
    let (first_hold, first) = channel::<()>();
    let (second_hold, second) = channel::<()>();
    let other = async {
        let found = store.lines(Filter::new(key("other", "web").0, 1)).await;
        drop((first_hold, second_hold));
        found
    };
    let (first, second, other) = tokio::join!(slow(first), slow(second), other);
    assert!(other.unwrap().records.is_empty());
    assert_eq!((first.unwrap(), second.unwrap()), (1, 1));
}

#[tokio::test]
async fn new_lines_replace_the_oldest_at_the_disk_reserve() {
    let dir = tempfile::tempdir().unwrap();
    let first_ms = now_ms() - 1_000;
    let store = start_with_reserve(dir.path(), u64::MAX);
    // Each line takes a page of 16 KiB, so 256 fit into 4 MiB.
    let text = "x".repeat(10_000);
    for number in 0..300 {
        add_line(&store, key("shop", "web"), first_ms + number, &text);
    }
    let filter = Filter {
        function: Some("web".parse().unwrap()),
        limit: 1,
        ..shop()
    };
    let found = store.oldest_lines(filter).await.unwrap();
    assert_eq!(found.records[0].at_ms, first_ms + 300 - 256);
}

#[tokio::test]
async fn damaged_file_is_replaced() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("logs.redb"), vec![b'x'; 100_000]).unwrap();
    let store = start(dir.path());
    add_line(&store, key("shop", "web"), now_ms(), "new");
    assert_eq!(texts(&store, shop()).await, ["new"]);
}

#[test]
fn damage_loses_only_its_page_also_after_a_crash() {
    let dir = tempfile::tempdir().unwrap();
    let (database, mut sizes) = file::open(&dir.path().join("open.redb")).unwrap();
    let batches = (0..600).map(|number| Batch {
        last_ms: now_ms(),
        records: format!("batch-{number:03}-").repeat(300).into_bytes(),
        len: 1,
        dropped: 0,
    });
    let batches: Vec<_> = batches.collect();
    let series = |number: u64| ("shop".to_owned(), format!("f{}", number % 2), 0);
    let added = (1..)
        .zip(&batches)
        .map(|(number, batch)| (series(number), None, number, batch));
    let change = Change {
        added: added.collect(),
        bytes_max: u64::MAX,
        ..Change::default()
    };
    file::commit(&database, &mut sizes, &change).unwrap();
    let crashed = std::fs::read(dir.path().join("open.redb")).unwrap();
    drop(database);
    let closed = std::fs::read(dir.path().join("open.redb")).unwrap();

    for (name, mut bytes) in [("crashed", crashed), ("closed", closed)] {
        for page in bytes.chunks_mut(4096) {
            if page.windows(10).any(|text| text == b"batch-300-") {
                page.fill(0xff);
            }
        }
        let damaged = dir.path().join(name);
        std::fs::write(&damaged, bytes).unwrap();
        let (database, mut sizes) = file::open(&damaged.with_extension("new")).unwrap();
        let copied = crate::salvage::copy(&damaged, &database, &mut sizes);
        assert!((595..600).contains(&copied), "{name}: {copied}");
    }
}

#[tokio::test]
async fn lines_outlast_a_flipped_bit() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path());
    let path = dir.path().join("logs.redb");
    add_line(&store, key("shop", "web"), now_ms() - 1, "intact");
    add_line(&store, key("shop", "pay"), now_ms(), "order 1000");
    store.close().await;
    let mut bytes = std::fs::read(&path).unwrap();
    for at in 0..bytes.len() {
        if bytes[at..].starts_with(b"order 1000") {
            bytes[at + 9] ^= 1;
        }
    }
    std::fs::write(&path, bytes).unwrap();
    let found = texts(&start(dir.path()), shop()).await;
    assert!(found.contains(&"intact".to_owned()), "{found:?}");
    assert!(!path.with_extension("damaged").exists());
}

#[tokio::test]
async fn file_that_cannot_be_written_fails_only_searches() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(&dir.path().join("missing"));
    add_line(&store, key("shop", "web"), now_ms(), "kept");
    let error = store.lines(shop()).await.unwrap_err().to_string();
    assert!(error.contains("cannot be read"), "{error}");
    std::fs::create_dir(dir.path().join("missing")).unwrap();
    store.close().await;
    let store = start(&dir.path().join("missing"));
    assert_eq!(texts(&store, shop()).await, ["kept"]);
}

#[test]
fn full_buffer_keeps_failures_and_quiet_functions() {
    let buffers = Buffers::default();
    let text = "x".repeat(1_000);
    let add = |id: &str, kind: Kind| {
        let key = (Some(key("shop", id)), kind, None);
        buffers.add(key, 1, &text, kind == Kind::FailedCalls)
    };
    let fill = |kind: Kind| (0..10_000).position(|_| add("busy", kind) == BufferOutcome::Dropped);
    assert!(fill(Kind::Calls).unwrap() > 4_000);
    assert!(fill(Kind::FailedCalls).unwrap() > 2_000);
    assert_eq!(add("quiet", Kind::Calls), BufferOutcome::Filling);
    let pending = buffers.take().1.into_iter();
    let batches = pending.flat_map(|(_, pending)| pending.into_batches(2, &[]));
    assert_eq!(batches.map(|batch| batch.dropped).sum::<u64>(), 2);
}

#[test]
fn largest_series_of_largest_space_loses_records_and_file_stops_growing() {
    const BYTES_MAX: u64 = 1 << 20;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("logs.redb");
    let (database, mut sizes) = file::open(&path).unwrap();
    let series = |space: &str, id: &str| -> Series { (space.to_owned(), id.to_owned(), 0) };
    let other = series("one", "f");
    let quiet = series("two", "quiet");
    let loud = series("two", "loud");
    for round in 1..=20_u64 {
        let batch = Batch {
            last_ms: round,
            records: vec![0; 15_000],
            len: 1,
            dropped: 0,
        };
        let mut names = vec![loud.clone(); 50];
        if round == 1 {
            names.extend([other.clone(), quiet.clone()]);
        }
        let added = names.into_iter().zip(0_u64..);
        let added = added.map(|(name, number)| (name, None, number, &batch));
        let change = Change {
            added: added.collect(),
            bytes_max: BYTES_MAX,
            ..Change::default()
        };
        file::commit(&database, &mut sizes, &change).unwrap();
    }
    assert_eq!(sizes.values().sum::<u64>(), BYTES_MAX);
    assert_eq!((sizes[&other], sizes[&quiet]), (16_384, 16_384));
    let len = std::fs::metadata(&path).unwrap().len();
    assert!(len < 10 * BYTES_MAX, "{len} bytes after 16 MB were written");

    let expiry = Change {
        expired_ms: Some(19),
        bytes_max: BYTES_MAX,
        ..Change::default()
    };
    file::commit(&database, &mut sizes, &expiry).unwrap();
    drop(database);
    let stored: Vec<_> = file::open(&path).unwrap().1.into_iter().collect();
    assert_eq!(stored, [(loud, 50 * 16_384)]);
}

#[tokio::test]
async fn long_search_in_a_million_lines_takes_under_a_second() {
    // A debug build shows only that the search is right.
    let count: u64 = if cfg!(debug_assertions) {
        100_000
    } else {
        1_000_000
    };
    let dir = tempfile::tempdir().unwrap();
    let first_ms = now_ms() - count;
    let store = start(dir.path());
    let web = key("shop", "web");
    add_line(&store, web.clone(), first_ms, "KeyError: 'currency'");
    for number in 1..count {
        let text = format!("INFO: 203.0.113.7:51234 - \"GET /products/{number} HTTP/1.1\" 200 OK");
        add_line(&store, web.clone(), first_ms + number, &text);
        if number.is_multiple_of(10_000) {
            // A search waits for the writer, so that no line is dropped.
            store.lines(shop()).await.unwrap();
        }
    }
    store.close().await;
    let store = start(dir.path());
    store.lines(shop()).await.unwrap();
    let text = Some("keyerror".to_owned());
    let began = Instant::now();
    let found = store.lines(Filter { text, ..shop() }).await.unwrap();
    let took = began.elapsed();
    println!("search in {count} lines: {took:?}");
    assert_eq!((found.records.len(), found.dropped), (1, 0));
    assert!(cfg!(debug_assertions) || took < Duration::from_secs(1));
}
