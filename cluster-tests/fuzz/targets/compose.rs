#![no_main]

fuzz::main!(compose);
