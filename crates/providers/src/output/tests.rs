use std::sync::Arc;

use config::settings::LogsSettings;
use futures_util::{FutureExt, StreamExt};
use protocol::{Function, InvocationId};

use super::*;

fn function(id: &str) -> Function {
    let record = format!(
        r#"{{"space":"default","functionId":"{id}","type":"process","provider":{{"command":["x"]}}}}"#
    );
    serde_json::from_str(&record).unwrap()
}

fn outputs(function_max: u64, total_max: u64) -> Outputs {
    let settings = LogsSettings {
        function_max: bytesize::ByteSize(function_max),
        total_max: bytesize::ByteSize(total_max),
        line_max: bytesize::ByteSize(16),
        ..LogsSettings::default()
    };
    Outputs::new(&settings, "n1")
}

fn read_lines(outputs: &Outputs, function: &Function) -> Vec<Line> {
    let stream = outputs.read(&function.space, &function.function_id, false);
    let lines = stream.map(|line| serde_json::from_slice(&line.unwrap()).unwrap());
    lines
        .collect::<Vec<Line>>()
        .now_or_never()
        .expect("stored lines are read without waiting")
}

fn texts(lines: &[Line]) -> Vec<&str> {
    lines.iter().map(|line| line.text.as_str()).collect()
}

#[tokio::test]
async fn pieces_become_lines_tagged_with_stream_and_invocation() {
    let outputs = outputs(10_000, 100_000);
    let function = function("f");
    let running = Arc::new(RunningInvocations::default());
    let mut writer = Writer::new(&outputs, &function, "i1", Arc::clone(&running));
    let id: InvocationId = "one".parse().unwrap();
    let run = running.enter(&id);
    writer.write(Stream::Stdout, b"hel", None);
    writer.write(Stream::Stderr, b"oops\r\n", None);
    writer.write(Stream::Stdout, b"lo\nrest", None);
    drop(run);
    drop(writer);
    let lines = read_lines(&outputs, &function);
    assert_eq!(texts(&lines), ["oops", "hello", "rest"]);
    assert!(
        lines
            .iter()
            .all(|line| line.invocations == ["one"] && line.node == "n1" && line.instance == "i1")
    );
    assert_eq!(lines[0].stream, "stderr");
    assert_eq!(lines[1].stream, "stdout");
}

#[tokio::test]
async fn unterminated_line_of_a_call_does_not_take_the_first_line_of_the_next() {
    let full_buffer = format!("{}\nspl", "x".repeat(2 * Writer::SLICE_BYTES - 4));
    for (first, second, expected) in [
        ("50%", "next\n", vec!["one: 50%", "two: next"]),
        ("whole", "\nnext\n", vec!["one: whole", "two: next"]),
        (full_buffer.as_str(), "it\n", vec!["one: split"]),
    ] {
        let outputs = outputs(10_000, 100_000);
        let function = function("f");
        let running = Arc::new(RunningInvocations::default());
        let mut writer = Writer::new(&outputs, &function, "i1", Arc::clone(&running));
        for (id, output) in [("one", first), ("two", second)] {
            let id: InvocationId = id.parse().unwrap();
            let run = running.enter(&id);
            for slice in output.as_bytes().chunks(Writer::SLICE_BYTES) {
                writer.write(Stream::Stderr, slice, None);
            }
            drop(run);
            // The calls must not share a microsecond.
            let ended_us = now_us();
            while now_us() == ended_us {
                std::hint::spin_loop();
            }
        }
        let mut lines = read_lines(&outputs, &function);
        lines.retain(|line| !line.text.starts_with("xxx"));
        let show = |line: &Line| format!("{}: {}", line.invocations.join(" "), line.text);
        assert_eq!(Vec::from_iter(lines.iter().map(show)), expected);
    }
}

