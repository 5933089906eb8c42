#![no_main]

fuzz::main!(http_request);
