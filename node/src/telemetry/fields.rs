//! Formats fields for the text log, which may contain untrusted input from clients and functions.

use std::fmt;

use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};

/// Escapes control characters, and indents continuation lines so that they cannot pass for log entries.
pub(super) struct PrintableFields;

impl<'w> FormatFields<'w> for PrintableFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'w>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&support::printable::text(&text).replace('\n', "\n  "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn field_cannot_control_the_terminal_or_forge_an_entry() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let log = tracing_subscriber::fmt()
            .fmt_fields(PrintableFields)
            .with_writer(file.reopen().unwrap());
        tracing::subscriber::with_default(log.finish(), || tracing::warn!(path = %"\x1b[2J\nb"));
        let text = std::fs::read_to_string(file).unwrap();
        assert!(text.ends_with("path=\\u001b[2J\n  b\n"), "{text}");
    }
}