#[tokio::test]
async fn marked_line_belongs_to_one_invocation_and_loses_its_mark() {
    let outputs = outputs(10_000, 100_000);
    let function = function("f");
    let running = Arc::new(RunningInvocations::default());
    let mut writer = Writer::new(&outputs, &function, "i1", Arc::clone(&running));
    let ids: [InvocationId; 2] = ["one", "two"].map(|id| id.parse().unwrap());
    let _runs = ids.each_ref().map(|id| running.enter(id));
    let output =
        "\x1b_hearth:two\x1b\\0123456789abcdef\nunmarked\n\x1b_hearth:one\x1b\\0123456789abcdefg\n";
    for piece in output.as_bytes().chunks(5) {
        writer.write(Stream::Stdout, piece, None);
    }
    let lines = read_lines(&outputs, &function);
    assert_eq!(
        texts(&lines),
        ["0123456789abcdef", "unmarked", "0123456789abcdef [cut]"]
    );
    let invocations = Vec::from_iter(lines.iter().map(|line| line.invocations.join(" ")));
    assert_eq!(invocations, ["two", "one two", "one"]);
    assert_eq!(
        writer.tail(),
        "0123456789abcdef\nunmarked\n0123456789abcdefg"
    );
}

#[tokio::test]
async fn a_long_line_is_cut_and_says_so() {
    let outputs = outputs(10_000, 100_000);
    let function = function("f");
    let mut writer = Writer::new(&outputs, &function, "i1", Arc::default());
    writer.write(Stream::Stdout, &[b'x'; 100], None);
    writer.write(Stream::Stdout, b"yy\nshort\n", None);
    assert_eq!(
        texts(&read_lines(&outputs, &function)),
        ["xxxxxxxxxxxxxxxx [cut]", "short"]
    );
}

#[tokio::test(start_paused = true)]
async fn a_flood_is_bounded_and_counted() {
    let outputs = outputs(2_000, 100_000);
    let function = function("f");
    let mut writer = Writer::new(&outputs, &function, "i1", Arc::default());
    for _ in 0..1_000 {
        writer.write(Stream::Stdout, b"0123456789\n", None);
    }
    tokio::time::advance(std::time::Duration::from_secs(1)).await;
    writer.write(Stream::Stdout, b"after\n", None);
    let lines = read_lines(&outputs, &function);
    let texts = texts(&lines);
    assert!(
        texts.contains(&"924 lines were left out, the instance writes too fast"),
        "{texts:?}"
    );
    assert_eq!(texts.last(), Some(&"after"));
    assert!(
        lines
            .iter()
            .map(|line| serde_json::json!(line).to_string().len() + 1)
            .sum::<usize>()
            <= 2_000
    );
}

#[tokio::test]
async fn the_longest_unread_output_is_dropped_first_over_the_total_limit() {
    let outputs = outputs(10_000, 3_000);
    let [read, unread] = [function("read"), function("unread")];
    let write = |function: &Function, count: usize| {
        let mut writer = Writer::new(&outputs, function, "i1", Arc::default());
        for _ in 0..count {
            writer.write(Stream::Stdout, b"line\n", None);
        }
    };
    write(&read, 5);
    write(&unread, 5);
    assert_eq!(read_lines(&outputs, &read).len(), 5);
    write(&read, 15);
    assert_eq!(read_lines(&outputs, &unread).len(), 0);
    assert!(read_lines(&outputs, &read).len() >= 5);
}

#[tokio::test]
async fn a_follower_sees_old_and_new_lines_and_ends_with_the_function() {
    let outputs = outputs(10_000, 100_000);
    let function = function("f");
    let mut writer = Writer::new(&outputs, &function, "i1", Arc::default());
    writer.write(Stream::Stdout, b"old\n", None);
    let mut follower = outputs.read(&function.space, &function.function_id, true);
    writer.write(Stream::Stdout, b"new\n", None);
    for expected in ["old", "new"] {
        let line: Line = serde_json::from_slice(&follower.next().await.unwrap().unwrap()).unwrap();
        assert_eq!(line.text, expected);
    }
    outputs.forget(&function.space, &function.function_id);
    assert!(follower.next().await.is_none());
}

