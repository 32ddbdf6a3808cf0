//! The patterns in a scope: percent-encoded text with the wildcard `*` and `{variables}`.

use std::borrow::Cow;
use std::fmt;

use bellwether_protocol::names::NAME_BYTES_MAX;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

/// Stands for `{vhost}`, whose value differs between checks. No name has a control character.
const VHOST: &str = "\0";

const SYNTAX: &AsciiSet = &CONTROLS.add(b'%').add(b'*').add(b'/').add(b'{').add(b' ');

/// Looks up the value of a variable.
pub(crate) type Variables<'a> = &'a dyn Fn(&str) -> Option<&'a str>;

/// The literal texts between the wildcards. There is at least one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Glob(Vec<String>);

impl Glob {
    /// Variables are expanded after the wildcards have been found, so that their values stay text.
    pub fn parse(pattern: &str, variables: Variables) -> Result<Glob, &'static str> {
        let mut literals = Vec::new();
        let mut bytes = 0;
        for part in pattern.split('*') {
            let literal = expand(part, variables)?;
            bytes += literal.len().max(1);
            if bytes > NAME_BYTES_MAX + 2 {
                return Err("a pattern is longer than any name");
            }
            literals.push(literal);
        }
        Ok(Glob(literals))
    }

    pub fn matches_everything(&self) -> bool {
        self.0.len() > 1 && self.0.iter().all(String::is_empty)
    }

    /// Whether the whole of `name` matches. The search never backtracks.
    pub fn matches(&self, vhost: &str, name: &str) -> bool {
        let mut literals = self.literals(vhost);
        let Some(rest) = literals.next().and_then(|first| name.strip_prefix(&*first)) else {
            return false;
        };
        let Some(last) = literals.next_back() else { return rest.is_empty() };
        let Some(middle) = rest.strip_suffix(&*last) else { return false };
        literals.try_fold(middle, |rest, literal| Some(rest.split_once(&*literal)?.1)).is_some()
    }

    pub fn to_regex(&self, vhost: &str) -> String {
        self.literals(vhost).map(|text| regex_syntax::escape(&text)).collect::<Vec<_>>().join(".*")
    }

    fn literals(&self, vhost: &str) -> impl DoubleEndedIterator<Item = Cow<'_, str>> {
        self.0.iter().map(move |literal| match literal.contains(VHOST) {
            true => Cow::Owned(literal.replace(VHOST, vhost)),
            false => Cow::Borrowed(literal.as_str()),
        })
    }
}

impl fmt::Display for Glob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let encoded = self.0.iter().map(|text| utf8_percent_encode(text, SYNTAX).to_string());
        f.write_str(&encoded.collect::<Vec<_>>().join("*").replace("%00", "{vhost}"))
    }
}

fn expand(mut text: &str, variables: Variables) -> Result<String, &'static str> {
    // An empty value would turn `{team}*` into `*`.
    let is_name = |value: &&str| {
        (1..=NAME_BYTES_MAX).contains(&value.len()) && !value.contains(char::is_control)
    };
    let mut literal = String::new();
    while let Some((before, rest)) = text.split_once('{')
        && let Some((variable, after)) = rest.split_once('}')
    {
        literal += &decode(before)?;
        literal += match variable {
            "vhost" => VHOST,
            _ => variables(variable).filter(is_name).ok_or("a variable has no usable value")?,
        };
        text = after;
    }
    literal += &decode(text)?;
    Ok(literal)
}

fn decode(text: &str) -> Result<Cow<'_, str>, &'static str> {
    let decoded = percent_decode_str(text).decode_utf8().ok();
    decoded
        .filter(|text| !text.contains(char::is_control))
        .ok_or("a pattern is not printable UTF-8")
}
