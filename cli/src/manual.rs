//! `bellwether completions` and `bellwether man`: shell completions and man pages, generated from
//! the definition of the command line.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use clap::{Args, Command};
use clap_complete::Shell;
use clap_mangen::Man;

use crate::outcome::Failure;

/// Flags of `completions`.
#[derive(Args, Debug)]
#[command(after_help = "To install the completions for your user:\n  \
    bash  bellwether completions bash > ~/.local/share/bash-completion/completions/bellwether\n  \
    zsh   bellwether completions zsh > ~/.zfunc/_bellwether  # with ~/.zfunc in $fpath\n  \
    fish  bellwether completions fish > ~/.config/fish/completions/bellwether.fish")]
pub struct CompletionsArgs {
    /// Shell to generate the script for
    shell: Shell,
}

/// Flags of `man`.
#[derive(Args, Debug)]
#[command(after_help = "To read a page without installing it:\n  \
    bellwether man queue list | man -l -")]
pub struct ManArgs {
    /// Command whose page to print, such as `queue list` [default: the main page]
    #[arg(value_name = "COMMAND")]
    words: Vec<String>,
    /// Write the pages of all commands to this directory, which is created if it is missing
    #[arg(long, value_name = "DIR", conflicts_with = "words")]
    out: Option<PathBuf>,
}

/// Prints the completion script for `root`.
pub fn completions(args: &CompletionsArgs, mut root: Command) -> Result<(), Failure> {
    // The generator panics on a write error, such as a closed pipe, so it gets a buffer.
    let mut script = Vec::new();
    let name = root.get_name().to_owned();
    clap_complete::generate(args.shell, &mut root, name, &mut script);
    print(&script)
}

/// Prints one man page of `root`, or writes all of them.
pub fn man(args: &ManArgs, root: Command) -> Result<(), Failure> {
    let mut root = root.disable_help_subcommand(true);
    root.build();
    let Some(dir) = &args.out else {
        let mut text = Vec::new();
        page(find(&root, &args.words)?).render(&mut text)?;
        return print(&text);
    };
    std::fs::create_dir_all(dir).and_then(|()| write_pages(&root, dir)).map_err(|error| {
        Failure::NotDone(format!("cannot write man pages to {}: {error}", dir.display()))
    })
}

fn find<'a>(root: &'a Command, words: &[String]) -> Result<&'a Command, Failure> {
    words.iter().try_fold(root, |command, word| {
        command.find_subcommand(word).ok_or_else(|| {
            let name = command.get_bin_name().unwrap_or(command.get_name());
            Failure::Usage(format!("{name} has no command {word:?}; see `{name} --help`"))
        })
    })
}

fn write_pages(command: &Command, dir: &Path) -> std::io::Result<()> {
    page(command).generate_to(dir)?;
    let mut visible = command.get_subcommands().filter(|command| !command.is_hide_set());
    visible.try_for_each(|command| write_pages(command, dir))
}

fn page(command: &Command) -> Man {
    let title = command.get_display_name().unwrap_or(command.get_name()).to_uppercase();
    Man::new(command.clone())
        .title(title)
        // The generator drops an empty date, which shifts the fields after it.
        .date(" ")
        .source(concat!("bellwether ", env!("CARGO_PKG_VERSION")))
        .manual("Bellwether Manual")
}

fn print(text: &[u8]) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    out.write_all(text)?;
    Ok(out.flush()?)
}
