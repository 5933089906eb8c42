//! What a conversion tells the user about the differences from Compose.

use std::collections::BTreeSet;

use super::yaml::Location;

#[derive(Debug, Default)]
pub(super) struct Report {
    /// Each message with the places that it applies to.
    notes: Vec<(String, Vec<Location>)>,
    unset: BTreeSet<String>,
    problems: Vec<(Location, String)>,
}

impl Report {
    /// Records a harmless difference.
    pub(super) fn note(&mut self, at: &Location, message: impl Into<String>) {
        let message = message.into();
        match self.notes.iter_mut().find(|(known, _)| *known == message) {
            Some((_, places)) if places.iter().any(|place| place.key == at.key) => {}
            Some((_, places)) => places.push(at.clone()),
            None => self.notes.push((message, vec![at.clone()])),
        }
    }

    /// Records that an unset variable was replaced by an empty string.
    pub(super) fn unset(&mut self, name: &str) {
        self.unset.insert(name.to_owned());
    }

    /// Records something that the application needs and the manifest lacks.
    pub(super) fn problem(&mut self, at: &Location, message: impl Into<String>) {
        self.problems.push((at.clone(), message.into()));
    }

    pub(super) fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        for (message, places) in &self.notes {
            let others: Vec<_> = places[1..].iter().map(|place| &*place.key).collect();
            let mut note = format!("{}: {message}", places[0]);
            if !others.is_empty() {
                note += &format!(" (also {})", others.join(", "));
            }
            notes.push(note);
        }
        if !self.unset.is_empty() {
            let names: Vec<_> = self.unset.iter().map(String::as_str).collect();
            notes.push(format!(
                "these variables have no value, as in Compose: {}",
                names.join(", ")
            ));
        }
        notes
    }

    /// The problems whose key starts with `prefix`.
    pub(super) fn problems(&self, prefix: &str) -> Vec<String> {
        let problems = self.problems.iter();
        problems
            .filter(|(at, _)| at.key.starts_with(prefix))
            .map(|(at, message)| format!("{at}: {message}"))
            .collect()
    }
}
