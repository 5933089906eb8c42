//! Event patterns of EventBridge, which filter the messages of a mapping.

use std::cmp::Ordering;
use std::net::IpAddr;
use std::str::FromStr;

use ipnet::IpNet;
use serde_json::{Map, Value};

/// The maximum depth of a pattern, which bounds recursion. Each dot in a name adds a level.
const DEPTH_MAX: usize = 128;

/// Conditions on the fields of a JSON object, all of which must hold. As in EventBridge, `a.b` names the field `b` in `a`.
#[derive(Debug)]
pub struct Pattern(Vec<Condition>);

#[derive(Debug)]
enum Condition {
    /// One of the rules matches the field.
    Field(String, Vec<Rule>),
    Nested(String, Pattern),
    Or(Vec<Pattern>),
}

#[derive(Debug)]
enum Rule {
    Equals(Value),
    Exists(bool),
    /// Literal parts, with any text between them.
    Glob {
        parts: Vec<String>,
        ignores_case: bool,
    },
    /// Each bound with the results of the comparison that it accepts.
    Numeric(Vec<(&'static [Ordering], f64)>),
    Cidr(IpNet),
    AnythingBut(Vec<Rule>),
}

impl FromStr for Pattern {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let value = serde_json::from_str(text)
            .map_err(|error| format!("the pattern is not JSON: {error}"))?;
        Self::read("the pattern", &value, 0)
    }
}

impl Pattern {
    /// Whether an event without dots in its keys meets all conditions. An array matches if one of its elements does.
    pub(super) fn matches(&self, event: &Value) -> bool {
        if let Some(items) = event.as_array().filter(|items| !items.is_empty()) {
            return items.iter().any(|item| self.matches(item));
        }
        self.0.iter().all(|condition| match condition {
            Condition::Field(name, rules) => {
                rules.iter().any(|rule| rule.matches_field(event.get(name)))
            }
            Condition::Nested(name, pattern) => {
                pattern.matches(event.get(name).unwrap_or(&Value::Null))
            }
            Condition::Or(patterns) => patterns.iter().any(|pattern| pattern.matches(event)),
        })
    }

    /// Whether the pattern refers to the field at this dotted path, or to a field inside it.
    pub(super) fn names(&self, path: &str) -> bool {
        self.0.iter().any(|condition| match condition {
            Condition::Field(name, _) => name == path,
            Condition::Nested(name, pattern) => match path.split_once('.') {
                Some((first, rest)) => name == first && pattern.names(rest),
                None => name == path,
            },
            Condition::Or(patterns) => patterns.iter().any(|pattern| pattern.names(path)),
        })
    }

    /// Whether the pattern refers to a field inside this top-level field.
    pub(super) fn names_inside(&self, field: &str) -> bool {
        self.0.iter().any(|condition| match condition {
            Condition::Field(..) => false,
            Condition::Nested(name, _) => name == field,
            Condition::Or(patterns) => patterns.iter().any(|pattern| pattern.names_inside(field)),
        })
    }

    fn read(name: &str, value: &Value, depth: usize) -> Result<Self, String> {
        let fields = value.as_object().filter(|fields| !fields.is_empty());
        let fields =
            fields.ok_or_else(|| format!("{name} is {value}, expected an object with fields"))?;
        let mut pattern = Self(Vec::new());
        for (name, value) in fields {
            pattern.add(Condition::read(name, value, depth)?);
        }
        Ok(pattern)
    }

    /// Joins the conditions inside one field, so that they must hold for the same element of an array.
    fn add(&mut self, added: Condition) {
        let Condition::Nested(name, inner) = added else {
            self.0.push(added);
            return;
        };
        for condition in &mut self.0 {
            if let Condition::Nested(known, pattern) = condition
                && *known == name
            {
                for condition in inner.0 {
                    pattern.add(condition);
                }
                return;
            }
        }
        self.0.push(Condition::Nested(name, inner));
    }
}

impl Condition {
    fn read(name: &str, value: &Value, depth: usize) -> Result<Self, String> {
        let depth = depth + name.split('.').count();
        if depth > DEPTH_MAX {
            return Err(format!(
                "the pattern has {depth} levels, expected at most {DEPTH_MAX}"
            ));
        }
        let mut parts = name.rsplit('.').map(str::to_owned);
        let last = parts.next().unwrap_or_default();
        let innermost = match value {
            Value::Object(_) => Self::Nested(last, Pattern::read(name, value, depth)?),
            Value::Array(items) if !items.is_empty() && name == "$or" => {
                let patterns = items
                    .iter()
                    .map(|item| Pattern::read("an item of $or", item, depth));
                Self::Or(patterns.collect::<Result<_, _>>()?)
            }
            Value::Array(items) if !items.is_empty() => {
                let rules = items.iter().map(|item| {
                    Rule::read(item).ok_or_else(|| format!("{name} has {item}, expected {RULES}"))
                });
                Self::Field(last, rules.collect::<Result<_, _>>()?)
            }
            _ => {
                return Err(format!(
                    "{name} is {value}, expected an object or a list of rules"
                ));
            }
        };
        Ok(parts.fold(innermost, |inner, part| {
            Self::Nested(part, Pattern(vec![inner]))
        }))
    }
}

const RULES: &str = "a value, or one of prefix, suffix, equals-ignore-case, wildcard, anything-but, numeric, cidr and exists with a valid operand";

impl Rule {
    fn read(rule: &Value) -> Option<Self> {
        match rule {
            Value::Array(_) => None,
            Value::Object(fields) => match only_field(fields)? {
                ("exists", operand) => operand.as_bool().map(Self::Exists),
                ("numeric", operand) => Self::read_numeric(operand.as_array()?),
                ("cidr", operand) => Self::read_cidr(operand.as_str()?),
                ("anything-but", operand) => Self::read_exclusions(operand).map(Self::AnythingBut),
                (operator, operand) => Self::read_text(operator, operand),
            },
            value => Some(Self::Equals(value.clone())),
        }
    }

