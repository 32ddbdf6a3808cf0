//! CPU starvation: busy threads and processes that compete with the cluster and its clients.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use bellwether_integration_tests::process::Process;

/// Busy threads for each CPU.
const THREADS_PER_CPU: usize = 6;
/// The threads stop by themselves after this long, even if the fault is never healed.
const LASTS_MAX: Duration = Duration::from_mins(1);

/// Starts `count` busy processes. They end when they are dropped, or with this process.
pub fn busy_processes(count: u8, dir: &Path) -> Result<Vec<Process>> {
    let mut command = Command::new("sh");
    command.args(["-c", "while :; do :; done"]);
    (0..count).map(|_| Process::start("busy loop", &command, &dir.join("busy.log"))).collect()
}

/// The threads run until this is dropped.
pub(super) struct BusyThreads {
    _wanted: Arc<()>,
}

impl BusyThreads {
    pub fn start() -> Result<BusyThreads> {
        let (wanted, until) = (Arc::new(()), Instant::now() + LASTS_MAX);
        for _ in 0..std::thread::available_parallelism()?.get() * THREADS_PER_CPU {
            let wanted = Arc::downgrade(&wanted);
            std::thread::Builder::new()
                .name("busy".to_owned())
                .spawn(move || while wanted.strong_count() > 0 && Instant::now() < until {})?;
        }
        Ok(BusyThreads { _wanted: wanted })
    }
}
