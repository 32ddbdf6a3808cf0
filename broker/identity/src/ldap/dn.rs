//! Distinguished names (RFC 4514), parsed so that two spellings of one name compare as equal.

use std::collections::BTreeSet;

/// An attribute and its value, unescaped. Only ASCII is folded to lower case: servers differ on the
/// rest, and two groups must never be taken for one.
type Assertion = (Vec<u8>, Vec<u8>);

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Dn(Vec<BTreeSet<Assertion>>);

#[derive(Clone, Copy, PartialEq)]
enum Byte {
    Plain(u8),
    Escaped(u8),
}

impl Dn {
    pub fn parse(text: &str) -> Option<Dn> {
        let bytes = unescape(text)?;
        let components = bytes.split(|byte| *byte == Byte::Plain(b',')).map(|component| {
            component.split(|byte| *byte == Byte::Plain(b'+')).map(assertion).collect::<Option<_>>()
        });
        components.collect::<Option<_>>().map(Dn)
    }

    pub fn of_setting(key: &str, text: &str) -> Result<Dn, String> {
        Dn::parse(text)
            .ok_or_else(|| format!("{key} {text:?} is not a DN such as ou=staff,dc=example,dc=com"))
    }

    pub fn is_within(&self, base: &Dn) -> bool {
        self.0.ends_with(&base.0)
    }
}

fn unescape(text: &str) -> Option<Vec<Byte>> {
    let digit = |byte: u8| u8::try_from(char::from(byte).to_digit(16)?).ok();
    let mut input = text.bytes();
    let mut bytes = Vec::new();
    while let Some(byte) = input.next() {
        if byte != b'\\' {
            bytes.push(Byte::Plain(byte));
            continue;
        }
        let next = input.next()?;
        bytes.push(Byte::Escaped(match digit(next) {
            Some(high) => high * 16 + digit(input.next()?)?,
            None => next,
        }));
    }
    Some(bytes)
}

fn assertion(bytes: &[Byte]) -> Option<Assertion> {
    let equals = bytes.iter().position(|byte| *byte == Byte::Plain(b'='))?;
    let attribute = folded(&bytes[..equals])?;
    let is_valid =
        attribute.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(byte));
    is_valid.then_some((attribute, folded(&bytes[equals + 1..])?))
}

fn folded(bytes: &[Byte]) -> Option<Vec<u8>> {
    let is_text = |byte: &Byte| *byte != Byte::Plain(b' ');
    let trimmed = &bytes[bytes.iter().position(is_text)?..=bytes.iter().rposition(is_text)?];
    Some(
        trimmed
            .iter()
            .map(|(Byte::Plain(byte) | Byte::Escaped(byte))| byte.to_ascii_lowercase())
            .collect(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_of_one_name_are_equal_and_other_names_are_not() {
        for (one, two, equal) in [
            ("CN=Admins, O = Test", "cn=admins,o=test", true),
            (r"cn=a\, b,o=t", r"cn=a\2C b,o=t", true),
            (r"cn=\C3\BC+ou=x,o=t", "ou=x+cn=ü,o=t", true),
            (r"cn=a\,ou=b,o=t", "cn=a,ou=b,o=t", false),
            (r"cn=a\ ,o=t", "cn=a,o=t", false),
            ("cn=\u{212a},o=t", "cn=k,o=t", false),
        ] {
            assert_eq!(Dn::parse(one).unwrap() == Dn::parse(two).unwrap(), equal, "{one}");
        }
        for wrong in ["", "admins", "cn=a,", r"cn=a\", r"cn=\4", "c n=a"] {
            assert_eq!(Dn::parse(wrong), None, "{wrong}");
        }
    }
}
