//! The descendants of a process that shares this one's process group, so that a signal reaches them.

use std::collections::BTreeSet;
use std::io;

use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};

/// A process and its descendants, as far as they ran at the last [`Family::refresh`].
pub struct Family {
    /// A variable in their environment. It identifies a descendant whose parent has ended.
    marker: String,
    members: BTreeSet<i32>,
}

impl Family {
    pub fn spawn(command: &mut Command) -> io::Result<(Child, Family)> {
        // The name is unique, so that a nested family keeps the marker of the outer one.
        let marker = format!("STARTED_BY_BELLWETHER_{:016X}", rand::random::<u64>());
        let child = command.env(&marker, "1").spawn()?;
        let members = child.id().map(u32::cast_signed).into_iter().collect();
        Ok((child, Family { marker, members }))
    }

    /// Forgets the members that have ended, and adds new descendants.
    pub fn refresh(&mut self) {
        let running = running_processes();
        self.members.extend(marked_processes(&self.marker));
        self.members.retain(|member| running.iter().any(|(pid, _)| pid == member));
        while let Some((child, _)) = running.iter().find(|process| self.is_new_child(process)) {
            self.members.insert(*child);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    pub fn send(&self, signal: Signal, is_wanted: impl Fn(Pid) -> bool) {
        let members = self.members.iter().copied().filter_map(Pid::from_raw);
        for pid in members.filter(|pid| is_wanted(*pid)) {
            let _has_just_ended = kill_process(pid, signal);
        }
    }

    fn is_new_child(&self, (pid, parent): &(i32, i32)) -> bool {
        self.members.contains(parent) && !self.members.contains(pid)
    }
}

/// The processes that are younger than this one, and have the environment variable `marker`.
#[cfg(target_os = "linux")]
fn marked_processes(marker: &str) -> Vec<i32> {
    /// The position of the start time in `/proc/PID/stat`, after the program's name.
    const START_TIME: usize = 19;
    let started_at = |process: &std::path::Path| -> Option<u64> {
        let stat = std::fs::read(process.join("stat")).ok()?;
        let stat = String::from_utf8_lossy(&stat);
        stat.rsplit_once(')')?.1.split_whitespace().nth(START_TIME)?.parse().ok()
    };
    let own_start = started_at("/proc/self".as_ref());
    let marked = |entry: std::fs::DirEntry| -> Option<i32> {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        if started_at(&entry.path()) < own_start {
            return None;
        }
        let environment = std::fs::read(entry.path().join("environ")).ok()?;
        let mut variables = environment.split(|byte| *byte == 0);
        variables.any(|variable| variable.starts_with(marker.as_bytes())).then_some(pid)
    };
    std::fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(marked).collect()
}

/// Other systems have no `/proc` that shows the environment of a process.
#[cfg(not(target_os = "linux"))]
fn marked_processes(_marker: &str) -> Vec<i32> {
    Vec::new()
}

/// The id and the parent's id of every process that is no zombie.
fn running_processes() -> Vec<(i32, i32)> {
    let parse = |line: &String| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [pid, state, parent, ..] if !state.starts_with('Z') => {
            Some((pid.parse().ok()?, parent.parse().ok()?))
        }
        _ => None,
    };
    process_table().iter().filter_map(parse).collect()
}

/// A line for each process, which begins with its id, its state and its parent's id.
#[cfg(target_os = "linux")]
fn process_table() -> Vec<String> {
    let line = |entry: std::fs::DirEntry| {
        let stat = std::fs::read(entry.path().join("stat")).ok()?;
        let stat = String::from_utf8_lossy(&stat);
        // The program's name in between may contain anything.
        Some(format!("{} {}", stat.split_once(' ')?.0, stat.rsplit_once(')')?.1))
    };
    std::fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(line).collect()
}

#[cfg(not(target_os = "linux"))]
fn process_table() -> Vec<String> {
    let columns = ["-A", "-o", "pid=", "-o", "state=", "-o", "ppid="];
    let listed = std::process::Command::new("ps").args(columns).output();
    let listed = listed.map(|output| output.stdout).unwrap_or_default();
    String::from_utf8_lossy(&listed).lines().map(str::to_owned).collect()
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::process::Stdio;

    use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};

    use super::*;

    #[tokio::test]
    async fn descendant_whose_parent_has_ended_gets_the_signal() {
        // The orphan prints its id, and then waits for input that never comes.
        let script = "exec 3<&0; sh -c 'echo $$; read line <&3' &";
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let (mut child, mut family) = Family::spawn(&mut shell).unwrap();
        let _input = child.stdin.take();
        let mut output = BufReader::new(child.stdout.take().unwrap());
        let mut orphan = String::new();
        output.read_line(&mut orphan).await.unwrap();
        child.wait().await.unwrap();

        family.refresh();
        assert_eq!(family.members, BTreeSet::from([orphan.trim().parse().unwrap()]));
        family.send(Signal::KILL, |_| true);
        assert_eq!(output.read_to_string(&mut orphan).await.unwrap(), 0);
    }
}
