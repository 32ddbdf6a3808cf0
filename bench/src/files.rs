//! Three plain files, written and synced at once: what no system with three synced copies on this disk goes beyond.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use hdrhistogram::Histogram;
use rustix::fs::{FallocateFlags, fallocate};

use crate::result::{Figures, Latency};
use crate::workload::{REPLICAS, Workload};

/// Of each file. It is written once before the clock runs, as servers are warmed up, and then again and again from its beginning.
const FILE_BYTES: u64 = 512 * 1024 * 1024;

/// Written by one call between two syncs of a file, or a window of messages where that is less.
const SYNC_BYTES: usize = 1024 * 1024;

/// Writes messages of the workload's size for so long.
pub fn write(workload: Workload, time: Duration) -> Result<Figures> {
    let together = (SYNC_BYTES / workload.payload).clamp(1, workload.window);
    let group = &vec![7; together * workload.payload];
    let folder = tempfile::Builder::new().prefix("bellwether-bench-files-").tempdir()?;
    let files =
        (0..REPLICAS).map(|number| allocated(&folder.path().join(number.to_string()), group));
    let files: Vec<File> = files.collect::<Result<_>>()?;
    let begun = Instant::now();
    let written = std::thread::scope(|scope| {
        let start = |file| scope.spawn(move || fill(file, group, begun + time));
        let writers: Vec<_> = files.iter().map(start).collect();
        let ended = writers
            .into_iter()
            .map(|writer| writer.join().map_err(|_| anyhow!("a writer has failed"))?);
        ended.collect::<Result<Vec<_>>>()
    })?;
    let took = begun.elapsed().as_secs_f64();
    let mut syncs = Histogram::new(3)?;
    for latency in &written {
        syncs.add(latency)?;
    }
    // A message counts once it is in all of them.
    let messages =
        written.iter().map(|syncs| syncs.len() * together as u64).min().context("three files")?;
    Ok(Figures {
        messages,
        duplicates: 0,
        seconds: took,
        messages_per_second: messages as f64 / took,
        asked_per_second: None,
        in_per_second: None,
        out_per_second: None,
        confirm_ms: Latency::of(&syncs),
        arrival_ms: Latency::of(&syncs),
        servers_cpu_us: 0.0,
        load_cpu_us: 0.0,
        cores_busy: 0.0,
    })
}

/// Where in a file groups like this one lie.
fn places(group: &[u8]) -> impl Iterator<Item = u64> + Clone {
    (0..=FILE_BYTES - group.len() as u64).step_by(group.len())
}

/// A file that is full of such groups.
fn allocated(path: &Path, group: &[u8]) -> Result<File> {
    let file = OpenOptions::new().write(true).create_new(true).open(path)?;
    fallocate(&file, FallocateFlags::empty(), 0, FILE_BYTES).context("allocating a file")?;
    for at in places(group) {
        file.write_all_at(group, at)?;
    }
    file.sync_all()?;
    Ok(file)
}

/// Writes and syncs one group after another; answers how long each sync took.
fn fill(file: &File, group: &[u8], until: Instant) -> Result<Histogram<u64>> {
    let mut syncs = Histogram::new(3)?;
    for at in places(group).cycle().take_while(|_| Instant::now() < until) {
        file.write_all_at(group, at)?;
        let begun = Instant::now();
        file.sync_data()?;
        syncs.record(begun.elapsed().as_micros() as u64)?;
    }
    Ok(syncs)
}
