//! CPU starvation: busy threads that compete with the brokers, the ensemble and the clients.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;

/// Busy threads for each CPU.
const THREADS_PER_CPU: usize = 6;
/// The threads stop by themselves after this long, even if the fault is never healed.
const LASTS_MAX: Duration = Duration::from_secs(60);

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
