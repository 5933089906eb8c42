//! Reads YAML into a tree that keeps each value's line, tag and spelling. Errors never quote a line, which may contain
//! a password.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Component, Path, PathBuf};
use std::rc::Rc;

use granit_parser::{Event, Parser, ScalarStyle, Span, Tag};

use crate::Error;

/// The approximate memory that a file may need once its aliases are expanded.
const TREE_BYTES_MAX: usize = 16 << 20;
const NODE_BYTES: usize = 128;
const DEPTH_MAX: usize = 64;

/// A file that values come from.
#[derive(Debug)]
pub(super) struct Source {
    /// The name of the file in messages.
    pub(super) shown: String,
    /// The absolute directory that the file's relative paths start from.
    pub(super) base: PathBuf,
}

/// Where a value was written.
#[derive(Debug, Clone)]
pub(super) struct Location {
    pub(super) source: Rc<Source>,
    pub(super) line: usize,
    /// The key that the value is below, such as `services.web.ports`. It is empty for other values.
    pub(super) key: Rc<str>,
}

#[derive(Debug, Clone)]
pub(super) struct Node {
    pub(super) at: Location,
    pub(super) merge: Merge,
    pub(super) value: Value,
}

pub(super) type Map = BTreeMap<String, Node>;

/// Numbers and booleans stay text, so that `1.10` and `0755` keep their spelling.
#[derive(Debug, Clone)]
pub(super) enum Value {
    Null,
    Text(String),
    List(Vec<Node>),
    Map(Map),
}

/// How a value combines with the value of an earlier file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Merge {
    Combine,
    /// The tag `!override`.
    Replace,
    /// The tag `!reset`.
    Remove,
}

impl Location {
    pub(super) fn new(source: &Rc<Source>, line: usize) -> Self {
        Self {
            source: Rc::clone(source),
            line,
            key: "".into(),
        }
    }

    pub(super) fn error(&self, message: impl fmt::Display) -> Error {
        Error::new(format!("{self}: {message}"))
    }

    pub(super) fn file_and_line(&self) -> String {
        format!("{}:{}", self.source.shown, self.line)
    }

    /// Makes a path that was written here absolute, without following links.
    pub(super) fn resolve(&self, path: &str) -> PathBuf {
        let mut resolved = PathBuf::new();
        for part in self.source.base.join(path).components() {
            if part == Component::ParentDir {
                resolved.pop();
            } else {
                resolved.push(part);
            }
        }
        resolved
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.file_and_line())?;
        if !self.key.is_empty() {
            write!(f, ": {}", self.key)?;
        }
        Ok(())
    }
}

impl Node {
    /// Creates another value at the same location.
    pub(super) fn with(&self, value: Value) -> Self {
        Self {
            at: self.at.clone(),
            merge: Merge::Combine,
            value,
        }
    }

    /// Returns the value of a key, unless it is null.
    pub(super) fn get(&self, key: &str) -> Option<&Self> {
        match &self.value {
            Value::Map(map) => map.get(key).filter(|node| !node.is_null()),
            _ => None,
        }
    }

    pub(super) fn is_null(&self) -> bool {
        matches!(self.value, Value::Null)
    }

    pub(super) fn is_map(&self) -> bool {
        matches!(self.value, Value::Map(_))
    }

    pub(super) fn is_true(&self) -> bool {
        let text = self.text().unwrap_or_default().to_ascii_lowercase();
        matches!(text.as_str(), "true" | "yes" | "on" | "y")
    }

    pub(super) fn text(&self) -> Result<&str, Error> {
        match &self.value {
            Value::Text(text) => Ok(text),
            _ => Err(self.mismatch("a string")),
        }
    }

    /// Returns the string at a key, if there is one.
    pub(super) fn text_at(&self, key: &str) -> Result<Option<&str>, Error> {
        self.get(key).map(Self::text).transpose()
    }

    pub(super) fn required_text_at(&self, key: &str) -> Result<&str, Error> {
        self.text_at(key)?
            .ok_or_else(|| self.at.error(format!("{key} is missing")))
    }

    /// Returns the items of a list. Any other value is a list of one.
    pub(super) fn items(&self) -> &[Self] {
        match &self.value {
            Value::Null => &[],
            Value::List(items) => items,
            Value::Text(_) | Value::Map(_) => std::slice::from_ref(self),
        }
    }

    pub(super) fn items_at(&self, key: &str) -> &[Self] {
        self.get(key).map_or(&[], Self::items)
    }

    pub(super) fn entries(&self) -> Result<Vec<(&str, &Self)>, Error> {
        match &self.value {
            Value::Null => Ok(Vec::new()),
            Value::Map(map) => Ok(map.iter().map(|(key, node)| (key.as_str(), node)).collect()),
            _ => Err(self.mismatch("a mapping")),
        }
    }

    pub(super) fn entries_at(&self, key: &str) -> Result<Vec<(&str, &Self)>, Error> {
        self.get(key).map_or(Ok(Vec::new()), Self::entries)
    }

    pub(super) fn children_mut(&mut self) -> Vec<&mut Self> {
        match &mut self.value {
            Value::Null | Value::Text(_) => Vec::new(),
            Value::List(items) => items.iter_mut().collect(),
            Value::Map(map) => map.values_mut().collect(),
        }
    }

    /// Sets the key that messages about this value and its children name.
    pub(super) fn label(&mut self, key: &Rc<str>) {
        self.at.key = Rc::clone(key);
        for child in self.children_mut() {
            child.label(key);
        }
    }

