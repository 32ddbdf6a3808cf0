//! The stored instruction counts: one line for the compiler version, and one per path.

use std::fmt;
use std::fmt::Write as _;
use std::path::Path;

use anyhow::{Context, Result};

/// The allowed relative change. Run-to-run noise is below a hundredth of it.
const TOLERANCE: f64 = 0.03;

/// The allowed relative change when the compiler version differs from the stored one.
const CROSS_COMPILER_TOLERANCE: f64 = 0.2;

/// Instructions per message on each path.
#[derive(Clone, Debug, PartialEq)]
pub struct Figures {
    pub compiler: String,
    pub paths: Vec<(&'static str, f64)>,
}

impl Figures {
    pub fn read(file: &Path) -> Result<Figures> {
        let text = std::fs::read_to_string(file);
        let text = text.with_context(|| format!("reading {}", file.display()))?;
        Figures::parse(&text).with_context(|| format!("parsing {}", file.display()))
    }

    fn parse(text: &str) -> Result<Figures> {
        let mut lines = text.lines();
        let compiler = lines.next().context("the file is empty")?.to_owned();
        let mut paths = Vec::new();
        for line in lines {
            let (name, figure) = line.split_once(' ').context("expected a name and a number")?;
            // Ignore paths that are no longer measured.
            if let Some(path) = crate::paths::Path::ALL.iter().find(|path| path.name() == name) {
                paths.push((path.name(), figure.trim().parse()?));
            }
        }
        Ok(Figures { compiler, paths })
    }

    pub fn write(&self, file: &Path) -> Result<()> {
        let written = std::fs::write(file, self.to_string());
        written.with_context(|| format!("writing {}", file.display()))
    }

    /// Returns a report of the changes, and whether all are within the tolerance.
    pub fn compare(&self, now: &Figures) -> (String, bool) {
        let same = self.compiler == now.compiler;
        let tolerance = if same { TOLERANCE } else { CROSS_COMPILER_TOLERANCE };
        let mut report = String::new();
        let mut add_line =
            |line: String| writeln!(report, "{line}").expect("writing to a String cannot fail");
        if !same {
            add_line(format!("Stored by {}; this is {}.", self.compiler, now.compiler));
        }
        add_line(format!(
            "{:20} {:>10} {:>10} {:>8}",
            "instructions a message", "stored", "now", "change"
        ));
        let mut holds = true;
        for (name, counted) in &now.paths {
            let Some((_, stored)) = self.paths.iter().find(|(known, _)| known == name) else {
                holds = false;
                add_line(format!("{name:22} {:>10} {counted:>10.1}", "none"));
                continue;
            };
            let change = counted / stored - 1.0;
            let verdict = match change {
                ..0.0 if change < -tolerance => "  LESS",
                0.0.. if change > tolerance => "  MORE",
                _ => "",
            };
            holds &= verdict.is_empty();
            add_line(format!(
                "{name:22} {stored:>10.1} {counted:>10.1} {:>+7.1}%{verdict}",
                change * 100.0
            ));
        }
        if !holds {
            add_line(format!(
                "\nA path differs by more than {:.0} %. If that is intended, store the new figures \
                 and commit them:\n\n    bench/instructions.sh --store\n\nTo profile a path: \
                 valgrind --tool=callgrind target/release/bellwether-instructions --walk PATH, \
                 then callgrind_annotate.",
                tolerance * 100.0
            ));
        }
        (report, holds)
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.compiler)?;
        self.paths.iter().try_for_each(|(name, figure)| writeln!(f, "{name} {figure:.1}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn figures(compiler: &str, publish: f64) -> Figures {
        Figures { compiler: compiler.to_owned(), paths: vec![("publish-encode", publish)] }
    }

    #[test]
    fn figures_are_read_as_they_were_written() {
        let written = figures("rustc 1.90.0", 12.5);
        assert_eq!(Figures::parse(&written.to_string()).unwrap(), written);
    }

    #[test]
    fn change_beyond_the_tolerance_fails_with_instructions() {
        let stored = figures("a", 100.0);
        assert!(stored.compare(&figures("a", 102.9)).1);
        for changed in [104.0, 96.0] {
            let (report, holds) = stored.compare(&figures("a", changed));
            assert!(!holds && report.contains("publish-encode") && report.contains("--store"));
        }
    }

    #[test]
    fn another_compiler_gets_a_wider_but_finite_tolerance() {
        let stored = figures("a", 100.0);
        assert!(stored.compare(&figures("b", 115.0)).1);
        assert!(!stored.compare(&figures("b", 130.0)).1);
    }

    #[test]
    fn path_without_a_stored_count_fails() {
        let stored = Figures { paths: Vec::new(), ..figures("a", 1.0) };
        assert!(!stored.compare(&figures("a", 1.0)).1);
    }
}
