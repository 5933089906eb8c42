//! Reads numbers with a decimal point or a decimal comma, and with thousands separators.

use super::Error;
use super::table::{Column, Row, Table};

/// Thousands separators that go with either decimal mark: three kinds of spaces, and the apostrophes of Switzerland.
const GROUP_MARKS: [char; 5] = [' ', '\u{a0}', '\u{202f}', '\'', '\u{2019}'];

/// The decimal mark of all numbers of a file. The other mark separates thousands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DecimalMark {
    Point,
    Comma,
}

impl DecimalMark {
    /// Takes the mark of the first number that can be read in one way only.
    ///
    /// # Errors
    /// When there is no such number, but one like `1,234`.
    pub(super) fn detect(table: &Table<'_>) -> Result<Self, Error> {
        let columns = &table.columns;
        let numbers = [Some(columns.end), Some(columns.duration), columns.memory_mb];
        let mut ambiguous = None;
        for row in table.rows() {
            let row = row?;
            for column in numbers.into_iter().flatten() {
                let text = row.text(column);
                // Where commas separate the columns, `1.234` is what programs write.
                let has_mark =
                    text.contains(',') || (text.contains('.') && table.separator != b',');
                match (Self::Point.read(text), Self::Comma.read(text)) {
                    (Some(_), None) => return Ok(Self::Point),
                    (None, Some(_)) => return Ok(Self::Comma),
                    (Some(_), Some(_)) if has_mark && ambiguous.is_none() => {
                        let name = column.name;
                        let whole = text.replace([',', '.'], "");
                        ambiguous = Some(row.error(format!(
                            "{name} is {text:?}, which may have a decimal mark or a thousands separator; write {whole} or {text}0"
                        )));
                    }
                    _ => {}
                }
            }
        }
        ambiguous.map_or(Ok(Self::Point), Err)
    }

    /// Reads a cell as a time in seconds, unless its exponent form has lost whole seconds.
    pub(super) fn timestamp(self, row: &Row<'_>, column: Column) -> Result<f64, Error> {
        let seconds = self.number(row, column, 0.0, 1e12, "seconds")?;
        let name = column.name;
        let text = row.text(column);
        if self.lacks_units_digit(text) {
            return Err(row.error(format!(
                "{name} is {text:?}, which has too few digits for whole seconds; spreadsheets round large numbers to this form, so format the column as a number with all its digits and save the original again"
            )));
        }
        Ok(seconds)
    }

    /// Whether a number has an exponent that is greater than the count of its decimal places.
    fn lacks_units_digit(self, text: &str) -> bool {
        let Some((mantissa, exponent)) = text.split_once(['e', 'E']) else {
            return false;
        };
        let mark = if self == Self::Point { '.' } else { ',' };
        let (_, fraction) = mantissa.split_once(mark).unwrap_or_default();
        let exponent = exponent.parse::<usize>();
        exponent.is_ok_and(|exponent| exponent > fraction.len())
    }

    /// Reads a cell as a number from `min` to `max`.
    pub(super) fn number(
        self,
        row: &Row<'_>,
        column: Column,
        min: f64,
        max: f64,
        unit: &str,
    ) -> Result<f64, Error> {
        let name = column.name;
        let text = row.text(column);
        let (mark, other) = match self {
            Self::Point => ("point", Self::Comma),
            Self::Comma => ("comma", Self::Point),
        };
        let why = match self.read(text) {
            Some(number) if (min..=max).contains(&number) => return Ok(number),
            None if other.read(text).is_some() => {
                format!("but other numbers have a decimal {mark}; use one decimal mark in the file")
            }
            _ => format!("expected a number from {min} to {max}, in {unit}"),
        };
        Err(row.error(format!("{name} is {text:?}, {why}")))
    }

    fn read(self, text: &str) -> Option<f64> {
        let (mark, other) = match self {
            Self::Point => ('.', ','),
            Self::Comma => (',', '.'),
        };
        let (whole, fraction) = text.split_once(mark).unwrap_or((text, ""));
        let group_mark = whole
            .chars()
            .find(|c| *c == other || GROUP_MARKS.contains(c));
        match group_mark {
            None if self == Self::Point => text.parse().ok(),
            None => text.replace(mark, ".").parse().ok(),
            Some(group_mark) if is_grouped(whole, group_mark) => {
                let whole = whole.replace(group_mark, "");
                format!("{whole}.{fraction}").parse().ok()
            }
            Some(_) => None,
        }
    }
}

/// Whether the mark separates digits into thousands.
fn is_grouped(whole: &str, mark: char) -> bool {
    let is_digits = |group: &str| group.bytes().all(|byte| byte.is_ascii_digit());
    let mut groups = whole.split(mark);
    let first = groups.next().unwrap_or_default();
    (1..=3).contains(&first.len())
        && is_digits(first)
        && !first.starts_with('0')
        && groups.all(|group| group.len() == 3 && is_digits(group))
}
