//! What all targets share: their description, and the notation for long inputs.

use std::fs;
use std::path::Path;

/// The longest input after [`expand`]: above the limits of heads, chunked bodies and gossip messages.
const EXPANDED_BYTES_MAX: usize = 160 * 1024;

/// A parser with the properties that it must have.
#[derive(Debug)]
pub struct Target {
    /// Panics if an input violates a property. Returns whether the parser accepted it.
    pub check: fn(&[u8]) -> bool,
    /// The first inputs, each with whether it is accepted.
    pub(crate) seeds: fn() -> Vec<(bool, Vec<u8>)>,
    /// Words that the fuzzer inserts.
    pub(crate) words: &'static [&'static str],
}

/// Defines the program for the `TARGET` of a module.
#[macro_export]
macro_rules! main {
    ($module:ident) => {
        libfuzzer_sys::fuzz_target!(init: $crate::$module::TARGET.write_inputs(), |input| {
            ($crate::$module::TARGET.check)(input);
        });
    };
}

impl Target {
    /// Writes seeds and dictionary into the directory `FUZZ_DIR`, if that is set.
    pub fn write_inputs(&self) {
        let Some(dir) = std::env::var_os("FUZZ_DIR") else {
            return;
        };
        let write = |name: &str, content: &[u8]| {
            fs::write(Path::new(&dir).join(name), content).expect("FUZZ_DIR is writable");
        };
        for (index, (_, seed)) in (self.seeds)().iter().enumerate() {
            write(&format!("corpus/seed-{index}"), seed);
        }
        let mut dictionary = String::new();
        for word in self.words.iter().chain(&["{99*", "{1024*", "{16384*", "}"]) {
            let escaped: String = word.bytes().map(|byte| format!("\\x{byte:02x}")).collect();
            dictionary += &format!("\"{escaped}\"\n");
        }
        write("dictionary", dictionary.as_bytes());
    }
}

/// Replaces `{3*ab}` with `ababab`, so that short inputs reach large limits.
pub(crate) fn expand(mut input: &[u8]) -> Vec<u8> {
    let mut expanded = Vec::with_capacity(input.len());
    while let [first, rest @ ..] = input {
        input = rest;
        if *first == b'{'
            && let Some((count, text, after)) = read_repetition(rest)
        {
            let room = EXPANDED_BYTES_MAX.saturating_sub(expanded.len());
            expanded.extend(text.repeat(count.min(room / text.len().max(1))));
            input = after;
        } else {
            expanded.push(*first);
        }
    }
    expanded
}

fn read_repetition(input: &[u8]) -> Option<(usize, &[u8], &[u8])> {
    let digits = input.iter().position(|byte| !byte.is_ascii_digit())?;
    let count = str::from_utf8(&input[..digits]).ok()?.parse().ok()?;
    let (text, after) = split_at_byte(input[digits..].strip_prefix(b"*")?, b'}');
    Some((count, text, after))
}

/// The bytes before and after the first separator. Without one, nothing is after it.
pub(crate) fn split_at_byte(bytes: &[u8], separator: u8) -> (&[u8], &[u8]) {
    let mut parts = bytes.splitn(2, |byte| *byte == separator);
    let before = parts.next().unwrap_or_default();
    (before, parts.next().unwrap_or_default())
}

/// Seeds from text, in which `|` stands for a line end.
pub(crate) fn text_seeds(seeds: &[(bool, &str)], line_end: &str) -> Vec<(bool, Vec<u8>)> {
    let bytes = |text: &str| text.replace('|', line_end).into_bytes();
    let seeds = seeds.iter();
    seeds.map(|seed| (seed.0, bytes(seed.1))).collect()
}

/// Runs a future that needs no I/O driver.
pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().build();
    runtime.expect("a runtime starts").block_on(future)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repetitions_are_expanded_within_the_limit() {
        assert_eq!(expand(b"a{3*bc}{d}{2*}{1e"), b"abcbcbc{d}{1e");
        assert_eq!(expand(b"{999999999*a}{9*b}").len(), EXPANDED_BYTES_MAX);
    }

    #[test]
    fn seeds_pass_their_targets() {
        for target in [
            crate::compose::TARGET,
            crate::gossip::TARGET,
            crate::http_request::TARGET,
            crate::http_response::TARGET,
            crate::json::TARGET,
            crate::layer::TARGET,
            crate::peer_link::TARGET,
            crate::signature::TARGET,
            crate::zip_archive::TARGET,
        ] {
            for (is_accepted, seed) in (target.seeds)() {
                let text = seed.escape_ascii();
                assert_eq!((target.check)(&seed), is_accepted, "{text}");
            }
        }
    }
}
