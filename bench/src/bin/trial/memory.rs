//! The memory of a server's process.

use anyhow::{Context, Result};

/// The anonymous resident memory of the process with this id.
pub fn anonymous_kib(process: u32) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{process}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
    Ok(line.context("no RssAnon")?.trim_end_matches("kB").trim().parse()?)
}
