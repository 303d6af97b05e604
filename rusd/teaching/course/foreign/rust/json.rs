//! Just enough JSON for the protocol, so that the course builds without downloading a crate.

use std::fmt::{self, Display, Formatter};
use std::ops::Index;

/// A JSON value.  The protocol's only numbers are non-negative integers.
#[derive(Clone, Debug, PartialEq)]
pub enum Json {
    Null,
    Bool(bool),
    Number(usize),
    Text(String),
    List(Vec<Json>),
    Object(Vec<(String, Json)>),
}

/// Builds an object: `object! {"type": "PreVote", "term": 3}`.
#[macro_export]
macro_rules! object {
    ($($key:literal: $value:expr),* $(,)?) => {
        $crate::Json::Object(vec![$(($key.to_string(), $crate::Json::from($value))),*])
    };
}

impl Json {
    /// Parses a line from the grader, which is valid JSON with no whitespace between tokens.
    pub fn parse(text: &str) -> Json {
        Parser { rest: text }.value()
    }

    /// Returns the number, or 0.
    pub fn number(&self) -> usize {
        match self {
            Json::Number(number) => *number,
            _ => 0,
        }
    }

    pub fn is_true(&self) -> bool {
        matches!(self, Json::Bool(true))
    }

    pub fn text(&self) -> Option<&str> {
        match self {
            Json::Text(text) => Some(text),
            _ => None,
        }
    }

    /// Returns the items of a list, or an empty slice.
    pub fn items(&self) -> &[Json] {
        match self {
            Json::List(items) => items,
            _ => &[],
        }
    }
}

/// `json["term"]` is a field of an object, or `Null`.
impl Index<&str> for Json {
    type Output = Json;

    fn index(&self, key: &str) -> &Json {
        match self {
            Json::Object(fields) => fields.iter().find(|field| field.0 == key).map_or(&Json::Null, |field| &field.1),
            _ => &Json::Null,
        }
    }
}

impl From<bool> for Json {
    fn from(value: bool) -> Json {
        Json::Bool(value)
    }
}

impl From<usize> for Json {
    fn from(value: usize) -> Json {
        Json::Number(value)
    }
}

impl From<&str> for Json {
    fn from(value: &str) -> Json {
        Json::Text(value.to_string())
    }
}

impl<T: Into<Json>> From<Option<T>> for Json {
    fn from(value: Option<T>) -> Json {
        value.map_or(Json::Null, Into::into)
    }
}

impl Display for Json {
    fn fmt(&self, out: &mut Formatter) -> fmt::Result {
        let mut text = String::new();
        self.write(&mut text);
        out.write_str(&text)
    }
}

impl Json {
    /// Appends the value to `out`, several times as fast as a `Formatter` would.
    pub fn write(&self, out: &mut String) {
        match self {
            Json::Null => out.push_str("null"),
            Json::Bool(value) => out.push_str(if *value { "true" } else { "false" }),
            Json::Number(number) => {
                if *number >= 10 {
                    Json::Number(number / 10).write(out);
                }
                out.push((b'0' + (number % 10) as u8).into());
            }
            Json::Text(text) => quote(text, out),
            Json::List(items) => {
                out.push('[');
                for (at, item) in items.iter().enumerate() {
                    out.push_str(if at == 0 { "" } else { "," });
                    item.write(out);
                }
                out.push(']');
            }
            Json::Object(fields) => {
                out.push('{');
                for (at, (key, value)) in fields.iter().enumerate() {
                    out.push_str(if at == 0 { "" } else { "," });
                    quote(key, out);
                    out.push(':');
                    value.write(out);
                }
                out.push('}');
            }
        }
    }
}

fn quote(text: &str, out: &mut String) {
    out.push('"');
    let mut rest = text;
    while let Some(at) = rest.bytes().position(|byte| byte < b' ' || byte == b'"' || byte == b'\\') {
        out.push_str(&format!("{}\\u{:04x}", &rest[..at], rest.as_bytes()[at]));
        rest = &rest[at + 1..];
    }
    out.push_str(rest);
    out.push('"');
}

struct Parser<'a> {
    rest: &'a str,
}

impl<'a> Parser<'a> {
    fn take(&mut self, bytes: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(bytes);
        self.rest = rest;
        taken
    }

    fn skip(&mut self, word: &str) -> bool {
        self.rest.strip_prefix(word).map(|rest| self.rest = rest).is_some()
    }

    fn value(&mut self) -> Json {
        if self.skip("{") {
            let mut fields = Vec::new();
            while !self.skip("}") {
                let key = self.text();
                self.skip(":");
                fields.push((key, self.value()));
                self.skip(",");
            }
            Json::Object(fields)
        } else if self.skip("[") {
            let mut items = Vec::new();
            while !self.skip("]") {
                items.push(self.value());
                self.skip(",");
            }
            Json::List(items)
        } else if self.rest.starts_with('"') {
            Json::Text(self.text())
        } else {
            match self.take(self.rest.bytes().take_while(u8::is_ascii_alphanumeric).count()) {
                "null" => Json::Null,
                "true" => Json::Bool(true),
                "false" => Json::Bool(false),
                digits => Json::Number(digits.parse().expect("a whole number")),
            }
        }
    }

    fn text(&mut self) -> String {
        self.skip("\"");
        let mut text = String::new();
        loop {
            text += self.take(self.rest.bytes().take_while(|byte| !matches!(byte, b'"' | b'\\')).count());
            if self.skip("\"") {
                return text;
            }
            let mut units = Vec::new(); // UTF-16 code units, because one character can take two escapes
            while self.skip("\\") {
                units.push(match self.take(1) {
                    "u" => u16::from_str_radix(self.take(4), 16).expect("four hexadecimal digits"),
                    "b" => 8,
                    "t" => 9,
                    "n" => 10,
                    "f" => 12,
                    "r" => 13,
                    other => other.as_bytes()[0].into(),
                });
            }
            assert!(!units.is_empty(), "a string does not end");
            text += &String::from_utf16_lossy(&units);
        }
    }
}
