#![no_main]

fuzz::main!(gossip);
