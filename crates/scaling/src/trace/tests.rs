//! Traces as programs and spreadsheets write them.

use super::*;

#[track_caller]
fn refuse(text: &str, expected: &str) {
    let error = Trace::parse(text).unwrap_err().to_string();
    assert!(error.contains(expected), "{text:?}: {error}");
}

#[test]
fn calls_are_read_in_order_of_their_begin() {
    let text = "app,func,end_timestamp,duration\nb,f,9.5,4.5\na,f,8,1\nb,f,20,1\n";
    let trace = Trace::parse(text).unwrap();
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
        "\nEnd Timestamp,duration,app,func\r 9.5 ,4.5,b,f\r  \r8,1,a,f\r,,,\r20,1,b,f\r",
        "func,end_timestamp,duration,memory_mb,app\n\"f\",9.5,45E-01,128.0,b\nf,8,1,,a\nf,2.0E+01,1,128,b",
    ] {
        assert_eq!(Trace::parse(other), Ok(trace.clone()), "{other}");
    }
}

#[test]
fn missing_or_repeated_column_is_named() {
    for (text, expected) in [
        ("", "line 1: the column func is missing"),
        ("\nfunc,duration", "line 2: the column end_timestamp is"),
        ("Calls\nfunc,end_timestamp,duration", "line 1: the column"),
        ("func\tend_timestamp\tduration", "commas or semicolons"),
        ("func,end_timestamp,duration\n", "there are no calls"),
        (
            "func,end_timestamp,duration,Duration\nf,1,1,1",
            "duplicate field `duration`",
        ),
    ] {
        refuse(text, expected);
    }
}

#[test]
fn invalid_row_is_named_with_its_line() {
    for (row, expected) in [
        ("f;1", "it has 2 columns, expected 4"),
        (";1;1;1", "func is empty"),
        ("Total;1;1;1", "it looks like a row of totals"),
        ("f;1;-1;1", "duration is \"-1\""),
        ("f;NaN;1;1", "end_timestamp is \"NaN\""),
        ("g;1;1;0", "memory_mb is \"0\""),
        ("f;9;0,5;1", "duration is \"0,5\""),
        ("f;1 800;1;1", "end_timestamp is \"1 800\""),
        ("f;1.79832E+09;1;1", "end_timestamp is \"1.79832E+09\""),
        ("f;1.800;1;1", "1.800 may have a thousands separator"),
        ("g;9;1;1.024", "1.024 may have a thousands separator"),
    ] {
        let text = format!("func;end_timestamp;duration;memory_mb\nf;1;1;1\n\n{row}\n");
        for line_end in ["\n", "\r\n", "\r"] {
            refuse(
                &text.replace('\n', line_end),
                &format!("line 4: {expected}"),
            );
        }
    }
}

#[test]
fn three_decimal_places_are_read_where_the_point_is_unambiguous() {
    for text in [
        "func,end_timestamp,duration\nf,2,1.125",
        "func;end_timestamp;duration\nf;1800.125;1.125",
        "func;end_timestamp;duration\nf;9;0.125\nf;2;1.125",
    ] {
        let trace = Trace::parse(text).unwrap();
        assert_eq!(trace.calls[0].duration.to_string(), "1.125", "{text}");
    }
}