    fn mismatch(&self, expected: &str) -> Error {
        let found = match self.value {
            Value::Null => "empty",
            Value::Text(_) => "a string",
            Value::List(_) => "a list",
            Value::Map(_) => "a mapping",
        };
        self.at
            .error(format!("the value is {found}, expected {expected}"))
    }
}

/// Returns the documents of a file.
///
/// # Errors
/// When the text is not YAML, repeats a key, or expands beyond the limits.
pub(super) fn parse(source: &Rc<Source>, text: &str) -> Result<Vec<Node>, Error> {
    let mut builder = Builder {
        source,
        events: &mut Parser::new_from_str(text).map(|event| {
            event.map_err(|error| {
                Location::new(source, error.marker().line())
                    .error(format!("invalid YAML: {}", error.info()))
            })
        }),
        anchors: BTreeMap::new(),
        bytes: 0,
    };
    let mut documents = Vec::new();
    while let Some(document) = builder.next_node(0)? {
        documents.push(document);
    }
    documents.retain(|document| !document.is_null());
    Ok(documents)
}

/// Builds nodes from the parser's events.
struct Builder<'a, 'input> {
    source: &'a Rc<Source>,
    events: &'a mut dyn Iterator<Item = Result<(Event<'input>, Span), Error>>,
    /// The anchored nodes with their sizes.
    anchors: BTreeMap<usize, (Node, usize)>,
    bytes: usize,
}

impl Builder<'_, '_> {
    /// Returns `None` at the end of a list, a mapping or the file.
    fn next_node(&mut self, depth: usize) -> Result<Option<Node>, Error> {
        while let Some((event, span)) = self.events.next().transpose()? {
            let at = Location::new(self.source, span.start.line());
            if depth > DEPTH_MAX {
                return Err(at.error(format!("values are nested more than {DEPTH_MAX} deep")));
            }
            let bytes_before = self.bytes;
            let value = match &event {
                Event::SequenceEnd { .. } | Event::MappingEnd { .. } => return Ok(None),
                Event::Alias { anchor_id, .. } => return self.expand(*anchor_id, &at).map(Some),
                Event::Scalar { value, style, .. } => {
                    self.charge(value.len(), &at)?;
                    if value.contains('\0') {
                        return Err(at.error("the value contains a NUL character"));
                    }
                    let is_null = matches!(style, ScalarStyle::Plain { .. })
                        && matches!(value.as_ref(), "" | "~" | "null" | "Null" | "NULL");
                    if is_null {
                        Value::Null
                    } else {
                        Value::Text(value.to_string())
                    }
                }
                Event::SequenceStart { .. } => {
                    let items = std::iter::from_fn(|| self.next_node(depth + 1).transpose());
                    Value::List(items.collect::<Result<_, _>>()?)
                }
                Event::MappingStart { .. } => Value::Map(self.mapping(depth + 1)?),
                _ => continue,
            };
            self.charge(NODE_BYTES, &at)?;
            let merge = match event.tag().map(Tag::suffix) {
                Some("reset") => Merge::Remove,
                Some("override") => Merge::Replace,
                _ => Merge::Combine,
            };
            let node = Node { at, merge, value };
            if let Some(id) = event.anchor_id() {
                let bytes = self.bytes - bytes_before;
                self.charge(bytes, &node.at)?;
                self.anchors.insert(id, (node.clone(), bytes));
            }
            return Ok(Some(node));
        }
        Ok(None)
    }

    fn mapping(&mut self, depth: usize) -> Result<Map, Error> {
        let mut map = Map::new();
        let mut inherited = Vec::new();
        while let Some(key) = self.next_node(depth)? {
            let name = key.text()?;
            let mut node = self
                .next_node(depth)?
                .unwrap_or_else(|| key.with(Value::Null));
            node.at.line = key.at.line;
            if name == "<<" {
                inherited.push(node);
            } else if map.insert(name.to_owned(), node).is_some() {
                return Err(key.at.error(format!("the key {name} appears twice")));
            }
        }
        for parent in inherited.iter().flat_map(Node::items) {
            for (name, node) in parent.entries()? {
                map.entry(name.to_owned()).or_insert_with(|| node.clone());
            }
        }
        Ok(map)
    }

    fn expand(&mut self, id: usize, at: &Location) -> Result<Node, Error> {
        let Some((node, bytes)) = self.anchors.get(&id).cloned() else {
            return Err(at.error("the alias is inside the value that it refers to"));
        };
        self.charge(bytes, at)?;
        Ok(node)
    }

    fn charge(&mut self, bytes: usize, at: &Location) -> Result<(), Error> {
        self.bytes += bytes;
        if self.bytes > TREE_BYTES_MAX {
            return Err(at.error(format!(
                "the file is larger than {} MiB once its aliases are expanded",
                TREE_BYTES_MAX >> 20
            )));
        }
        Ok(())
    }
}

/// Returns the path that leads from the directory `base` to `path`. Both must be absolute.
pub(super) fn relative(base: &Path, path: &Path) -> String {
    let pairs = base.components().zip(path.components());
    let common = pairs.take_while(|(left, right)| left == right).count();
    let ups = base.components().skip(common).map(|_| Component::ParentDir);
    let relative: PathBuf = ups.chain(path.components().skip(common)).collect();
    if relative.as_os_str().is_empty() {
        return ".".to_owned();
    }
    relative.display().to_string()
}
