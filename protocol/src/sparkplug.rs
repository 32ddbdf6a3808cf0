//! Sparkplug namespaces. A routing key has a dot for both `.` and `/` of a topic, so with
//! `mqtt-sparkplug` the namespace `spBv1.0` is *escaped* as `spBv1___0` in keys, as in RabbitMQ.
//! Topics and filters always keep the dot, so no session depends on the setting.

/// What stands for the dot of a namespace.
pub const ESCAPED_DOT: &str = "___";

/// The topic or key with an escaped namespace, if its first level is a namespace with a dot.
/// `separator` ends that level.
#[must_use]
pub fn escaped(text: &str, separator: char) -> Option<String> {
    respelled(text, separator, ".", ESCAPED_DOT)
}

/// The inverse of [`escaped`].
#[must_use]
pub fn unescaped(text: &str, separator: char) -> Option<String> {
    respelled(text, separator, ESCAPED_DOT, ".")
}

/// A routing key with its namespace in the other spelling.
#[must_use]
pub fn other_spelling(key: &str) -> Option<String> {
    unescaped(key, '.').or_else(|| escaped(key, '.'))
}

fn respelled(text: &str, separator: char, from: &str, to: &str) -> Option<String> {
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|it| it.is_ascii_digit());
    let version = text.strip_prefix("spAv").or_else(|| text.strip_prefix("spBv"))?;
    let (major, rest) = version.split_once(from)?;
    let (minor, _) = rest.split_once(separator)?;
    (is_number(major) && is_number(minor)).then(|| text.replacen(from, to, 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_dot_of_a_namespace_is_escaped() {
        assert_eq!(escaped("spBv1.0/a.b/#", '/').unwrap(), "spBv1___0/a.b/#");
        assert_eq!(escaped("spAv10.2.a", '.').unwrap(), "spAv10___2.a");
        for other in
            ["spBv1.0", "spBv1.x/a", "spCv1.0/a", "a/spBv1.0/b", "spBv1/0.1", "spBv1.0.1/a"]
        {
            assert_eq!(escaped(other, '/'), None, "{other}");
        }
        assert_eq!(unescaped("spBv1___0/a___b", '/').unwrap(), "spBv1.0/a___b");
        assert_eq!(unescaped("spBv1___x/a", '/'), None);
    }
}
