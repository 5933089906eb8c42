#![no_main]

fuzz::main!(http_response);
