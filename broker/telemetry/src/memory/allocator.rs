//! The regulator: keeps freed memory from taking the process above its limit.
//!
//! jemalloc holds freed pages for 10 s, and for longer in an idle thread's arena. While many
//! clients' buffers come and go, that doubles a small broker's resident memory. A shorter time costs
//! a burst of publishes a third of its speed in page faults, so it applies only near the limit.

use std::error::Error;

use bellwether_allocator::keep_freed_pages;
use procfs::FromRead;
use procfs::process::StatM;

/// Above this share of the memory limit, freed pages return to the system immediately.
const RESIDENT_PERCENT_MAX: u64 = 60;

/// While the counted memory stays the same, only one poll in this many reads the resident memory.
const IDLE_POLLS_PER_READ: u32 = 5;

/// Tells the allocator whether to keep freed pages.
#[derive(Default)]
pub(super) struct Regulator {
    is_near_limit: bool,
    has_warned: bool,
    idle_polls: u32,
}

impl Regulator {
    pub fn poll(&mut self, limit: Option<u64>, is_idle: bool) {
        self.idle_polls = if is_idle { (self.idle_polls + 1) % IDLE_POLLS_PER_READ } else { 0 };
        if self.idle_polls > 0 {
            return;
        }
        if let Some(Err(error)) = limit.map(|limit| self.update(limit))
            && !std::mem::replace(&mut self.has_warned, true)
        {
            tracing::warn!(%error, "could not regulate the allocator; freed memory may exceed memory-limit");
        }
    }

    fn update(&mut self, limit: u64) -> Result<(), Box<dyn Error>> {
        let pages = StatM::from_file("/proc/self/statm")?;
        let anonymous = pages.resident.saturating_sub(pages.shared) * procfs::page_size();
        let is_near_limit = anonymous > limit / 100 * RESIDENT_PERCENT_MAX;
        if is_near_limit != self.is_near_limit {
            keep_freed_pages(!is_near_limit).map_err(|error| error.to_string())?;
            self.is_near_limit = is_near_limit;
        }
        Ok(())
    }
}
