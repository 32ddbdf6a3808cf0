//! `model-check`: explores every state of the protocol model within the bounds that it prints.

use std::process::ExitCode;
use std::time::Duration;

use bellwether_model::checked::{SearchResult, search, search_without};
use bellwether_model::mutants;
use bellwether_model::rules::Bounds;
use bellwether_model::searches::ALL;
use clap::error::ErrorKind;
use clap::{CommandFactory, Parser};

/// Explores every state of the model of Bellwether's replication protocol within printed bounds,
/// and reports whether each guarantee holds.
#[derive(Parser)]
#[command(name = "model-check")]
struct Arguments {
    /// Run only the searches whose name contains this text
    #[arg(long)]
    only: Option<String>,
    #[arg(long, default_value_t = 2)]
    threads: usize,
    /// Abort a search after this many seconds
    #[arg(long, default_value_t = 600)]
    seconds: u64,
    /// Remove the protocol's guards one at a time, and print a counterexample for each
    #[arg(long)]
    mutants: bool,
    /// Override a search's bounds: name=value, separated by commas
    #[arg(long, value_delimiter = ',', value_parser = change)]
    set: Vec<(Setter, u8)>,
}

type Setter = fn(&mut Bounds, u8);

/// The bounds that `--set` accepts. Boolean bounds take 1 or 0.
const SETTERS: [(&str, Setter); 18] = [
    ("min_isr", |bounds, value| bounds.min_isr = value),
    ("messages", |bounds, value| bounds.messages = value),
    ("epochs", |bounds, value| bounds.epochs = value),
    ("isr_changes", |bounds, value| bounds.isr_changes = value),
    ("crashes", |bounds, value| bounds.crashes = value),
    ("wipes", |bounds, value| bounds.wipes = value),
    ("verification", |bounds, value| bounds.verification = value > 0),
    ("damages", |bounds, value| bounds.damages = value),
    ("blackouts", |bounds, value| bounds.blackouts = value),
    ("survivors", |bounds, value| bounds.survivors = value),
    ("expiries", |bounds, value| bounds.expiries = value),
    ("late_answers", |bounds, value| bounds.late_answers = value),
    ("deliveries", |bounds, value| bounds.deliveries = value > 0),
    ("settles", |bounds, value| bounds.settles = value),
    ("moves", |bounds, value| bounds.moves = value),
    ("deletes", |bounds, value| bounds.deletes = value > 0),
    ("coarse", |bounds, value| bounds.coarse = value > 0),
    ("calm", |bounds, value| bounds.calm = value > 0),
];

impl Arguments {
    /// The entries of `all` that `--only` selects. An empty selection is an error, so that it
    /// cannot pass as a successful run.
    fn chosen<'a, T>(&self, all: &'a [T], name: fn(&T) -> &str) -> Vec<&'a T> {
        let only = self.only.as_deref().unwrap_or_default();
        let chosen: Vec<&T> = all.iter().filter(|one| name(one).contains(only)).collect();
        if chosen.is_empty() {
            let names = all.iter().map(name).collect::<Vec<_>>().join(", ");
            let text = format!("no name has {only:?} in it; there are: {names}");
            Arguments::command().error(ErrorKind::InvalidValue, text).exit();
        }
        chosen
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if arguments.mutants {
        return mutants(&arguments);
    }
    let mut passed = true;
    let (mut states, mut seconds) = (0, 0.0);
    for bounds in arguments.chosen(&ALL, |bounds| bounds.name) {
        let mut bounds = *bounds;
        arguments.set.iter().for_each(|(set, value)| set(&mut bounds, *value));
        println!("{}\n  bounds: {}", bounds.name, bounds);
        let found = search(bounds, arguments.threads, Duration::from_secs(arguments.seconds));
        print(&found);
        passed &= found.holds();
        states += found.states;
        seconds += found.took.as_secs_f64();
    }
    println!(
        "{states} states in {seconds:.0} s: {}",
        if passed { "nothing violated" } else { "FAILED" }
    );
    if passed { ExitCode::SUCCESS } else { ExitCode::from(2) }
}

fn mutants(arguments: &Arguments) -> ExitCode {
    let mut survivors = 0;
    for mutant in arguments.chosen(&mutants::ALL, |mutant| mutant.name) {
        let found = search_without(
            mutant.rules,
            mutant.bounds,
            mutant.guarantee,
            Duration::from_secs(arguments.seconds),
        );
        println!("{} ({} states, {:.1} s)", mutant.name, found.states, found.took.as_secs_f64());
        match found.verdict(mutant.guarantee).and_then(|verdict| verdict.trace.as_ref()) {
            Some(trace) => println!("  violates {}\n{trace}", mutant.guarantee),
            None => survivors += 1,
        }
    }
    println!("{survivors} mutants survived");
    if survivors == 0 { ExitCode::SUCCESS } else { ExitCode::from(2) }
}

fn print(found: &SearchResult) {
    let exhausted =
        if found.exhausted { "every one within the bounds" } else { "INCOMPLETE: timed out" };
    println!(
        "  {} states ({exhausted}), depth {}, {:.1} s",
        found.states,
        found.depth,
        found.took.as_secs_f64()
    );
    for verdict in &found.verdicts {
        println!("  {} {}", if verdict.holds { "holds   " } else { "VIOLATED" }, verdict.property);
        if let Some(trace) = &verdict.trace {
            println!("{trace}");
        }
    }
}

fn change(text: &str) -> Result<(Setter, u8), String> {
    let (name, value) = text.split_once('=').unwrap_or((text, "1"));
    let Some((_, set)) = SETTERS.iter().find(|(known, _)| *known == name) else {
        let names = SETTERS.map(|(name, _)| name).join(", ");
        return Err(format!("there is no bound {name:?}; there are: {names}"));
    };
    let value = value.parse().map_err(|_| format!("{name} takes a number from 0 to 255"))?;
    Ok((*set, value))
}
