//! Broker-wide resource limits: memory, connections, and what unauthenticated connections may use.

use std::time::Duration;

use bellwether_telemetry::memory::{MEMORY_LIMIT_MIN, MEMORY_LIMIT_PERCENT, machine_memory};

use super::{InvalidSetting, KIB, MIB, check_duration, check_range};

/// Assumed machine memory when the operating system does not report it.
const MACHINE_BYTES_UNKNOWN: u64 = 1024 * MIB;

/// Broker-wide resource limits. Each field is a setting of the same name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// Limit on all memory pools together. Above it, producers get no credit (backpressure).
    /// `None`: 40% of the machine's or the cgroup's memory.
    pub memory_limit: Option<u64>,
    /// Connections per source address; 0 is unlimited. Set it only where clients do not share an
    /// address. Default: 0.
    pub connections_per_address_max: usize,
    /// Connections that have not completed the handshake. Default: 512.
    pub handshakes_max: usize,
    /// Incomplete handshakes per source address, so that one address cannot lock out the others.
    /// Default: 128.
    pub handshakes_per_address_max: usize,
    /// Average accept rate; 0 is unlimited. Excess connections wait in the listen backlog. Default:
    /// 2,000.
    pub accepts_per_second_max: u32,
    /// The time over which an incomplete frame must arrive at 1 kB a second. Raise it for clients
    /// on unreliable networks. Default: 10 s.
    pub frame_timeout: Duration,
    /// A client that reads none of its pending output for this long is disconnected. Default: 15 s.
    pub write_timeout: Duration,
    /// Producers are throttled and a warning is logged when the journal's file system has less free
    /// space than this. Publishes are refused below `disk-free-min`. Default: 1 GiB.
    pub disk_free_warn: u64,
    /// Producers across all connections. Default: 100,000.
    pub producers_max: usize,
    /// Consumers across all connections. Default: 100,000.
    pub consumers_max: usize,
}

impl Default for Bounds {
    fn default() -> Bounds {
        Bounds {
            memory_limit: None,
            connections_per_address_max: 0,
            handshakes_max: 512,
            handshakes_per_address_max: 128,
            accepts_per_second_max: 2_000,
            frame_timeout: Duration::from_secs(10),
            write_timeout: Duration::from_secs(15),
            disk_free_warn: 1024 * MIB,
            producers_max: 100_000,
            consumers_max: 100_000,
        }
    }
}

impl Bounds {
    /// The effective memory limit, and a description of its source.
    #[must_use]
    pub fn memory_limit_in_force(&self) -> (u64, String) {
        if let Some(limit) = self.memory_limit {
            return (limit, "the setting".to_owned());
        }
        let (bytes, source) = match machine_memory() {
            Some(memory) => (memory.bytes, memory.source.display().to_string()),
            None => {
                (MACHINE_BYTES_UNKNOWN, "1 GiB (assumed; the memory size is unknown)".to_owned())
            }
        };
        let share = bytes / 100 * MEMORY_LIMIT_PERCENT;
        (share.max(MEMORY_LIMIT_MIN), format!("{MEMORY_LIMIT_PERCENT} % of {source}"))
    }

    pub(super) fn check(&self, connections_max: usize) -> Result<(), InvalidSetting> {
        let ms = Duration::from_millis;
        if let Some(limit) = self.memory_limit {
            check_range("memory-limit", limit, MEMORY_LIMIT_MIN, 1024 * 1024 * MIB)?;
        }
        let connections = connections_max as u64;
        let per_address = self.connections_per_address_max as u64;
        check_range("connections-per-address-max", per_address, 0, connections)?;
        check_range("handshakes-max", self.handshakes_max as u64, 1, 64 * KIB)?;
        let per_address = self.handshakes_per_address_max as u64;
        check_range("handshakes-per-address-max", per_address, 1, self.handshakes_max as u64)?;
        let accepts = u64::from(self.accepts_per_second_max);
        check_range("accepts-per-second-max", accepts, 0, 1_000_000)?;
        check_duration("frame-timeout", self.frame_timeout, ms(100), ms(600_000))?;
        check_duration("write-timeout", self.write_timeout, ms(100), ms(600_000))?;
        check_range("disk-free-warn", self.disk_free_warn, 0, 1024 * 1024 * MIB)?;
        check_range("producers-max", self.producers_max as u64, 1, 10_000_000)?;
        check_range("consumers-max", self.consumers_max as u64, 1, 10_000_000)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_limit_too_small_for_a_message_is_refused_by_name() {
        let bounds = Bounds { memory_limit: Some(MIB), ..Bounds::default() };
        let error = bounds.check(10).unwrap_err().to_string();
        assert!(
            error.starts_with("memory-limit = 1048576: the allowed range is 100663296 to"),
            "{error}"
        );
    }

    #[test]
    fn per_address_limit_may_not_exceed_the_total_limit() {
        let bounds = Bounds { handshakes_per_address_max: 600, ..Bounds::default() };
        assert_eq!(bounds.check(10).unwrap_err().key, "handshakes-per-address-max");
    }

    #[test]
    fn effective_memory_limit_reports_its_source() {
        let set = Bounds { memory_limit: Some(200 * MIB), ..Bounds::default() };
        assert_eq!(set.memory_limit_in_force(), (200 * MIB, "the setting".to_owned()));
        let (limit, source) = Bounds::default().memory_limit_in_force();
        assert!(limit >= MEMORY_LIMIT_MIN && source.contains("40 % of"), "{limit} {source}");
    }
}
