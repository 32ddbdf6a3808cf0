//! The request rate limit: a token bucket per client address.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::error::ApiError;

/// An address may make the requests of this period at once.
const BURST: Duration = Duration::from_secs(10);

/// The most addresses in the table.
const ADDRESSES_MAX: usize = 4_096;

pub(super) struct RateLimiter {
    per_second: u32,
    /// When each address's bucket will be full again.
    full_at: Mutex<HashMap<IpAddr, Instant>>,
}

impl RateLimiter {
    pub fn new(per_second: u32) -> RateLimiter {
        RateLimiter { per_second, full_at: Mutex::default() }
    }

    pub fn admit(&self, address: IpAddr, now: Instant) -> Result<(), ApiError> {
        let Some(cost) = Duration::from_secs(1).checked_div(self.per_second) else { return Ok(()) };
        let address = network(address);
        let mut table = self.full_at.lock();
        if table.len() >= ADDRESSES_MAX && !table.contains_key(&address) {
            // The fullest bucket carries the least information.
            let fullest = table.iter().min_by_key(|(_, at)| **at).map(|(address, _)| *address);
            table.remove(&fullest.unwrap_or(address));
        }
        let full_at = table.entry(address).or_insert(now);
        let next = (*full_at).max(now) + cost;
        if next > now + BURST {
            return Err(ApiError::too_many_requests(format!(
                "this address is over the limit of {} requests per second; slow down, or raise \
                 --http-requests-per-second",
                self.per_second
            )));
        }
        *full_at = next;
        Ok(())
    }
}

/// One IPv6 client usually owns a whole /64.
fn network(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn admitted(limiter: &RateLimiter, address: u32, now: Instant) -> usize {
        let address = Ipv4Addr::from_bits(address).into();
        (0..100).filter(|_| limiter.admit(address, now).is_ok()).count()
    }

    #[test]
    fn each_address_gets_a_burst_and_then_the_sustained_rate() {
        let (limiter, now) = (RateLimiter::new(2), Instant::now());
        assert_eq!(admitted(&limiter, 1, now), 20);
        assert_eq!(admitted(&limiter, 2, now), 20);
        assert_eq!(admitted(&limiter, 1, now + Duration::from_secs(1)), 2);
        assert_eq!(admitted(&RateLimiter::new(0), 1, now), 100);
    }

    #[test]
    fn a_full_table_keeps_the_address_that_is_over_its_limit() {
        let (limiter, now) = (RateLimiter::new(2), Instant::now());
        admitted(&limiter, 0, now);
        for address in 1..ADDRESSES_MAX as u32 + 10 {
            limiter.admit(Ipv4Addr::from_bits(address).into(), now).unwrap();
        }
        assert_eq!(limiter.full_at.lock().len(), ADDRESSES_MAX);
        assert_eq!(admitted(&limiter, 0, now), 0);
    }
}
