#![no_main]

fuzz::main!(signature);
