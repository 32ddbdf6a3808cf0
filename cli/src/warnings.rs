//! Warnings about arguments and settings that are valid, but probably mean something else than
//! their author thinks.

use std::path::Path;

use clap::{Arg, ArgMatches, Command};

use crate::{paths, values};

/// The warnings for all arguments of `command` and of the chosen subcommands, whether their values
/// come from flags, the environment or the config file.
pub fn for_arguments(command: &Command, matches: &ArgMatches) -> Vec<String> {
    let mut warnings = Vec::new();
    for arg in command.get_arguments() {
        let values = matches.get_raw(arg.get_id().as_str()).into_iter().flatten();
        warnings.extend(values.filter_map(|value| for_value(arg, &value.to_string_lossy())));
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
        _ => None,
    };
    Some(format!("{}: {}", arg.get_long().unwrap_or(arg.get_id().as_str()), warning?))
}
