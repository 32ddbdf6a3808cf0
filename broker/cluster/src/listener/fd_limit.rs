//! The file descriptor limit: raises it to the hard limit, and caps client connections so that
//! enough descriptors remain for the journal, peers, the coordinator and the admin port.

use rustix::process::{Resource, getrlimit, setrlimit};
use tracing::{info, warn};

/// Minimum reserve, for journal segments, one or two connections per peer, snapshots, ZooKeeper and
/// metrics scrapes.
const RESERVED_MIN: u64 = 64;

/// Maximum reserve. A journal with this many segments holds 256 GiB.
const RESERVED_MAX: u64 = 4_096;

/// Between those bounds, a quarter of the limit is reserved.
const RESERVED_DIVISOR: u64 = 4;

/// macOS reports no hard limit by default, but may refuse a soft limit above `OPEN_MAX`.
const MACOS_OPEN_MAX: u64 = 10_240;

/// Raises the limit and returns how many connections fit, at most `wanted`.
#[must_use]
pub fn fit_connections(wanted: usize) -> usize {
    let limit = raise_open_files_limit();
    let fit = connections_within(limit);
    if wanted as u64 <= fit {
        return wanted;
    }
    let fit = usize::try_from(fit).unwrap_or(usize::MAX);
    warn!(
        limit,
        connections_max = fit,
        wanted,
        "accepting fewer connections than configured because the open file limit is too low; raise \
         it (ulimit -n, LimitNOFILE)"
    );
    fit
}

/// How many management connections fit, at most `wanted`. They use half of the reserve, so that an
/// operator can still connect when clients have taken all that they may.
#[must_use]
pub fn fit_management_connections(wanted: usize) -> usize {
    let limit = raise_open_files_limit();
    let reserved = limit.saturating_sub(connections_within(limit));
    usize::try_from(reserved / 2).map_or(wanted, |fit| fit.clamp(1, wanted))
}

/// Raises the soft limit to the hard limit and returns the limit in effect.
fn raise_open_files_limit() -> u64 {
    let mut limit = getrlimit(Resource::Nofile);
    let target = match cfg!(target_vendor = "apple") {
        true => Some(limit.maximum.map_or(MACOS_OPEN_MAX, |hard| hard.min(MACOS_OPEN_MAX))),
        false => limit.maximum,
    };
    if limit.current.unwrap_or(u64::MAX) >= target.unwrap_or(u64::MAX) {
        return limit.current.unwrap_or(u64::MAX);
    }
    let before = limit.current;
    limit.current = target;
    match setrlimit(Resource::Nofile, limit) {
        Ok(()) => {
            info!(?before, now = ?limit.current, "raised the open file limit");
            limit.current.unwrap_or(u64::MAX)
        }
        Err(error) => {
            warn!(%error, ?before, "could not raise the open file limit");
            before.unwrap_or(u64::MAX)
        }
    }
}

/// How many connections fit in `limit` after the reserve.
fn connections_within(limit: u64) -> u64 {
    let reserved = (limit / RESERVED_DIVISOR).clamp(RESERVED_MIN, RESERVED_MAX);
    limit.saturating_sub(reserved).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quarter_of_the_file_descriptors_is_reserved_within_bounds() {
        assert_eq!(connections_within(1_024), 768);
        assert_eq!(connections_within(1_048_576), 1_048_576 - 4_096);
        assert_eq!(connections_within(100), 36);
        assert_eq!(connections_within(10), 1, "a tiny limit must still allow one connection");
    }

    #[test]
    fn connection_limit_that_fits_is_unchanged() {
        assert_eq!(fit_connections(3), 3);
    }
}
