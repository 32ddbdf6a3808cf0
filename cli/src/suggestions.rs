//! Suggested commands. A message names a command in backticks, as in `` `bellwether queue list` ``.
//! This module adds the connection flags of the running command, so that the suggestion reaches
//! the same cluster and virtual host when it is run as printed. Brokers word some of these
//! messages and do not know the flags, so they are added when the text is printed.

use std::sync::OnceLock;

use bellwether_net::mask_credentials;
use bellwether_shard::names::shell_quote::flag_for_shell;
use clap::ArgMatches;
use clap::parser::ValueSource;

use crate::commands::VHOST_VARIABLE;

/// Flags that select the cluster and the virtual host.
const TARGET_FLAGS: [&str; 6] = ["vhost", "connect", "tls", "tls-ca", "tls-crl", "tls-server-name"];
/// Flags that select who logs in. They do not apply to a command that someone else has to run.
const LOGIN_FLAGS: [&str; 7] =
    ["user", "password-file", "send-password", "token-file", "external", "tls-cert", "tls-key"];
/// Flags of the commands that talk to ZooKeeper.
const ZOOKEEPER_FLAGS: [&str; 7] = [
    "zookeeper",
    "found",
    "zookeeper-auth",
    "zookeeper-auth-scheme",
    "zookeeper-tls-ca",
    "zookeeper-tls-cert",
    "zookeeper-tls-key",
];
/// Flags without a value.
const SWITCHES: [&str; 4] = ["tls", "external", "send-password", "found"];
/// Subcommands that connect to no cluster.
const LOCAL_COMMANDS: [&str; 6] = ["serve", "dev", "demo", "certs", "completions", "man"];
/// The words with which a broker's refusal introduces a command for an administrator.
const FOR_AN_ADMINISTRATOR: &str = "an administrator can";
const OPENING: &str = "`bellwether ";

/// Process-wide, like the command line that it comes from and the output that it applies to.
static GIVEN: OnceLock<ConnectionFlags> = OnceLock::new();

/// Records the connection flags of the running command.
pub fn remember_flags(matches: &ArgMatches) {
    GIVEN.get_or_init(|| ConnectionFlags::of(matches));
}

/// Adds the connection flags to every command that `text` suggests.
pub fn with_flags(text: &str) -> String {
    GIVEN.get().map_or_else(|| text.to_owned(), |flags| flags.add_to(text))
}

/// Whether a suggested command that names no virtual host gets one.
pub fn adds_vhost() -> bool {
    std::env::var_os(VHOST_VARIABLE).is_some()
        || GIVEN.get().is_some_and(|flags| flags.0.iter().any(|(name, _)| *name == "vhost"))
}

