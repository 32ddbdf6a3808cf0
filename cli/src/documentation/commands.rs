//! Checks the manual's commands against this binary's parser, so that copied examples have valid
//! flags and values.

use std::collections::BTreeSet;

use clap::{Command, CommandFactory as _};

use super::{Page, pages};
use crate::args::{self, CommandLine};
use crate::help;

/// Line prefixes that invoke this binary.
const CALLS: [&str; 4] = ["bellwether ", "$b ", "cargo light ", "cargo run --release -- "];

#[test]
fn every_documented_command_parses() {
    let flags = flags(&CommandLine::command());
    let mut parsed = 0;
    for page in pages() {
        for words in commands(&page) {
            let place = format!("{}: bellwether {}", page.path.display(), words.join(" "));
            if words.iter().any(|word| is_computed(word)) {
                for name in words.iter().filter_map(|word| word.strip_prefix("--")) {
                    assert!(flags.contains(name), "{place}: no command has --{name}");
                }
                continue;
            }
            let line = std::iter::once("bellwether").chain(words.iter().map(String::as_str));
            if let Err(error) = CommandLine::command().try_get_matches_from(line) {
                panic!("{place}: {}", args::clap_error_message(&error));
            }
            parsed += 1;
        }
    }
    assert!(parsed > 100, "only {parsed} commands were found; has the manual's format changed?");
}

#[test]
fn every_example_of_the_help_parses_and_fits_on_a_line() {
    for example in help::EXAMPLES.lines() {
        let line = format!("bellwether {example}");
        assert!(line.len() <= 98, "{line}");
        if let Err(error) =
            CommandLine::command().try_get_matches_from(shlex::split(&line).unwrap())
        {
            panic!("{line}: {}", args::clap_error_message(&error));
        }
    }
}

/// These pages also mention flags in tables and prose, outside any command.
#[test]
fn every_flag_on_a_feature_page_exists() {
    let flags = flags(&CommandLine::command());
    let is_flag_character = |letter: char| letter.is_ascii_alphanumeric() || letter == '-';
    for page in pages().iter().filter(|page| page.path.starts_with("docs/use")) {
        let spans = page.prose.split('`').skip(1).step_by(2);
        let is_of_other_program =
            |span: &str| span.starts_with("cargo ") || span.starts_with("chaos.sh ");
        let own_spans = spans.filter(|span| !is_of_other_program(span));
        let words = own_spans.flat_map(|span| span.split(|letter| !is_flag_character(letter)));
        for name in words.filter_map(|word| word.strip_prefix("--")).filter(|it| !it.is_empty()) {
            assert!(flags.contains(name), "{}: no command has --{name}", page.path.display());
        }
    }
}

/// The commands in a page's code blocks.
fn commands(page: &Page) -> Vec<Vec<String>> {
    let joined = page.code.replace("\\\n", " ");
    joined.lines().filter_map(arguments).collect()
}

/// The arguments that `line` passes to this binary, up to any pipe or redirection. Returns `None`
/// if the line runs another program.
fn arguments(line: &str) -> Option<Vec<String>> {
    let given = CALLS.iter().find_map(|call| line.strip_prefix(call))?;
    let words = shlex::split(given).unwrap_or_else(|| panic!("{line}: unterminated quote"));
    Some(words.into_iter().take_while(|word| !["|", ">", "&"].contains(&word.as_str())).collect())
}

/// Whether the word is shell arithmetic, an array or an id variable. Only a shell knows its value, so
/// the test checks just the flags of such a command.
fn is_computed(word: &str) -> bool {
    word.contains("$((") || word.contains("[@]}") || ["$ID", "$CLUSTER_ID"].contains(&word)
}

/// The long flags of a command and all its subcommands.
fn flags(command: &Command) -> BTreeSet<String> {
    let own = command.get_arguments().filter_map(clap::Arg::get_long).map(str::to_owned);
    own.chain(command.get_subcommands().flat_map(flags)).collect()
}
