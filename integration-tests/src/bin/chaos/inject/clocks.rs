//! Wrong wall clocks: a jump under a running broker, and a restart with a clock that is far off.

use std::time::Duration;

use anyhow::Result;

use super::Injector;

const HOUR_MS: i64 = 3_600_000;
const DAY_MS: i64 = 24 * HOUR_MS;
/// The smallest jump is less than a lease.
const JUMPS_MS: [i64; 4] = [250, 5_000, HOUR_MS, 365 * DAY_MS];
const ERRORS_AT_START_MS: [i64; 3] = [HOUR_MS, 30 * DAY_MS, 20 * 365 * DAY_MS];
/// Peers use a clock's reading for 2 s. The rest covers its way over a slow link.
pub(super) const READING_LASTS: Duration = Duration::from_secs(3);

impl Injector {
    pub(super) fn jump_the_clock(&mut self, id: u32, draw: u64) -> Result<()> {
        self.set_the_clock(id, &JUMPS_MS, draw)
    }

    pub(super) fn restart_with_a_wrong_clock(&mut self, id: u32, draw: u64) -> Result<()> {
        self.cluster.broker(id).kill()?;
        self.set_the_clock(id, &ERRORS_AT_START_MS, draw)?;
        self.cluster.broker(id).start()
    }

    /// Sets the clock ahead or behind by one of `sizes_ms`.
    fn set_the_clock(&mut self, id: u32, sizes_ms: &[i64], draw: u64) -> Result<()> {
        if self.cluster.brokers().len() < 3 {
            self.missed("one wrong clock is a minority only among three or more".to_owned());
            return Ok(());
        }
        let size = sizes_ms[draw as usize % sizes_ms.len()];
        let ahead = if draw & (1 << 32) == 0 { size } else { -size };
        self.recorder.note(&format!("the clock of broker {id} is ahead by {ahead} ms"));
        self.cluster.broker(id).set_clock_offset(ahead)
    }
}
