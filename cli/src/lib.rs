//! The `bellwether` binary: `serve`, `dev`, `demo`, and the client and operator commands.
//!
//! This is a library only so that fuzz targets can reach the parsers of external input
//! ([`outside`]). It is not a public API.

mod args;
mod commands;
mod connect_url;
#[cfg(test)]
mod deployment;
mod descendants;
#[cfg(test)]
mod documentation;
mod escape;
mod help;
mod image;
mod local;
mod manual;
mod outcome;
#[doc(hidden)]
pub mod outside;
mod paths;
mod progress;
mod secrets;
mod serve;
mod signals;
mod suggestions;
mod values;
mod warnings;

use std::io::Write as _;
use std::process::ExitCode;

use args::{Command, CommandLine, ParsedArgs};
use clap::CommandFactory as _;
use commands::table::print_warning;
use outcome::{Failure, report};

const LIGHT_BUILD: &str = "this light build is not optimized; for production and benchmarks, use \
    `cargo build --release`";

/// The blocking threads for files and key derivations, which is tokio's default.
const FILE_THREADS_MAX: usize = 512;

/// The worker threads of a command that is neither a broker nor a benchmark.
const COMMAND_THREADS_MAX: usize = 4;

/// Parses the command line, runs the command and returns its exit code.
pub fn main() -> ExitCode {
    let code = run_command_line();
    serve::logs::flush();
    code
}

fn run_command_line() -> ExitCode {
    let arguments: Vec<_> = std::env::args_os().collect();
    if let Some(command_line) = image::command_line(&arguments) {
        return report(image::enter(&command_line));
    }
    let understood = match args::parse_args(&arguments) {
        Ok(understood) => understood,
        // This also handles `--help` and `--version`, which print to standard output and succeed.
        Err(error) => return exit_with(&error),
    };
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    if !matches!(understood.command, Command::Serve(_) | Command::Bench(_)) {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        builder.worker_threads(cores.min(COMMAND_THREADS_MAX));
    }
    // Children inherit the choice, and those of `dev` are the user's.
    #[cfg(target_os = "linux")]
    if !matches!(understood.command, Command::Dev(_)) {
        avoid_huge_pages();
    }
    builder.max_blocking_threads(FILE_THREADS_MAX + bellwether_identity::BLOCKED_THREADS_MAX);
    let runtime = match builder.enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            return report(Err(Failure::not_done(format!("cannot start the runtime: {error}"))));
        }
    };
    let ended = runtime.block_on(run(understood));
    // Do not wait for blocked threads, such as one reading standard input.
    runtime.shutdown_background();
    ended.unwrap_or_else(|failure| report(Err(failure)))
}

/// Where transparent huge pages are `always`, each thread would hold about 4 MiB. On a host with
/// many cores, that is more than a small container has.
#[cfg(target_os = "linux")]
fn avoid_huge_pages() {
    // Only a sandbox refuses this, and the process then merely takes more memory.
    let _refused = rustix::thread::disable_transparent_huge_pages(true);
}

/// Prints the help, or a usage error, which can quote arguments and environment variables.
fn exit_with(error: &clap::Error) -> ExitCode {
    let text = error.to_string();
    let redacted = secrets::redact(&text);
    if redacted == text || error.kind() == clap::error::ErrorKind::DisplayHelp {
        error.exit();
    }
    if error.use_stderr() {
        eprint!("{redacted}");
        return ExitCode::from(2);
    }
    report(std::io::stdout().write_all(redacted.as_bytes()).map_err(Failure::from))
}

async fn run(understood: ParsedArgs) -> Result<ExitCode, Failure> {
    let ParsedArgs { command, matches, file, arguments, mut warnings } = understood;
    let depends_on_speed = matches!(
        command,
        Command::Serve(_) | Command::Demo(_) | Command::Dev(_) | Command::Bench(_)
    );
    if cfg!(feature = "light") && depends_on_speed {
        warnings.push(LIGHT_BUILD.to_owned());
    }
    suggestions::remember_flags(&matches);
    // A broker writes its warnings to its log, which may be JSON.
    if !matches!(command, Command::Serve(_)) {
        warnings.iter().for_each(|warning| print_warning(warning));
    }
    let ended = match command {
        Command::Serve(args) => {
            let matches = matches
                .subcommand_matches("serve")
                .expect("this is the subcommand that was chosen");
            serve::run(*args, matches, &file, arguments, &warnings).await
        }
        Command::Demo(args) => local::demo::run(args).await,
        Command::Dev(args) => return local::dev::run(args).await,
        Command::Publish(args) => commands::publish::run(args).await,
        Command::Consume(args) => commands::consume::run(args).await,
        Command::Stream(args) => commands::stream::run(args).await,
        Command::Get(args) => commands::get::run(args).await,
        Command::Exchange(args) => commands::exchange::run(args).await,
        Command::Queue(args) => commands::queue::run(args).await,
        Command::Binding(args) => commands::binding::run(args).await,
        Command::Connection(args) => commands::stats::connections::run(args).await,
        Command::Consumer(args) => commands::stats::consumers::run(args).await,
        Command::Top(args) => commands::top::run(args).await,
        Command::Policy(args) => commands::policy::run(args).await,
        Command::OperatorPolicy(args) => commands::operator_policy::run(args).await,
        Command::Limit(args) => commands::tenant_limits::run(args).await,
        Command::Link(args) => commands::link::run(*args).await,
        Command::Session(args) => commands::session::run(args).await,
        Command::Retained(args) => commands::session::retained::run(args).await,
        Command::Request(args) => commands::request::run(args).await,
        Command::User(args) => commands::user::run(args).await,
        Command::ExplainLogin(args) => commands::explain_login::run(args).await,
        Command::Vhost(args) => commands::vhost::run(args).await,
        Command::Cluster(args) => commands::cluster::run(args).await,
        Command::Backup(args) => commands::backup::backup(args).await,
        Command::Restore(args) => commands::backup::restore(args).await,
        Command::Migrate(args) => commands::migrate::run(*args, &matches).await,
        Command::SetAside(args) => commands::set_aside::run(args).await,
        Command::Elections(args) => commands::elections::run(args).await,
        Command::Recover(args) => commands::recover::run(args).await,
        Command::Kubernetes(args) => Box::pin(commands::kubernetes::run(args)).await,
        Command::Setup(args) => commands::setup::run(&args),
        Command::Certs(args) => commands::certs::run(&args),
        Command::Bench(args) => commands::bench::run(args).await,
        Command::Completions(args) => manual::completions(&args, CommandLine::command()),
        Command::Man(args) => manual::man(&args, args::definition()),
    };
    ended.map(|()| ExitCode::SUCCESS)
}
