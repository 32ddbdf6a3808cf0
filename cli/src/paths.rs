//! Home directory expansion. A shell expands `~` only in some positions, and never in a config
//! file, so every path argument does it here.

use std::any::TypeId;
use std::path::{Path, PathBuf};

use clap::builder::{PathBufValueParser, TypedValueParser as _};
use clap::{Arg, Command};

/// Makes every path argument of `command` and its subcommands expand a leading `~`.
pub fn expand_home_in(command: Command) -> Command {
    let expanding = |arg: Arg| match is_path(&arg) {
        true => arg.value_parser(PathBufValueParser::new().try_map(expand_home)),
        false => arg,
    };
    command.mut_args(expanding).mut_subcommands(expand_home_in)
}

/// Whether the argument's value is a path.
pub fn is_path(arg: &Arg) -> bool {
    arg.get_value_parser().type_id() == TypeId::of::<PathBuf>()
}

/// Returns a warning if `path` has a `~` or a variable that is not expanded.
pub fn warn_if_literal(path: &Path) -> Option<String> {
    let shown = path.display();
    if path.starts_with("~") {
        return holds_data(path).then(|| {
            format!(
                "{shown} is taken from the directory named ~ in the working directory, because \
                 it exists there; to use the home directory, move it there, and to keep it, write \
                 ./{shown}"
            )
        });
    }
    let text = path.to_string_lossy();
    if text.starts_with('$') || text.contains("/$") || text.contains("${") {
        return Some(format!(
            "{shown} is taken literally, because variables are not expanded; write the full path"
        ));
    }
    (text.starts_with('~') && text.contains('/')).then(|| {
        format!(
            "{shown} is a path in the working directory, because only ~/ stands for a home \
             directory; write the full path"
        )
    })
}

fn expand_home(path: PathBuf) -> Result<PathBuf, &'static str> {
    // Data may lie under a directory that is literally named `~`. Without it, a broker starts empty.
    let below_home = path.strip_prefix("~").ok().filter(|_| !holds_data(&path));
    let Some(below_home) = below_home else { return Ok(path) };
    let home = std::env::home_dir().filter(|home| home.is_absolute());
    Ok(home
        .ok_or("the home directory is unknown; set HOME or write the full path")?
        .join(below_home))
}

/// Whether `path` exists and is anything but an empty directory.
fn holds_data(path: &Path) -> bool {
    path.read_dir().map_or_else(|_| path.exists(), |mut entries| entries.next().is_some())
}
