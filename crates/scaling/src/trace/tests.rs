//! Traces as programs and spreadsheets write them.

use super::*;

#[track_caller]
fn refuse(text: &str, expected: &str) {
    let error = Trace::parse(text.as_bytes()).unwrap_err().to_string();
    assert!(error.contains(expected), "{text:?}: {error}");
}

#[test]
fn calls_are_read_in_order_of_their_begin() {
    let text = "app,func,end_timestamp,duration\nb,f,9.5,4.5\na,f,8,1\nb,f,20,1\n";
    let trace = Trace::parse(text.as_bytes()).unwrap();
    let call = |function, start, duration| Call {
        function,
        start,
        duration,
    };
    assert_eq!(
        trace.calls,
        [call(0, 0.0, 4.5), call(1, 2.0, 1.0), call(0, 14.0, 1.0)]
    );
    assert_eq!(trace.memory_mb, [MEMORY_MB, MEMORY_MB]);
    for other in [
        "Duration;FUNC;APP;end_timestamp\r\n4.5;f;b;9.5\r\n1;f;a;8\r\n1;f;b;20",
        "\nend_timestamp\tduration\tapp\tfunc\n 9.5\t4.5\tb\tf\n  \n8\t1\ta\tf\n\t\t\t\n20\t1\tb\tf\n",
        "func,end_timestamp,duration,memory_mb,app\n\"f\",9.5,4.5,128,b\nf,8,1,128,a\nf,20,1,128,b",
    ] {
        assert_eq!(Trace::parse(other.as_bytes()), Ok(trace.clone()), "{other}");
    }
}

#[test]
fn text_that_is_no_trace_is_refused() {
    refuse("", "there are no calls");
    refuse("func,end_timestamp,duration\n", "there are no calls");
    refuse(
        "func,duration\nf,1",
        "column end_timestamp is missing; the columns are func, duration",
    );
    let header = "func,end_timestamp,duration,memory_mb\n";
    let refuse_line =
        |line: &str, expected: &str| refuse(&format!("{header}f,1,1,1\n{line}"), expected);
    refuse(
        "\n\nfunc,end_timestamp,duration\nf,x,1",
        "line 4: end_timestamp is \"x\"",
    );
    refuse_line("f,1", "line 3: it has 2 columns, expected 4");
    refuse_line(",1,1,1", "line 3: func is empty");
    refuse_line("f,1,-1,1", "line 3: duration is \"-1\"");
    refuse_line("f,NaN,1,1", "line 3: end_timestamp is \"NaN\"");
    refuse(
        "func,end_timestamp,duration,memory_mb\nf,1,1,0",
        "line 2: memory_mb is \"0\"",
    );
    refuse(",,,\n;;\n", "there are no calls");
    refuse(
        "My calls\nfunc;End;duration\nf;1;1",
        "column end_timestamp is missing; the columns are func, End, duration",
    );
    for workbook in [b"PK\x03\x04", b"\xD0\xCF\x11\xE0"] {
        assert_eq!(Trace::parse(workbook), Err(Error::Workbook));
    }
}

#[test]
fn files_of_spreadsheets_give_the_same_trace() {
    let plain = "func,end_timestamp,duration\nf,1800.125,0.25\ng,12345,1.125\n";
    let trace = Trace::parse(plain.as_bytes()).unwrap();
    let durations: Vec<_> = trace.calls.iter().map(|call| call.duration).collect();
    assert_eq!(durations, [0.25, 1.125]);
    let commas = plain.replace(',', ";").replace('.', ",");
    for text in [
        format!("Calls of May,,\n,,\n{plain}"),
        format!("# Exported: 2026-05-01; by \"ops\n\n{plain}"),
        format!("Function,Times,\n{plain},,\n,,\n"),
        format!("\u{feff}sep=,\r\n{}", plain.replace('\n', "\r\n")),
        format!("sep=;\nCalls, by function, in May, 2026\n{commas}"),
        format!("\"SEP=:\"\n{}", plain.replace(',', ":")),
        plain.replace('\n', "\r"),
        plain.replace("func,end_timestamp", "FUNC, End Timestamp "),
        plain.replace("1800.125", "\"1,800.125\""),
        plain.replace("12345", "\"12,345\""),
        plain.replace("0.25", "2.5E-01"),
        commas.replace(';', "\t"),
        commas.replace("1800", "1.800").replace("12345", "12.345"),
        commas
            .replace("1800", "1\u{a0}800")
            .replace("12345", "12 345"),
        "func,end_timestamp,duration\nf,\"1800,125\",\"0,25\"\ng,12345,\"1,125\"".to_owned(),
        "\"my\nnote\";func;end_timestamp;duration\n;f;1'800.125;0.25\n;g;12345;1.125".to_owned(),
        commas,
    ] {
        assert_eq!(Trace::parse(text.as_bytes()), Ok(trace.clone()), "{text}");
    }
    let code_page = b"func;end_timestamp;duration\n\xe4;1\xa0800,125;0,25\n\xf6;12345;1,125";
    assert_eq!(Trace::parse(code_page), Ok(trace));
}

