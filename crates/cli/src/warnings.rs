//! Collects a command's warnings, and prints each one once to stderr.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::console::Console;

/// Warnings of the command itself and of the APIs. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Warnings(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    texts: Vec<String>,
    printed: usize,
}

impl Warnings {
    /// Adds a warning, unless it was added before.
    pub(crate) fn add(&self, text: &str) {
        let texts = &mut self.0.lock().texts;
        if !texts.iter().any(|known| known == text) {
            texts.push(text.to_owned());
        }
    }

    /// Adds a warning for each key to which a repeatable option gives different values.
    pub(crate) fn add_repeated_keys<K: Ord + Display, V: PartialEq>(
        &self,
        flag: &str,
        pairs: &[(K, V)],
    ) {
        let mut seen = BTreeMap::new();
        for (key, value) in pairs {
            if seen
                .insert(key, value)
                .is_some_and(|earlier| earlier != value)
            {
                self.add(&format!(
                    "{flag} sets {key} more than once; only the last value is used"
                ));
            }
        }
    }

    /// Prints the new warnings. Every command does this at its end, and long-running ones also earlier.
    pub(crate) fn print(&self, console: &mut Console<'_>) {
        let mut state = self.0.lock();
        for text in &state.texts[state.printed..] {
            // If the stream is closed, nobody can read the warning.
            let _ = writeln!(console.err, "warning: {text}");
        }
        state.printed = state.texts.len();
    }
}

#[cfg(test)]
mod tests;
