#![no_main]

fuzz::main!(layer);
