//! The descendants of a process that shares this one's process group, so that a signal reaches them.

use std::collections::BTreeSet;

use rustix::process::{Pid, Signal, kill_process};

pub fn send(processes: &BTreeSet<i32>, signal: Signal, is_wanted: impl Fn(Pid) -> bool) {
    for pid in processes.iter().copied().filter_map(Pid::from_raw).filter(|pid| is_wanted(*pid)) {
        let _has_just_ended = kill_process(pid, signal);
    }
}

/// Those of `family` that still run, and all their descendants.
pub fn with_descendants(mut family: BTreeSet<i32>) -> BTreeSet<i32> {
    let running = running_processes();
    family.retain(|member| running.iter().any(|(pid, _)| pid == member));
    let is_new_child = |family: &BTreeSet<i32>, (pid, parent): &(i32, i32)| {
        family.contains(parent) && !family.contains(pid)
    };
    while let Some((child, _)) = running.iter().find(|process| is_new_child(&family, process)) {
        family.insert(*child);
    }
    family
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
