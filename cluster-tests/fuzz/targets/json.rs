#![no_main]

fuzz::main!(json);
