//! The throttle for the logins that a login service checks. A fleet behind one address has many
//! names, some of whose tokens have always expired, so failures count for a name at an address.
//!
//! *Invariants:* one name's failures delay no other name. No failure delays a password that was
//! right at its last use from that address, so nobody can lock a user out.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use bellwether_protocol::names::UserName;

use super::{
    ADDRESS_DELAY_MAX, Failures, GuessId, RECENT_LOGIN_TTL, TRACKED_MAX, count, evict_oldest,
    schedule_attempt,
};

/// One name and password from one address.
#[derive(Clone, Debug)]
pub struct Guess {
    pub address: Option<IpAddr>,
    pub name: UserName,
    pub id: GuessId,
}

#[derive(Debug, Default)]
pub struct NameThrottle {
    names: HashMap<(Option<IpAddr>, UserName), Failures>,
    /// The passwords that the service has judged, each with the time when it may be asked again.
    judged: HashMap<(Option<IpAddr>, GuessId), Failures>,
}

impl NameThrottle {
    /// The delay before the service is asked. `None` if the attempt is refused.
    pub fn admit(&mut self, now: Instant, guess: &Guess) -> Option<Duration> {
        // A repeat learns nothing new, but the service may have changed its mind.
        if let Some(known) = self.judged.get_mut(&(guess.address, guess.id)) {
            if now < known.next {
                return None;
            }
            known.next = now + ADDRESS_DELAY_MAX * known.count;
            return Some(Duration::ZERO);
        }
        let failures = self.names.get_mut(&(guess.address, guess.name.clone()));
        failures.map_or(Some(Duration::ZERO), |failures| schedule_attempt(failures, now))
    }

    pub fn record(&mut self, now: Instant, guess: &Guess, is_right: bool) {
        if self.judged.len() >= TRACKED_MAX {
            evict_oldest(&mut self.judged, now, RECENT_LOGIN_TTL);
        }
        let key = (guess.address, guess.id);
        let earlier = self.judged.get(&key).copied();
        let next = earlier.filter(|_| !is_right).map_or(now, |earlier| earlier.next);
        self.judged.insert(key, Failures { count: u32::from(!is_right), last: now, next });
        let name = (guess.address, guess.name.clone());
        if is_right {
            self.names.remove(&name);
        } else if earlier.is_none() {
            count(&mut self.names, name, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AT_ONCE: Option<Duration> = Some(Duration::ZERO);

    fn guess(name: &str, password: u8) -> Guess {
        Guess { address: None, name: UserName::new(name).unwrap(), id: [password; 16] }
    }

    #[test]
    fn guessing_is_slow_and_delays_neither_another_name_nor_the_right_password() {
        let (mut throttle, now) = (NameThrottle::default(), Instant::now());
        throttle.record(now, &guess("ann", 0), true);
        for password in 1..10 {
            throttle.record(now, &guess("ann", password), false);
        }
        assert_eq!(throttle.admit(now, &guess("ann", 10)), Some(ADDRESS_DELAY_MAX));
        assert_eq!(throttle.admit(now, &guess("ann", 11)), None);
        assert_eq!(throttle.admit(now, &guess("bob", 12)), AT_ONCE);
        for _ in 0..2 {
            assert_eq!(throttle.admit(now, &guess("ann", 0)), AT_ONCE);
        }
    }

    #[test]
    fn each_wrong_password_is_asked_again_within_seconds() {
        let (mut throttle, now) = (NameThrottle::default(), Instant::now());
        let fleet = Vec::from_iter((0..100).map(|it| guess(&format!("pump-{it}"), it)));
        for at in [now, now, now + ADDRESS_DELAY_MAX] {
            for device in &fleet {
                assert_eq!(throttle.admit(at, device), AT_ONCE);
                throttle.record(at, device, false);
            }
        }
        assert_eq!(throttle.admit(now + ADDRESS_DELAY_MAX, &fleet[0]), None);
    }
}