#[test]
fn later_number_decides_the_decimal_mark() {
    let first_duration = |lines: &str| {
        let trace = Trace::parse(format!("func;end_timestamp;duration\n{lines}").as_bytes());
        trace.unwrap().calls[0].duration.to_string()
    };
    assert_eq!(first_duration("f;2000;1,125\nf;9000;0,5"), "1.125");
    assert_eq!(first_duration("f;2000;1,125\nf;9000;0.5"), "1125");
    assert_eq!(first_duration("f;2000;1.125\nf;9000;0,5"), "1125");
    assert_eq!(first_duration("f;2000;1.125\nf;9000;0.5"), "1.125");
    let trace = Trace::parse(b"func,end_timestamp,duration\nf,2,1.125").unwrap();
    assert_eq!(trace.calls[0].duration.to_string(), "1.125");
}

#[test]
fn ambiguous_input_is_refused_with_its_cause() {
    let commas = "func,end_timestamp,duration\n";
    let semicolons = "func;end_timestamp;duration\n";
    let either = "a decimal mark or a thousands separator; write 1234 or";
    refuse(
        &format!("{semicolons}f;1,234;1"),
        &format!("{either} 1,2340"),
    );
    refuse(
        &format!("{semicolons}f;1.234;1"),
        &format!("{either} 1.2340"),
    );
    refuse(
        &format!("{commas}f,9,\"1,234\""),
        "line 2: duration is \"1,234\", which",
    );
    refuse(
        &format!("{semicolons}f;9,5;1\nf;12;0.5"),
        "line 3: duration is \"0.5\", but other numbers have a decimal comma",
    );
    refuse(
        &format!("{semicolons}f;1.23.4;1"),
        "expected a number from 0",
    );
    refuse(
        &format!("{commas}f,9,5,1"),
        "a value with a comma needs quotes",
    );
    refuse(
        &format!("{commas}f,1,1\nf,2,1\nTotal,3,2\n,,\n"),
        "line 4: it looks like a row of totals",
    );
    refuse(
        "func,end_timestamp,duration,Duration\nf,1,1,1000",
        "several columns are named duration",
    );
}

#[test]
fn timestamp_has_whole_seconds() {
    let trace = |end: &str| format!("func;end_timestamp;duration\nf;{end};1");
    refuse(&trace("26.12.2026 10:00:00"), "1000000000000, in seconds");
    for rounded in ["1,79832E+09", "1.79832e9", "1,79832001E+09", "2E+09"] {
        refuse(&trace(rounded), "too few digits for whole seconds");
    }
    for exact in ["1,798320001E+09", "1.7983200015e9", "2.5E-01", "5E+00"] {
        assert!(Trace::parse(trace(exact).as_bytes()).is_ok(), "{exact}");
    }
}

#[test]
fn function_may_be_named_total() {
    for lines in ["total,1,1", "f,1,1\ntotal,2,1\nf,3,1\ntotal,4,1"] {
        let text = format!("func,end_timestamp,duration\n{lines}");
        let trace = Trace::parse(text.as_bytes()).unwrap();
        assert_eq!(trace.calls.len(), lines.lines().count());
    }
}

#[test]
fn error_names_the_line_of_the_file() {
    let text = "sep=;\nCalls\n\nfunc;end_timestamp;duration\nf;1;1\n\nf;x;1\n";
    for line_end in ["\n", "\r\n", "\r"] {
        refuse(&text.replace('\n', line_end), "line 7: end_timestamp");
    }
}
