#![no_main]

fuzz::main!(zip_archive);
