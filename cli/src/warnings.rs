//! Warnings about arguments and settings that are valid, but probably mean something else than
//! their author thinks.

use std::collections::BTreeSet;
use std::path::Path;

use clap::{Arg, ArgMatches, Command};

use crate::commands::patterns::warn_if_regex;
use crate::{paths, values};

/// The warnings for all arguments of `command` and of the chosen subcommands, whether their values
/// come from flags, the environment or the config file.
pub fn for_arguments(command: &Command, matches: &ArgMatches) -> Vec<String> {
    let mut warnings = Vec::new();
    for arg in command.get_arguments() {
        let values = matches.get_raw(arg.get_id().as_str()).into_iter().flatten();
        warnings.extend(values.filter_map(|value| for_value(arg, &value.to_string_lossy())));
        if arg.get_long() == Some("header") {
            let headers = matches.get_raw(arg.get_id().as_str()).into_iter().flatten();
            warnings.extend(for_headers(headers.filter_map(|header| header.to_str())));
        }
    }
    if let Some((name, matches)) = matches.subcommand()
        && let Some(subcommand) = command.find_subcommand(name)
    {
        warnings.extend(for_arguments(subcommand, matches));
    }
    warnings
}

/// The warning for one value of `arg`, if any.
pub fn for_value(arg: &Arg, value: &str) -> Option<String> {
    let warning = match values::value_name(arg) {
        _ if paths::is_path(arg) => paths::warn_if_literal(Path::new(value)),
        "TIME" => values::warn_if_months(value),
        _ => match arg.get_long() {
            Some("zookeeper") => warn_if_literal_chroot(value),
            // `orders.*` is a sensible glob for names with dots.
            Some("metrics-queues")
                if value.starts_with(".*") || value.contains(['^', '$', '\\', '|']) =>
            {
                warn_if_regex(value)
            }
            _ => None,
        },
    };
    Some(format!("{}: {}", arg.get_long().unwrap_or(arg.get_id().as_str()), warning?))
}

fn warn_if_literal_chroot(ensemble: &str) -> Option<String> {
    let chroot = &ensemble[ensemble.find('/')?..];
    // With an `@`, the text may be part of a password.
    (chroot.contains(['#', '$']) && !ensemble.contains('@')).then(|| {
        format!("the chroot {chroot:?} is taken literally, including any comment or variable")
    })
}

/// The warnings for the values of a repeated `--header NAME=VALUE`.
fn for_headers<'a>(headers: impl Iterator<Item = &'a str>) -> Vec<String> {
    let (mut names, mut warnings) = (BTreeSet::new(), Vec::new());
    for header in headers {
        let name = header.split_once('=').map_or(header, |(name, _)| name);
        if !names.insert(name) {
            warnings.push(format!("header: {name:?} is repeated, and only its last value is used"));
        } else if name == header && name.contains(':') {
            warnings.push(format!(
                "header: all of {name:?} is the name; for a value, write NAME=VALUE"
            ));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    fn warnings(line: &str) -> String {
        let words = shlex::split(&format!("bellwether {line}")).unwrap();
        let words: Vec<_> = words.iter().map(OsString::from).collect();
        crate::args::parse_args(&words).unwrap().warnings.join("\n")
    }

    #[test]
    fn values_that_are_taken_literally_or_dropped_get_a_warning() {
        for (line, warning) in [
            ("serve --data '$HOME/bw'", "variables are not expanded"),
            ("serve --zookeeper 'h/a # prod'", "taken literally"),
            ("serve --zookeeper 'h/${CHROOT}'", "taken literally"),
            ("serve --metrics-queues '^orders.*'", "this is a glob"),
            ("queue bind q h --header a=1 --header a=2", "is repeated"),
            ("queue bind q h --header 'format: pdf'", "NAME=VALUE"),
            ("publish --queue q --header a=1 --header a=2 x", "is repeated"),
        ] {
            assert!(warnings(line).contains(warning), "{line}");
        }
        assert_eq!(warnings("serve --zookeeper h:1/a --metrics-queues 'orders.*'"), "");
        assert_eq!(warnings("queue bind q h --header a=b:c --header b"), "");
    }
}