/// The flags that were typed, each with its name and its text for a shell. A suggested command
/// inherits the environment, so variables are left out.
struct ConnectionFlags(Vec<(&'static str, String)>);

impl ConnectionFlags {
    fn of(matches: &ArgMatches) -> ConnectionFlags {
        let client = matches.subcommand().filter(|(name, _)| !LOCAL_COMMANDS.contains(name));
        let names = TARGET_FLAGS.into_iter().chain(LOGIN_FLAGS).chain(ZOOKEEPER_FLAGS);
        ConnectionFlags(names.filter_map(|name| Some((name, typed(client?.1, name)?))).collect())
    }

    fn add_to(&self, text: &str) -> String {
        let (mut completed, mut rest) = (String::new(), text);
        while let Some(start) = rest.find(OPENING) {
            let (before, after) = rest.split_at(start + OPENING.len());
            let Some(end) = find_unquoted(after, "`") else { break };
            // Everything after `--` is a name, so flags go before it.
            let command = &after[..find_unquoted(&after[..end], " -- ").unwrap_or(end)];
            completed.extend([before, command]);
            for flag in self.missing_from(command, before.contains(FOR_AN_ADMINISTRATOR)) {
                completed.extend([" ", flag]);
            }
            completed.push_str(&after[command.len()..=end]);
            rest = &after[end + 1..];
        }
        completed + rest
    }

    fn missing_from(&self, command: &str, for_another_user: bool) -> Vec<&str> {
        let words = shlex::split(command).unwrap_or_default();
        let subcommand = words.first().map_or("", String::as_str);
        let present = words.iter().filter_map(|word| word.strip_prefix("--")?.split('=').next());
        let present: Vec<&str> = present.collect();
        let is_rebuild = command.starts_with("cluster rebuild");
        let takes_zookeeper = |name: &str| subcommand == "user" || is_rebuild && name != "found";
        let applies = |name: &str| {
            !(LOCAL_COMMANDS.contains(&subcommand)
                || present.contains(&name)
                || (for_another_user && LOGIN_FLAGS.contains(&name))
                || (ZOOKEEPER_FLAGS.contains(&name) && !takes_zookeeper(name)))
        };
        self.0.iter().filter(|(name, _)| applies(name)).map(|(_, flag)| flag.as_str()).collect()
    }
}

/// The flag `name` as it was typed, or `None` if it was not or if it holds a password.
fn typed(matches: &ArgMatches, name: &str) -> Option<String> {
    let id = name.replace('-', "_");
    let values = matches.try_get_raw(&id).ok()??;
    let value = values.map(|value| value.to_string_lossy()).collect::<Vec<_>>().join(",");
    let is_secret = name == "zookeeper-auth" && value != "certificate";
    if is_secret || matches.value_source(&id) != Some(ValueSource::CommandLine) {
        return None;
    }
    Some(match (SWITCHES.contains(&name), value.as_str()) {
        (true, "true") => format!("--{name}"),
        (true, _) => format!("--{name}={value}"),
        (false, _) if name == "connect" => flag_for_shell(name, &mask_credentials(&value)),
        (false, _) => flag_for_shell(name, &value),
    })
}

/// The position of the first `mark` in `command` that is outside shell quotes.
fn find_unquoted(command: &str, mark: &str) -> Option<usize> {
    let mut positions = command.match_indices(mark).map(|(position, _)| position);
    positions.find(|position| shlex::split(&command[..*position]).is_some())
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use super::*;
    use crate::args::parse_args;

    fn completed(typed: &str, text: &str) -> String {
        let words = shlex::split(&format!("bellwether {typed}")).unwrap();
        let parsed = parse_args(&words.iter().map(OsString::from).collect::<Vec<_>>()).unwrap();
        ConnectionFlags::of(&parsed.matches).add_to(text)
    }

    #[test]
    fn suggested_commands_get_the_flags_that_were_typed() {
        let typed = "queue list --vhost 'eu west' --connect a:1 --connect b:2 --tls --json";
        let flags = "--vhost 'eu west' --connect 'a:1,b:2' --tls";
        for (text, expected) in [
            ("see `bellwether queue list`.", format!("see `bellwether queue list {flags}`.")),
            ("`bellwether recover -- -q`", format!("`bellwether recover {flags} -- -q`")),
            ("`bellwether recover 'a` -- b'`", format!("`bellwether recover 'a` -- b' {flags}`")),
            ("`bellwether dev` or `bellwether ", "`bellwether dev` or `bellwether ".to_owned()),
        ] {
            assert_eq!(completed(typed, text), expected);
        }
    }

    #[test]
    fn a_flag_that_the_suggestion_has_is_not_repeated() {
        let text = "`bellwether queue explain --vhost other q`, `bellwether queue list`";
        assert_eq!(
            completed("cluster status --vhost=-eu", text),
            "`bellwether queue explain --vhost other q`, `bellwether queue list --vhost=-eu`"
        );
    }

    #[test]
    fn a_command_for_an_administrator_does_not_log_in_as_the_refused_user() {
        let text = "an administrator can grant it with `bellwether user tags bob monitoring`";
        let completed = completed("cluster status --user bob --connect a:1", text);
        assert!(completed.ends_with("monitoring --connect a:1`"), "{completed}");
    }

    #[test]
    fn the_ensemble_is_repeated_without_its_password() {
        let typed = "user add bob --zookeeper h:1/a --zookeeper-auth u:secret";
        assert_eq!(
            completed(typed, "`bellwether user permit bob`, `bellwether queue list`"),
            "`bellwether user permit bob --zookeeper h:1/a`, `bellwether queue list`"
        );
    }
}
