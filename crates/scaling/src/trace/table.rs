//! Finds the table in the text of a trace: its header, separator, columns and rows.

use csv::StringRecord;

use super::Error;

/// The number of lines with text in which the header is searched.
const HEADER_LINES_MAX: usize = 100;
/// Maximum header size. Also bounds an unclosed quote in a title row.
const HEADER_BYTES_MAX: usize = 64 << 10;
/// How many characters of a header an error shows.
const SHOWN_MAX: usize = 200;

const REQUIRED: [&str; 3] = ["func", "end_timestamp", "duration"];
const LINE_ENDS: [char; 2] = ['\r', '\n'];

/// The table of a file.
pub(super) struct Table<'a> {
    text: &'a str,
    /// The offset of the header in `text`.
    start: usize,
    width: usize,
    pub(super) separator: u8,
    pub(super) columns: Columns,
}

/// The columns that a trace uses.
pub(super) struct Columns {
    app: Option<Column>,
    func: Column,
    pub(super) end: Column,
    pub(super) duration: Column,
    pub(super) memory_mb: Option<Column>,
}

#[derive(Clone, Copy)]
pub(super) struct Column {
    pub(super) name: &'static str,
    index: usize,
}

/// A row below the header.
pub(super) struct Row<'a> {
    record: StringRecord,
    text: &'a str,
    /// The offset of the row in `text`.
    start: usize,
}

impl<'a> Table<'a> {
    /// Takes the first line with all required columns as the header. Without one, the error describes the closest line.
    pub(super) fn find(text: &'a str) -> Result<Self, Error> {
        let mut separators = vec![b',', b';', b'\t'];
        let mut closest = StringRecord::new();
        let mut closest_score = (0, 0);
        for (start, line) in lines(text).take(HEADER_LINES_MAX) {
            if let Some(separator) = declared_separator(line) {
                separators.insert(0, separator);
                continue;
            }
            let bytes = &text.as_bytes()[start..text.len().min(start + HEADER_BYTES_MAX)];
            for separator in separators.iter().copied() {
                let Ok(header) = reader(bytes, separator).headers().cloned() else {
                    continue;
                };
                let names = header.iter().map(normalize);
                let names: Vec<_> = names.filter(|name| !name.is_empty()).collect();
                let required = REQUIRED.into_iter().map(normalize);
                let found = required.filter(|name| names.contains(name)).count();
                if found == REQUIRED.len() {
                    return Ok(Self {
                        text,
                        start,
                        width: header.len(),
                        separator,
                        columns: Columns::find(&header)?,
                    });
                }
                if (found, names.len()) > closest_score {
                    (closest, closest_score) = (header, (found, names.len()));
                }
            }
        }
        let missing = Columns::find(&closest).err();
        Err(missing
            .filter(|_| !closest.is_empty())
            .unwrap_or(Error::Empty))
    }

    /// The rows that are not empty.
    pub(super) fn rows(&self) -> impl Iterator<Item = Result<Row<'a>, Error>> {
        let bytes = &self.text.as_bytes()[self.start..];
        let records = reader(bytes, self.separator).into_records();
        records.filter_map(move |record| self.row(record).transpose())
    }

    fn row(&self, record: csv::Result<StringRecord>) -> Result<Option<Row<'a>>, Error> {
        let record = record.map_err(|error| Error::Line {
            line: line_at(self.text, self.offset(error.position())),
            why: error.to_string(),
        })?;
        if record.iter().all(str::is_empty) {
            return Ok(None);
        }
        let len = record.len();
        let width = self.width;
        let row = Row {
            start: self.offset(record.position()),
            text: self.text,
            record,
        };
        if len == width {
            return Ok(Some(row));
        }
        let hint = if len > width && self.separator == b',' {
            "; a value with a comma needs quotes, or semicolons between the columns"
        } else {
            ""
        };
        Err(row.error(format!("it has {len} columns, expected {width}{hint}")))
    }

    fn offset(&self, position: Option<&csv::Position>) -> usize {
        let byte = position.map_or(0, csv::Position::byte);
        self.start + usize::try_from(byte).expect("it is an offset in a text in memory")
    }
}

impl Columns {
    fn find(header: &StringRecord) -> Result<Self, Error> {
        let find = |name: &'static str| {
            let wanted = normalize(name);
            let mut indexes =
                (0..header.len()).filter(|index| normalize(&header[*index]) == wanted);
            let first = indexes.next();
            match indexes.next() {
                Some(_) => Err(Error::RepeatedColumn(name)),
                None => Ok(first.map(|index| Column { name, index })),
            }
        };
        let require = |name: &'static str| -> Result<Column, Error> {
            find(name)?.ok_or_else(|| {
                let columns = header.iter().collect::<Vec<_>>().join(", ");
                Error::Column(name, columns.chars().take(SHOWN_MAX).collect())
            })
        };
        let [func, end, duration] = REQUIRED.map(require);
        Ok(Self {
            app: find("app")?,
            func: func?,
            end: end?,
            duration: duration?,
            memory_mb: find("memory_mb")?,
        })
    }

    /// The application and the name of the called function.
    pub(super) fn function(&self, row: &Row<'_>) -> Result<(String, String), Error> {
        let app = self.app.map_or("", |column| row.text(column));
        match row.text(self.func) {
            "" => Err(row.error("func is empty, expected the name of a function".to_owned())),
            func => Ok((app.to_owned(), func.to_owned())),
        }
    }
}

impl Row<'_> {
    pub(super) fn text(&self, column: Column) -> &str {
        self.record.get(column.index).unwrap_or_default()
    }

    /// Whether it begins with the label that spreadsheets give to a row of sums.
    pub(super) fn is_total(&self) -> bool {
        let label = normalize(self.record.get(0).unwrap_or_default());
        matches!(label.as_str(), "total" | "totals" | "grandtotal")
    }

    pub(super) fn error(&self, why: String) -> Error {
        let line = line_at(self.text, self.start);
        Error::Line { line, why }
    }
}

fn reader(bytes: &[u8], separator: u8) -> csv::Reader<&[u8]> {
    csv::ReaderBuilder::new()
        .delimiter(separator)
        .trim(csv::Trim::All)
        // Empty lines may have fewer columns.
        .flexible(true)
        .from_reader(bytes)
}

/// The lines that have text, with their offsets.
fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut end = 0;
    text.split_inclusive(LINE_ENDS).filter_map(move |line| {
        let start = end;
        end += line.len();
        (!line.trim().is_empty()).then_some((start, line))
    })
}

/// The separator that a line such as `sep=;` declares to Excel.
fn declared_separator(line: &str) -> Option<u8> {
    let (key, rest) = line.trim_start_matches('"').split_once('=')?;
    let separator = rest.bytes().next().filter(u8::is_ascii)?;
    key.eq_ignore_ascii_case("sep").then_some(separator)
}

/// Makes `End Timestamp` equal to `end_timestamp`.
fn normalize(name: &str) -> String {
    let letters = name.chars().filter(|c| c.is_alphanumeric());
    letters.map(|c| c.to_ascii_lowercase()).collect()
}

/// The number of the first line with text from an offset on. The CSV reader's own numbers are wrong after CR and after empty lines.
fn line_at(text: &str, offset: usize) -> u64 {
    let rest = text.get(offset..).unwrap_or_default();
    let before = &text[..text.len() - rest.trim_start_matches(LINE_ENDS).len()];
    let ends = before.matches(LINE_ENDS).count() - before.matches("\r\n").count();
    u64::try_from(ends + 1).expect("usize has 64 bits at most")
}