#[tokio::test]
async fn a_slow_follower_is_told_how_many_lines_it_missed() {
    let outputs = outputs(100_000, 10_000_000);
    let function = function("f");
    let mut follower = outputs.read(&function.space, &function.function_id, true);
    let mut writer = Writer::new(&outputs, &function, "i1", Arc::default());
    for _ in 0..1_500 {
        writer.write(Stream::Stdout, b"x\n", None);
    }
    let line: Line = serde_json::from_slice(&follower.next().await.unwrap().unwrap()).unwrap();
    let stored = read_lines(&outputs, &function);
    let missed = 1_500 - stored.len();
    let expected = format!("{missed} lines are missing, the reader was too slow");
    assert_eq!((line.stream.as_str(), line.text), ("hearth", expected));
    let next = follower.next().await.unwrap().unwrap();
    assert_eq!(serde_json::from_slice::<Line>(&next).unwrap(), stored[0]);
}

#[tokio::test]
async fn a_new_function_does_not_get_the_output_of_a_forgotten_one() {
    let outputs = outputs(10_000, 100_000);
    let function = function("f");
    let mut old = Writer::new(&outputs, &function, "i1", Arc::default());
    old.write(Stream::Stdout, b"old\n", None);
    outputs.forget(&function.space, &function.function_id);
    old.write(Stream::Stdout, b"late\n", None);
    assert!(read_lines(&outputs, &function).is_empty());
    let mut new = Writer::new(&outputs, &function, "i2", Arc::default());
    old.write(Stream::Stdout, b"later\n", None);
    new.write(Stream::Stdout, b"new\n", None);
    drop(old);
    assert_eq!(texts(&read_lines(&outputs, &function)), ["new"]);
}

#[tokio::test]
async fn notice_names_the_run_and_is_one_short_line() {
    let outputs = outputs(10_000, 100_000);
    let function = function("f");
    let running = Arc::new(RunningInvocations::default());
    let mut writer = Writer::new(&outputs, &function, "i1", Arc::clone(&running));
    let id: InvocationId = "one".parse().unwrap();
    let run = running.enter(&id);
    assert!(!writer.log().is_idle());
    let at_us = now_us();
    writer.write(Stream::Stderr, b"last words\n", None);
    drop(run);
    assert!(writer.log().is_idle());
    writer.log().add_notice(at_us, "it\nended");
    outputs.add_notice(
        &function,
        None,
        Some(&id),
        "this text is longer than a line",
    );
    let lines = read_lines(&outputs, &function);
    assert_eq!(
        texts(&lines),
        ["last words", "it ended", "this text is lon [cut]"]
    );
    assert!(lines.iter().all(|line| line.invocations == ["one"]));
    let origins = lines.iter().map(|line| (&*line.stream, &*line.instance));
    assert_eq!(
        origins.collect::<Vec<_>>(),
        [("stderr", "i1"), ("hearth", "i1"), ("hearth", "")]
    );
}

fn function_in(space: &str, id: &str) -> Function {
    Function {
        space: space.parse().unwrap(),
        ..function(id)
    }
}

#[tokio::test(start_paused = true)]
async fn no_shape_of_output_exceeds_rate_of_space() {
    let settings = LogsSettings {
        space_rate: bytesize::ByteSize::mib(1),
        ..LogsSettings::default()
    };
    // Each costs more than 2 MiB.
    for (shape, unit, count) in [
        ("empty lines", &b"\n"[..], 4096),
        ("short lines", b"x\n", 4096),
        ("endless line", b"0123456789abcdef", 1 << 18),
        ("invalid UTF-8", b"\xff\xfe\x00\x01\n", 4096),
    ] {
        let outputs = Outputs::new(&settings, "n1");
        let writer =
            |space, id| Writer::new(&outputs, &function_in(space, id), "i1", Arc::default());
        let mut loud = writer("one", "loud");
        let began = tokio::time::Instant::now();
        loud.write_paced(Stream::Stderr, &unit.repeat(count), 0)
            .await;
        assert!(began.elapsed().as_secs_f64() > 1.5, "{shape}");
        assert!(loud.tail().chars().count() <= 1024, "{shape}");
        drop(loud);
        let pause = |space| writer(space, "quiet").write(Stream::Stdout, b"x\n", None);
        assert!(matches!(pause("one"), pace::Pause::Until(_)), "{shape}");
        assert_eq!(pause("two"), pace::Pause::None, "{shape}");
    }
}