    fn read_text(operator: &str, operand: &Value) -> Option<Self> {
        let (text, ignores_case) = match (operator, operand) {
            ("prefix" | "suffix", Value::Object(fields)) if fields.len() == 1 => {
                (fields.get("equals-ignore-case")?.as_str()?, true)
            }
            _ => (operand.as_str()?, operator == "equals-ignore-case"),
        };
        let text = if ignores_case {
            text.to_lowercase()
        } else {
            text.to_owned()
        };
        let parts = match operator {
            "equals-ignore-case" => vec![text],
            "prefix" => vec![text, String::new()],
            "suffix" => vec![String::new(), text],
            "wildcard" => split_wildcard(&text)?,
            _ => return None,
        };
        Some(Self::Glob {
            parts,
            ignores_case,
        })
    }

    fn read_exclusions(operand: &Value) -> Option<Vec<Self>> {
        let (operator, values) = match operand {
            Value::Object(fields) => {
                only_field(fields).map(|(operator, values)| (Some(operator), values))?
            }
            values => (None, values),
        };
        let values = match values {
            Value::Array(values) if !values.is_empty() => values.as_slice(),
            value => std::slice::from_ref(value),
        };
        let read = |value: &Value| match operator {
            Some(operator) => Self::read_text(operator, value),
            None => Self::read(value).filter(|rule| matches!(rule, Self::Equals(_))),
        };
        values.iter().map(read).collect()
    }

    fn read_numeric(operands: &[Value]) -> Option<Self> {
        use Ordering::{Equal, Greater, Less};
        let bounds = operands.chunks(2).map(|pair| {
            let accepted: &'static [Ordering] = match pair[0].as_str()? {
                "<" => &[Less],
                "<=" => &[Less, Equal],
                "=" => &[Equal],
                ">=" => &[Greater, Equal],
                ">" => &[Greater],
                _ => return None,
            };
            Some((accepted, pair.get(1)?.as_f64()?))
        });
        let bounds: Vec<_> = bounds.collect::<Option<_>>()?;
        // An empty range would delete every message.
        let is_valid = match bounds[..] {
            [_] => true,
            [([Greater, ..], low), ([Less, ..], high)] => low < high,
            _ => false,
        };
        is_valid.then_some(Self::Numeric(bounds))
    }

    fn read_cidr(text: &str) -> Option<Self> {
        let (address, bits) = text.split_once('/')?;
        let network = IpNet::new(address.parse().ok()?, bits.parse().ok()?);
        network.ok().map(Self::Cidr)
    }

    fn matches_field(&self, field: Option<&Value>) -> bool {
        let has_match = field.is_some_and(|value| self.matches(value));
        has_match != matches!(self, Self::Exists(false))
    }

    /// Rules match leaves only, so for `exists` an object or an empty array is absent.
    fn matches(&self, value: &Value) -> bool {
        match (self, value) {
            (_, Value::Array(items)) => items.iter().any(|item| self.matches(item)),
            (_, Value::Object(_)) => false,
            (Self::Exists(_), _) => true,
            (Self::Equals(Value::Number(one)), Value::Number(other))
                if one.is_f64() || other.is_f64() =>
            {
                one.as_f64() == other.as_f64()
            }
            (Self::Equals(expected), _) => expected == value,
            (Self::AnythingBut(rules), _) => !rules.iter().any(|rule| rule.matches(value)),
            (
                Self::Glob {
                    parts,
                    ignores_case,
                },
                Value::String(text),
            ) => {
                if *ignores_case {
                    matches_glob(parts, &text.to_lowercase())
                } else {
                    matches_glob(parts, text)
                }
            }
            (Self::Numeric(bounds), _) => bounds.iter().all(|(accepted, bound)| {
                let order = value.as_f64().and_then(|number| number.partial_cmp(bound));
                order.is_some_and(|order| accepted.contains(&order))
            }),
            (Self::Cidr(network), Value::String(text)) => text
                .parse()
                .is_ok_and(|address: IpAddr| network.contains(&address)),
            (Self::Glob { .. } | Self::Cidr(..), _) => false,
        }
    }
}

fn only_field(fields: &Map<String, Value>) -> Option<(&str, &Value)> {
    let (name, value) = fields.iter().next().filter(|_| fields.len() == 1)?;
    Some((name.as_str(), value))
}

/// Splits at each `*`. A backslash escapes `*` and itself, and nothing else.
fn split_wildcard(text: &str) -> Option<Vec<String>> {
    let mut parts = vec![String::new()];
    let mut chars = text.chars();
    while let Some(next) = chars.next() {
        match next {
            '*' => parts.push(String::new()),
            '\\' => parts.last_mut()?.push(
                chars
                    .next()
                    .filter(|escaped| matches!(escaped, '*' | '\\'))?,
            ),
            literal => parts.last_mut()?.push(literal),
        }
    }
    Some(parts)
}

fn matches_glob(parts: &[String], text: &str) -> bool {
    let [first, middle @ .., last] = parts else {
        return parts == [text];
    };
    let inner = text
        .strip_prefix(first.as_str())
        .and_then(|rest| rest.strip_suffix(last.as_str()));
    let rest = inner.and_then(|inner| {
        middle
            .iter()
            .try_fold(inner, |rest, part| Some(rest.split_once(part.as_str())?.1))
    });
    rest.is_some()
}

#[cfg(test)]
mod tests;
