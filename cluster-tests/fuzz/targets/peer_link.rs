#![no_main]

fuzz::main!(peer_link);