#[tokio::test(start_paused = true)]
async fn lines_that_are_left_out_cost_only_their_bytes() {
    let outputs = outputs(2_000, 100_000);
    let function = function("f");
    let mut writer = Writer::new(&outputs, &function, "i1", Arc::default());
    let began = tokio::time::Instant::now();
    writer
        .write_paced(Stream::Stdout, &vec![b'\n'; 1 << 20], 0)
        .await;
    writer.write_paced(Stream::Stdout, b"last words\n", 0).await;
    assert!(began.elapsed().is_zero());
    assert!(writer.tail().ends_with("\nlast words"));
    drop(writer);
    let expected = format!("{} lines were left out", (1 << 20) + 1 - 125);
    let lines = read_lines(&outputs, &function);
    assert!(
        lines.last().unwrap().text.starts_with(&expected),
        "{lines:?}"
    );
}

#[tokio::test]
async fn space_with_most_output_loses_lines_over_the_total_limit() {
    let outputs = outputs(2_000, 5_000);
    let quiet = function_in("one", "quiet");
    outputs.add_notice(&quiet, None, None, "kept");
    for id in 0..20 {
        let loud = function_in("two", &format!("f{id}"));
        read_lines(&outputs, &loud);
        let mut writer = Writer::new(&outputs, &loud, "i1", Arc::default());
        writer.write(Stream::Stdout, &b"line\n".repeat(20), None);
    }
    assert_eq!(texts(&read_lines(&outputs, &quiet)), ["kept"]);
}

#[tokio::test]
async fn lines_from_before_a_restart_are_restored_once() {
    let dir = tempfile::tempdir().unwrap();
    let function = function("f");
    let space = &function.space;
    let id = &function.function_id;
    let start = || {
        let disk = LogStore::start(log_store::Args {
            path: dir.path().join("logs.redb"),
            node: "n1".to_owned(),
            age_max: Duration::from_hours(1),
            bytes_max: 1 << 20,
            disk_reserve_bytes: Some(0),
        });
        Outputs::with_disk(&LogsSettings::default(), "n1", disk.unwrap())
    };
    let outputs = start();
    outputs.add_notice(&function, None, None, "before");
    outputs.disk().close().await;

    let outputs = start();
    let mut follower = outputs.read(space, id, true);
    outputs.add_notice(&function, None, None, "after");
    // Waits until the file is open.
    let all = outputs.disk().lines(Filter::new(space.clone(), 9)).await;
    assert_eq!(all.unwrap().records.len(), 2);
    for _ in 0..2 {
        outputs.restore(space, id).await;
        assert_eq!(texts(&read_lines(&outputs, &function)), ["before", "after"]);
    }
    let line: Line = serde_json::from_slice(&follower.next().await.unwrap().unwrap()).unwrap();
    assert_eq!(line.text, "after");
    outputs.forget(space, id);
    outputs.restore(space, id).await;
    assert!(read_lines(&outputs, &function).is_empty());
}

#[tokio::test(start_paused = true)]
async fn crash_is_remembered_with_the_last_output_of_its_own_instance() {
    let outputs = outputs(10_000, 100_000);
    let function = function("f");
    let mut crashing = Writer::new(&outputs, &function, "i1", Arc::default());
    let mut other = Writer::new(&outputs, &function, "i2", Arc::default());
    crashing.write(Stream::Stderr, b"no password\n", None);
    other.write(Stream::Stdout, b"working\n", None);
    crashing.log().report_crash(now_us(), "exit code 1");
    let crashes = Vec::from_iter(outputs.recent_crashes().into_values());
    assert_eq!(
        crashes[0].cause,
        "exit code 1; its last output: no password"
    );
    assert_eq!(texts(&read_lines(&outputs, &function))[2], "exit code 1");

    tokio::time::advance(CRASH_WINDOW).await;
    assert!(outputs.recent_crashes().is_empty());
    crashing.log().report_crash(now_us(), "exit code 1");
    outputs.forget(&function.space, &function.function_id);
    assert!(outputs.recent_crashes().is_empty());
}
