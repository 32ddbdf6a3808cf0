//! The syntax of `rabbitmq.conf`: `key = value` lines, `#` comments, single quotes and `$(VARIABLE)`.
//! Errors never quote a value or a malformed line, which may hold a password.

use super::Variables;

/// Maximum size of a value once its variables are expanded.
const VALUE_BYTES_MAX: usize = 4096;

/// One RabbitMQ setting.
pub struct Entry {
    pub key: String,
    pub value: String,
    /// How messages refer to the setting: its key, file and line, or its variable.
    pub name: String,
}

/// Parses the contents of `file`.
pub fn parse(file: &str, text: &str, variables: &Variables) -> Result<Vec<Entry>, String> {
    let text = text.replace("\r\n", "\n");
    let mut entries = Vec::new();
    for (line, number) in text.split(['\n', '\r']).zip(1..) {
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let place = format!("{file}, line {number}");
        let (key, value) = parse_line(line, variables).map_err(|why| format!("{place}: {why}"))?;
        entries.push(Entry { name: format!("{key} ({place})"), key, value });
    }
    Ok(entries)
}

fn parse_line(line: &str, variables: &Variables) -> Result<(String, String), String> {
    if line.split_whitespace().next() == Some("include") {
        return Err("`include` is not supported; put the file in /etc/rabbitmq/conf.d".to_owned());
    }
    let in_key = |letter: char| letter.is_ascii_alphanumeric() || "_-.\\".contains(letter);
    let (key, rest) = line
        .split_once('=')
        .map(|(key, rest)| (key.trim(), rest.trim()))
        .filter(|(key, _)| !key.is_empty() && key.chars().all(in_key))
        .ok_or("expected `key = value`, or a comment that starts with #")?;
    let value = match rest.strip_prefix('\'').and_then(|rest| rest.split_once('\'')) {
        Some((quoted, after)) if without_comment(after).is_empty() => quoted,
        Some(_) => return Err(format!("{key} has text after its closing quote")),
        None => without_comment(rest),
    };
    if value.contains(|letter: char| letter.is_control() && letter != '\t') {
        return Err(format!("the value of {key} contains a control character"));
    }
    let value = expand(value, variables).map_err(|why| format!("the value of {key} {why}"))?;
    Ok((key.to_ascii_lowercase(), value))
}

fn without_comment(text: &str) -> &str {
    text.split_once('#').map_or(text, |(before, _)| before).trim()
}

fn expand(mut rest: &str, variables: &Variables) -> Result<String, String> {
    let mut value = String::new();
    while let Some((before, after)) = rest.split_once("$(")
        && let Some((name, after)) = after.split_once(')')
    {
        value += before;
        value += variables.get(name.trim()).ok_or("uses a $(VARIABLE) that is not set")?;
        if value.len() > VALUE_BYTES_MAX {
            return Err(format!("expands to more than {VALUE_BYTES_MAX} bytes"));
        }
        rest = after;
    }
    Ok(value + rest)
}
