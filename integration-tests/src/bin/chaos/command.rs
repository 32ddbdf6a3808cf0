//! Custom faults: `sh` commands that are called with the argument `begin` and later `heal`. Their
//! environment describes the cluster.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

/// The default of `--fault-command-timeout`.
pub const TIMEOUT_SECONDS: u64 = 120;

static TIMEOUT: AtomicU64 = AtomicU64::new(TIMEOUT_SECONDS);

pub fn set_timeout(seconds: u64) {
    TIMEOUT.store(seconds, Ordering::Relaxed);
}

/// A run's fault commands. They have their own random generator, so a seed gives the same built-in
/// faults with and without them.
#[derive(Debug)]
pub struct Commands {
    random: StdRng,
    lines: Vec<String>,
}

/// A scheduled call of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Drawn {
    pub line: String,
    /// The pause before the call.
    pub after: Duration,
    /// From the end of `begin` to `heal`.
    pub lasts: Duration,
    /// A random number for the command's own choices.
    pub draw: u32,
}

impl Commands {
    pub fn new(seed: u64, lines: &[String]) -> Commands {
        Commands { random: StdRng::seed_from_u64(!seed), lines: lines.to_vec() }
    }

    /// Draws a command, or `None` if it is the turn of one of the `others` built-in kinds.
    pub fn draw(&mut self, others: usize) -> Option<Drawn> {
        let line = self.lines.choose(&mut self.random)?.clone();
        let is_turn = self.random.random_range(0..self.lines.len() + others) < self.lines.len();
        let mut time = |range| Duration::from_millis(self.random.random_range(range));
        let (after, lasts) = (time(1_000..=4_000), time(1_000..=8_000));
        let draw = self.random.random();
        is_turn.then_some(Drawn { line, after, lasts, draw })
    }
}

/// The environment variables for a command.
pub type Environment = Vec<(String, String)>;

/// Runs the command with the argument `what`, and waits for it to exit.
pub async fn call(line: &str, what: &str, environment: &Environment) -> Result<()> {
    let mut call = Call::start(line, what, environment)?;
    while !call.has_ended()? {
        tokio::time::sleep(Call::CHECK_INTERVAL).await;
    }
    Ok(())
}

/// A running command. It is polled, so that a destructor can wait for it too.
struct Call {
    line: String,
    child: std::process::Child,
    begun: Instant,
    timeout: Duration,
}

impl Call {
    const CHECK_INTERVAL: Duration = Duration::from_millis(10);

    fn start(line: &str, what: &str, environment: &Environment) -> Result<Call> {
        let line = format!("{line} {what}");
        let environment = environment.iter().map(|(name, value)| (name, value));
        let child = std::process::Command::new("sh").args(["-c", &line]).envs(environment).spawn();
        let child = child.with_context(|| format!("calling `{line}`"))?;
        let timeout = Duration::from_secs(TIMEOUT.load(Ordering::Relaxed));
        Ok(Call { line, child, begun: Instant::now(), timeout })
    }

    /// Fails if the command has failed, or is overdue and has been killed.
    fn has_ended(&mut self) -> Result<bool> {
        let Call { line, child, begun, timeout } = self;
        if let Some(status) = child.try_wait()? {
            ensure!(status.success(), "the fault command `{line}` ended with {status}");
            return Ok(true);
        }
        if begun.elapsed() >= *timeout {
            child.kill()?;
            child.wait()?;
            bail!(
                "the fault command `{line}` took more than {timeout:?} (--fault-command-timeout)"
            );
        }
        Ok(false)
    }
}

/// A guard that heals a started fault on drop, unless it is already healed. A command's effects
/// would otherwise outlast a failed or interrupted run.
pub struct HealGuard<'a> {
    line: &'a str,
    environment: &'a Environment,
    healed: bool,
}

impl<'a> HealGuard<'a> {
    /// Create the guard before calling `begin`, which may fail halfway.
    pub fn new(line: &'a str, environment: &'a Environment) -> HealGuard<'a> {
        HealGuard { line, environment, healed: false }
    }

    /// Tries twice, because Ctrl-C also ends a command that is running.
    pub async fn heal(mut self) -> Result<()> {
        let mut outcome = call(self.line, "heal", self.environment).await;
        if let Err(error) = &outcome {
            eprintln!("{error:#}; trying again");
            outcome = call(self.line, "heal", self.environment).await;
        }
        self.healed = true;
        outcome.context("the fault may still be in effect")
    }

    fn heal_now(&self) -> Result<()> {
        let mut call = Call::start(self.line, "heal", self.environment)?;
        while !call.has_ended()? {
            #[expect(clippy::disallowed_methods, reason = "a destructor cannot await")]
            std::thread::sleep(Call::CHECK_INTERVAL);
        }
        Ok(())
    }
}

impl Drop for HealGuard<'_> {
    fn drop(&mut self) {
        if !self.healed
            && let Err(error) = self.heal_now()
        {
            eprintln!("a fault command could not be healed: {error:#}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_share_draws_with_other_faults_and_get_all_when_alone() {
        let lines = ["one".to_owned(), "two".to_owned()];
        let drawn = |others| {
            let mut commands = Commands::new(7, &lines);
            (0..1_000).filter_map(|_| commands.draw(others)).collect::<Vec<_>>()
        };
        assert_eq!(drawn(0).len(), 1_000);
        let among = drawn(18);
        assert!(
            (50..200).contains(&among.len()),
            "expected about a tenth of the draws, got {}",
            among.len()
        );
        assert!(lines.iter().all(|line| among.iter().any(|drawn| drawn.line == *line)));
        assert_eq!(among, drawn(18));
        assert_eq!(Commands::new(7, &[]).draw(0), None);
    }

    #[tokio::test]
    async fn command_is_healed_once_even_if_the_run_is_aborted() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        let environment: Environment = vec![("WHERE".to_owned(), log.display().to_string())];
        let line = r#"sh -c 'echo "$0" >> "$WHERE"'"#;
        {
            let begun = HealGuard::new(line, &environment);
            call(line, "begin", &environment).await.unwrap();
            begun.heal().await.unwrap();
        }
        drop(HealGuard::new(line, &environment));
        assert_eq!(std::fs::read_to_string(&log).unwrap(), "begin\nheal\nheal\n");
        assert!(call("false", "begin", &environment).await.is_err());
    }

    #[test]
    fn overdue_command_is_killed() {
        let mut call = Call::start("exec sleep", "600", &Vec::new()).unwrap();
        assert!(!call.has_ended().unwrap());
        call.timeout = Duration::ZERO;
        assert!(call.has_ended().unwrap_err().to_string().contains("--fault-command-timeout"));
    }

    #[tokio::test]
    async fn heal_that_a_signal_has_ended_is_repeated() {
        let dir = tempfile::tempdir().unwrap();
        let environment = vec![("WHERE".to_owned(), dir.path().display().to_string())];
        let line = r#"cd "$WHERE"; mkdir first && kill $$; touch"#;
        HealGuard::new(line, &environment).heal().await.unwrap();
        assert!(dir.path().join("heal").exists());
    }
}
