//! A function for the tests, compiled by `rustc` alone and linked statically, so that an image holds nothing else.

use std::ffi::{CString, c_char};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream, ToSocketAddrs};
use std::time::Duration;

fn main() {
    match std::env::args().nth(1).as_deref() {
        Some("http") => serve(),
        Some("stdio") => run_once(),
        Some("xattr") => access_attribute(),
        Some("silent") => std::thread::sleep(Duration::from_mins(10)),
        Some("fail") => {
            eprintln!("this function does not come up");
            std::process::exit(3);
        }
        Some("write") => match std::fs::write("/file", "x") {
            Ok(()) => serve(),
            Err(error) => {
                eprintln!("writing /file: {error}");
                std::process::exit(4);
            }
        },
        other => panic!("unknown mode {other:?}"),
    }
}

/// `xattr PATH NAME HEX` sets an extended attribute, and `xattr PATH NAME` prints it in hexadecimal.
fn access_attribute() {
    extern "C" {
        fn setxattr(
            path: *const c_char,
            name: *const c_char,
            value: *const u8,
            len: usize,
            flags: i32,
        ) -> i32;
        fn getxattr(path: *const c_char, name: *const c_char, value: *mut u8, len: usize) -> isize;
    }
    let args: Vec<String> = std::env::args().skip(2).collect();
    let path = CString::new(args[0].as_str()).expect("a path");
    let name = CString::new(args[1].as_str()).expect("a name");
    if let Some(hex) = args.get(2) {
        let byte =
            |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).expect("hexadecimal digits");
        let value: Vec<u8> = (0..hex.len()).step_by(2).map(byte).collect();
        // SAFETY: The strings end with a zero, and the length is the buffer's.
        let result =
            unsafe { setxattr(path.as_ptr(), name.as_ptr(), value.as_ptr(), value.len(), 0) };
        assert!(result == 0, "{}", std::io::Error::last_os_error());
        return;
    }
    let mut value = [0; 64];
    // SAFETY: As above.
    let len = unsafe {
        getxattr(
            path.as_ptr(),
            name.as_ptr(),
            value.as_mut_ptr(),
            value.len(),
        )
    };
    assert!(len >= 0, "{}", std::io::Error::last_os_error());
    for byte in &value[..len as usize] {
        print!("{byte:02x}");
    }
    println!();
}

fn serve() {
    let port = std::env::var("PORT")
        .expect("PORT is set")
        .parse::<u16>()
        .expect("PORT is a number");
    let listener = TcpListener::bind(("0.0.0.0", port)).expect("the port is free");
    println!("listening");
    for stream in listener.incoming().flatten() {
        std::thread::spawn(move || serve_connection(stream));
    }
}

fn serve_connection(mut stream: TcpStream) {
    let mut reader = BufReader::new(stream.try_clone().expect("a socket can be cloned"));
    loop {
        let mut head = String::new();
        let mut length = 0;
        loop {
            let mut line = String::new();
            if reader.read_line(&mut line).unwrap_or(0) == 0 {
                return;
            }
            if line == "\r\n" {
                break;
            }
            if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
                length = value.trim().parse().expect("a length");
            }
            head.push_str(&line);
        }
        let mut body = vec![0; length];
        if reader.read_exact(&mut body).is_err() {
            return;
        }
        let (status, answer) = answer(&head, &String::from_utf8_lossy(&body));
        let head = format!(
            "HTTP/1.1 {status}\r\ncontent-type: text/plain\r\ncontent-length: {}\r\n\r\n",
            answer.len()
        );
        if stream
            .write_all(head.as_bytes())
            .and_then(|()| stream.write_all(answer.as_bytes()))
            .is_err()
        {
            return;
        }
    }
}

fn answer(head: &str, body: &str) -> (&'static str, String) {
    let (command, rest) = body.split_once(' ').unwrap_or((body, ""));
    match command {
        "headers" => ("200 OK", head.to_owned()),
        "env" => (
            "200 OK",
            std::env::vars()
                .map(|(name, value)| format!("{name}={value}\n"))
                .collect(),
        ),
        "read" => (
            "200 OK",
            std::fs::read_to_string(rest).expect("the file is text"),
        ),
        "pid" => ("200 OK", std::process::id().to_string()),
        "fail" => ("500 Internal Server Error", rest.to_owned()),
        "print" => {
            println!("{rest}");
            eprintln!("{rest}");
            ("200 OK", String::new())
        }
        "count" => {
            let lines: usize = rest.parse().expect("a number");
            for line in 0..lines {
                println!("line {line} {}", "x".repeat(100));
            }
            ("200 OK", String::new())
        }
        "write" => {
            let (mebibytes, path) = rest.split_once(' ').expect("a size and a path");
            let mebibytes: usize = mebibytes.parse().expect("a number");
            let written = std::fs::File::create(path).and_then(|mut file| {
                (0..mebibytes).try_for_each(|_| file.write_all(&[1; 1 << 20]))
            });
            (
                "200 OK",
                written.map_or_else(|error| error.to_string(), |()| "written".to_owned()),
            )
        }
        "sleep" => {
            std::thread::sleep(Duration::from_millis(rest.parse().expect("milliseconds")));
            ("200 OK", String::new())
        }
        "exit" => std::process::exit(rest.parse().expect("a code")),
        "eat" => {
            let mebibytes: usize = rest.parse().expect("a number");
            (
                "200 OK",
                std::hint::black_box(vec![1_u8; mebibytes << 20])
                    .len()
                    .to_string(),
            )
        }
        "connect" => {
            let address = rest
                .to_socket_addrs()
                .expect("an address")
                .next()
                .expect("an address");
            match TcpStream::connect_timeout(&address, Duration::from_millis(500)) {
                Ok(_) => ("200 OK", "connected".to_owned()),
                Err(error) => ("200 OK", format!("refused: {error}")),
            }
        }
        "spawn" => {
            // A grandchild in a session of its own, which outlives this process unless the guard finds it.
            let child = std::process::Command::new("setsid")
                .arg("sleep")
                .arg(rest)
                .spawn()
                .expect("setsid runs");
            ("200 OK", child.id().to_string())
        }
        _ => ("200 OK", body.to_owned()),
    }
}

fn run_once() {
    let mut input = String::new();
    std::io::stdin()
        .read_to_string(&mut input)
        .expect("the payload is text");
    let (command, rest) = input.split_once(' ').unwrap_or((&input, ""));
    match command {
        "exit" => {
            eprintln!("boom");
            std::process::exit(rest.parse().expect("a code"));
        }
        "sleep" => std::thread::sleep(Duration::from_millis(rest.parse().expect("milliseconds"))),
        // Simultaneous writes to both streams may arrive in any order.
        "talk" => {
            println!("one");
            std::thread::sleep(Duration::from_millis(200));
            eprintln!("two");
            std::thread::sleep(Duration::from_millis(200));
            println!("three");
            match rest {
                "and fail" => std::process::exit(7),
                "and stay" => std::thread::sleep(Duration::from_mins(10)),
                _ => {}
            }
        }
        "flood" => loop {
            println!("{}", "x".repeat(1000));
        },
        "eat" => {
            let mebibytes: usize = rest.parse().expect("a number");
            let eaten = std::hint::black_box(vec![1_u8; mebibytes << 20]);
            std::thread::sleep(Duration::from_secs(30));
            println!("{}", eaten.len());
        }
        _ => {
            eprintln!("noted");
            print!("{}", input.to_uppercase());
        }
    }
}
