//! Shell quoting of names in the commands that messages suggest.

use bellwether_protocol::names::VirtualHost;

/// Quotes a name for use in a shell command, and prefixes `--` if it would be parsed as a flag. The
/// name must therefore come after all flags.
#[must_use]
pub fn quote_for_shell(name: &str) -> String {
    let quoted = quote(name);
    if name.starts_with('-') { format!("-- {quoted}") } else { quoted }
}

/// Formats the long flag `name` with its value for use in a shell command.
#[must_use]
pub fn flag_for_shell(name: &str, value: &str) -> String {
    let separator = if value.starts_with('-') { '=' } else { ' ' };
    format!("--{name}{separator}{}", quote(value))
}

/// The `--vhost` flag with a space before it, or nothing for the default virtual host.
pub fn vhost_flag(host: &VirtualHost) -> String {
    match host.as_str() {
        "/" => String::new(),
        host => format!(" {}", flag_for_shell("vhost", host)),
    }
}

/// The command that permits `user` everything in `host`.
pub fn permit_all_command(user: &str, host: &VirtualHost) -> String {
    let (host, user) = (vhost_flag(host), quote_for_shell(user));
    format!("bellwether user permit{host} --configure '.*' --write '.*' --read '.*' {user}")
}

fn quote(word: &str) -> String {
    // Only NUL cannot be quoted, and names contain no control characters.
    shlex::try_quote(word).map_or_else(|_| format!("{word:?}"), String::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_permit_command_has_its_flags_before_the_user() {
        assert_eq!(
            permit_all_command("-u", &VirtualHost::new("eu").unwrap()),
            "bellwether user permit --vhost eu --configure '.*' --write '.*' --read '.*' -- -u"
        );
    }

    #[test]
    fn any_name_is_quoted_as_one_shell_word() {
        assert_eq!(quote_for_shell("orders-eu.1"), "orders-eu.1");
        for name in ["two words", "a;rm -rf ~", "$(x)", "it's", "*", "a&b", ""] {
            let line = format!("bellwether queue delete {}", quote_for_shell(name));
            assert_eq!(shlex::split(&line).unwrap(), ["bellwether", "queue", "delete", name]);
        }
        assert_eq!(quote_for_shell("--all"), "-- --all");
    }

    #[test]
    fn only_another_virtual_host_needs_a_flag() {
        for (host, flag) in [("/", ""), ("eu west", " --vhost 'eu west'"), ("-eu", " --vhost=-eu")]
        {
            assert_eq!(vhost_flag(&VirtualHost::new(host).unwrap()), flag);
        }
    }
}
