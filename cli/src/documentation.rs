//! Documentation tests: check the commands shown in README.md and docs/ against this binary's
//! parser, so that copied examples have valid flags and values.

use std::collections::BTreeSet;

use clap::{Command, CommandFactory as _};

use crate::args::{self, CommandLine};

const MESSAGING: &str = include_str!("../../docs/use/messaging.md");

/// The pages that contain example commands.
const PAGES: [(&str, &str); 14] = [
    ("docs/operate/logins.md", include_str!("../../docs/operate/logins.md")),
    ("docs/operate/cli.md", include_str!("../../docs/operate/cli.md")),
    ("docs/start/migrating.md", include_str!("../../docs/start/migrating.md")),
    ("docs/use/amqp.md", include_str!("../../docs/use/amqp.md")),
    ("README.md", include_str!("../../README.md")),
    ("docs/start/local-cluster.md", include_str!("../../docs/start/local-cluster.md")),
    ("docs/use/messaging.md", MESSAGING),
    ("docs/operate/backups.md", include_str!("../../docs/operate/backups.md")),
    ("docs/operate/deployment.md", include_str!("../../docs/operate/deployment.md")),
    ("docs/operate/monitoring.md", include_str!("../../docs/operate/monitoring.md")),
    ("docs/runbooks.md", include_str!("../../docs/runbooks.md")),
    ("docs/operate/upgrades.md", include_str!("../../docs/operate/upgrades.md")),
    ("docs/operate/performance.md", include_str!("../../docs/operate/performance.md")),
    ("docs/operate/security.md", include_str!("../../docs/operate/security.md")),
];

/// Line prefixes that invoke this binary.
const CALLS: [&str; 3] = ["bellwether ", "$b ", "cargo run --release -- "];

/// The arguments that `line` passes to this binary, up to any pipe or redirection. Returns `None`
/// if the line runs another program.
fn arguments(line: &str) -> Option<Vec<String>> {
    let given = CALLS.iter().find_map(|call| line.strip_prefix(call))?;
    let words = shlex::split(given).unwrap_or_else(|| panic!("{line}: unterminated quote"));
    Some(words.into_iter().take_while(|word| !["|", ">", "&"].contains(&word.as_str())).collect())
}

/// The commands in a page's code blocks.
fn commands(page: &str) -> Vec<Vec<String>> {
    // Code blocks in lists are indented.
    let page = page.lines().map(str::trim_start).collect::<Vec<_>>().join("\n");
    let blocks = page.split("\n```").skip(1).step_by(2);
    // Join continuation lines.
    let blocks: Vec<String> = blocks.map(|block| block.replace("\\\n", " ")).collect();
    blocks.iter().flat_map(|block| block.lines()).filter_map(arguments).collect()
}

#[test]
fn every_documented_command_parses() {
    for (name, page) in PAGES {
        let commands = commands(page);
        assert!(!commands.is_empty(), "no commands found in {name}; has its format changed?");
        for words in commands {
            let line = std::iter::once("bellwether").chain(words.iter().map(String::as_str));
            if let Err(error) = CommandLine::command().try_get_matches_from(line) {
                panic!(
                    "{name}: bellwether {}: {}",
                    words.join(" "),
                    args::clap_error_message(&error)
                );
            }
        }
    }
}

/// The long flags of a command and all its subcommands.
fn flags(command: &Command) -> BTreeSet<String> {
    let own = command.get_arguments().filter_map(clap::Arg::get_long).map(str::to_owned);
    own.chain(command.get_subcommands().flat_map(flags)).collect()
}

/// That page also mentions flags in tables and prose, outside any command.
#[test]
fn every_flag_in_the_messaging_page_exists() {
    let flags = flags(&CommandLine::command());
    let is_flag_character = |letter: char| letter.is_ascii_alphanumeric() || letter == '-';
    for named in MESSAGING.split("`--").skip(1) {
        let name =
            named.split(|letter: char| !is_flag_character(letter)).next().unwrap_or_default();
        assert!(flags.contains(name), "docs/use/messaging.md names --{name}, which no command has");
    }
}
