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

/// Allocated of each file before the clock runs; then it is written again from its beginning.
const FILE_BYTES: u64 = 512 * 1024 * 1024;

/// Written between two syncs of a file, or a window of messages where that is less.
const SYNC_BYTES: u64 = 1024 * 1024;

/// Writes messages of the workload's size for so long.
pub fn write(workload: Workload, time: Duration) -> Result<Figures> {
    let folder = tempfile::Builder::new().prefix("bellwether-bench-files-").tempdir()?;
    let files = (0..REPLICAS).map(|number| allocated(&folder.path().join(number.to_string())));
    let files: Vec<File> = files.collect::<Result<_>>()?;
    let begun = Instant::now();
    let written = std::thread::scope(|scope| {
        let start = |file| scope.spawn(move || fill(file, workload, begun + time));
        let writers: Vec<_> = files.iter().map(start).collect();
        let ended = writers
            .into_iter()
            .map(|writer| writer.join().map_err(|_| anyhow!("a writer has failed"))?);
        ended.collect::<Result<Vec<_>>>()
    })?;
    let took = begun.elapsed().as_secs_f64();
    let mut syncs = Histogram::new(3)?;
    for (_, latency) in &written {
        syncs.add(latency)?;
    }
    // A message counts once it is in all of them.
    let messages = written.iter().map(|(messages, _)| *messages).min().context("three files")?;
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

fn allocated(path: &Path) -> Result<File> {
    let file = OpenOptions::new().write(true).create_new(true).open(path)?;
    fallocate(&file, FallocateFlags::empty(), 0, FILE_BYTES).context("allocating a file")?;
    file.sync_all()?;
    Ok(file)
}

/// How many messages are in the file by then, and how long its syncs took.
fn fill(file: &File, workload: Workload, until: Instant) -> Result<(u64, Histogram<u64>)> {
    let Workload { payload, window, .. } = workload;
    let sync_bytes = SYNC_BYTES.min((payload * window) as u64);
    let message = vec![7; payload];
    let (mut messages, mut at, mut unsynced) = (0, 0, 0);
    let mut syncs = Histogram::new(3)?;
    while Instant::now() < until {
        file.write_all_at(&message, at)?;
        messages += 1;
        at += payload as u64;
        unsynced += payload as u64;
        if unsynced >= sync_bytes {
            let begun = Instant::now();
            file.sync_data()?;
            syncs.record(begun.elapsed().as_micros() as u64)?;
            unsynced = 0;
        }
        if at + payload as u64 > FILE_BYTES {
            at = 0;
        }
    }
    file.sync_data()?;
    Ok((messages, syncs))
}
