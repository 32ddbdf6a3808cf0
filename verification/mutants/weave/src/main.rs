//! Merges many mutants into one tree, so that one build serves them all. A mutated function gets
//! all its bodies and selects one at run time. `run.sh` calls this in a copy of the tree.
//!
//! The argument is a directory with the mutated files, and stdin lists them as `MUTANT/PATH`.
//! Stdout lists the mutants that were left out because they change more than function bodies.

mod bodies;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context as _;

/// Tests whether a mutant is selected. It is appended to each woven file.
const CHOICE: &str = r#"
fn mutant_is_on(name: &str) -> bool {
    static CHOSEN: std::sync::OnceLock<String> = std::sync::OnceLock::new();
    CHOSEN.get_or_init(|| std::env::var("MUTANT").unwrap_or_default()) == name
}
"#;

/// A file with one mutant applied.
struct Mutated {
    mutant: String,
    text: String,
}

fn main() -> anyhow::Result<()> {
    let dir =
        PathBuf::from(std::env::args_os().nth(1).context("expected the directory of the mutants")?);
    let mut refused = BTreeMap::new();
    let mut files: BTreeMap<PathBuf, Vec<Mutated>> = BTreeMap::new();
    for line in std::io::stdin().lines() {
        let line = line?;
        let (mutant, path) = line.split_once('/').context("expected MUTANT/PATH")?;
        let text = fs::read_to_string(dir.join(&line))?;
        if let Err(why) = can_be_woven(Path::new(path), &text) {
            refused.insert(mutant.to_owned(), why);
        }
        files.entry(path.into()).or_default().push(Mutated { mutant: mutant.to_owned(), text });
    }
    // A mutant is in the tree as a whole or not at all.
    for (path, mutated) in &mut files {
        mutated.retain(|file| !refused.contains_key(&file.mutant));
        if !mutated.is_empty() {
            let woven = weave(&fs::read_to_string(path)?, mutated)?;
            fs::write(path, woven).with_context(|| format!("cannot write {}", path.display()))?;
        }
    }
    for (mutant, why) in refused {
        println!("{mutant} {why}");
    }
    Ok(())
}

fn can_be_woven(path: &Path, text: &str) -> anyhow::Result<()> {
    let original =
        fs::read_to_string(path).with_context(|| format!("it makes {}", path.display()))?;
    bodies::changes(&original, text).map(drop)
}

/// The file with all mutated bodies of each function. A body follows the line that names its
/// mutant, so a compile error identifies the mutant to leave out.
fn weave(original: &str, mutants: &[Mutated]) -> anyhow::Result<String> {
    let mut others: BTreeMap<usize, Vec<(&str, &str)>> = BTreeMap::new();
    for mutated in mutants {
        for (function, body) in bodies::changes(original, &mutated.text)? {
            others.entry(function).or_default().push((&mutated.mutant, body));
        }
    }
    let (mut woven, mut written) = (String::new(), 0);
    for (function, body) in bodies::bodies(original)?.into_iter().enumerate() {
        let Some(others) = others.get(&function) else { continue };
        let before = &original[written..body.start];
        let signature = &before[before.rfind("fn ").unwrap_or(0)..];
        writeln!(woven, "{before}{{")?;
        for (mutant, body) in others {
            write!(woven, "if mutant_is_on({mutant:?}) {}\nelse ", of_one_type(signature, body))?;
        }
        write!(woven, "{}\n// no mutant\n}}", of_one_type(signature, &original[body.clone()]))?;
        written = body.end;
    }
    Ok(woven + &original[written..] + CHOICE)
}

/// Boxes an `impl Iterator` result, because all bodies of a function must return the same type.
fn of_one_type(signature: &str, body: &str) -> String {
    match signature.contains("-> impl Iterator") {
        true => format!("{{ Box::new({body}) as Box<dyn Iterator<Item = _> + '_> }}"),
        false => body.to_owned(),
    }
}
