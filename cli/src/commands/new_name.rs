//! The name in a `declare` command. The broker allows one of only spaces, for AMQP clients and
//! their backups, but on a command line it is a mistake.

use std::fmt::Display;
use std::str::FromStr;

pub fn parse<T: FromStr<Err: Display>>(text: &str) -> Result<T, String> {
    if !text.is_empty() && text.trim().is_empty() {
        return Err("a name cannot consist only of spaces".to_owned());
    }
    text.parse().map_err(|error: T::Err| error.to_string())
}

#[cfg(test)]
mod tests {
    use bellwether_client::QueueName;

    use super::*;

    #[test]
    fn name_needs_more_than_spaces() {
        assert!(parse::<QueueName>("  ").unwrap_err().contains("only of spaces"));
        assert_eq!(parse::<QueueName>("a ").unwrap().as_str(), "a ");
    }
}
