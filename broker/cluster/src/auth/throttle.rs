//! Login throttling against password guessing, with no I/O or clock. After failures from an
//! address, its attempts are serialized with exponential backoff, and those that would wait too
//! long are refused. Attempts on one user from any address get a short delay. A user who recently
//! logged in from an address is not delayed there by other users' failures. A wrong password that
//! an address repeats is no new guess, so it counts once.

pub(super) mod by_name;

use std::collections::HashMap;
use std::hash::Hash;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use bellwether_protocol::names::UserName;

use crate::listener::client_address::address_key;

/// Failures allowed before delays start, because people mistype.
const FREE_FAILURES: u32 = 3;

/// The first delay. Each further failure doubles it.
const FIRST_DELAY: Duration = Duration::from_millis(100);

/// The longest delay for an address. It is below the handshake timeout, so the client still gets a
/// response.
const ADDRESS_DELAY_MAX: Duration = Duration::from_secs(2);

/// The longest delay for a user. It is short so that an attacker cannot lock the user out.
const USER_DELAY_MAX: Duration = Duration::from_millis(500);

/// A failure count resets after this long without a failure.
const FORGET_AFTER: Duration = Duration::from_mins(5);

/// The most addresses, and the most users, that are tracked, at a few hundred bytes each. Those
/// with the oldest failures are evicted first.
const TRACKED_MAX: usize = 10_000;

/// Attempts in progress per address. Without this limit a burst of any size would pass before its
/// first failure was counted. It is high enough for a thousand clients behind one address to
/// reconnect within seconds.
pub(super) const CONCURRENT_ATTEMPTS_MAX: u32 = 64;

/// How long a successful login from an address is remembered.
const RECENT_LOGIN_TTL: Duration = Duration::from_hours(24);

/// Identifies a user name with a password, and reveals neither.
pub(super) type GuessId = [u8; 16];

/// The throttle's decision on an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// Proceed after this delay. The attempt is in progress until [`Throttle::end_attempt`].
    Wait(Duration),
    /// Too many attempts are in progress. Retry shortly.
    Busy,
    Refused,
}

#[derive(Clone, Copy, Debug)]
struct Failures {
    count: u32,
    last: Instant,
    /// The earliest time for the next attempt.
    next: Instant,
}

/// Failed logins by address and by user.
#[derive(Debug, Default)]
pub(super) struct Throttle {
    addresses: HashMap<IpAddr, Failures>,
    users: HashMap<UserName, Failures>,
    /// Users who logged in from an address, with their own failures there. Here a success also
    /// updates `last`.
    recent_logins: HashMap<(IpAddr, UserName), Failures>,
    /// The wrong passwords that an address has sent, kept for a day after their last use.
    wrong_guesses: HashMap<(Option<IpAddr>, GuessId), Failures>,
    /// When an address last had a known wrong password checked again by a directory.
    rechecks: HashMap<Option<IpAddr>, Failures>,
    /// Attempts in progress. Holds only addresses that have any.
    in_progress: HashMap<IpAddr, u32>,
}

impl Throttle {
    pub fn begin_attempt(
        &mut self,
        now: Instant,
        address: Option<IpAddr>,
        user: &UserName,
    ) -> Decision {
        let by_user = self
            .users
            .get(user)
            .map_or(Duration::ZERO, |failures| backoff_delay(failures, now, USER_DELAY_MAX));
        let Some(address) = address.map(address_key) else { return Decision::Wait(by_user) };
        if self.in_progress.get(&address).is_some_and(|count| *count >= CONCURRENT_ATTEMPTS_MAX) {
            return Decision::Busy;
        }
        let wait = match self
            .applicable_failures(now, address, user)
            .map(|failures| schedule_attempt(failures, now))
        {
            Some(None) => return Decision::Refused,
            Some(Some(wait)) => wait.max(by_user),
            None => by_user,
        };
        *self.in_progress.entry(address).or_default() += 1;
        Decision::Wait(wait)
    }

    /// The failure record that delays this attempt: the user's own if it recently logged in from
    /// the address, otherwise the address's.
    fn applicable_failures(
        &mut self,
        now: Instant,
        address: IpAddr,
        user: &UserName,
    ) -> Option<&mut Failures> {
        let welcome = self.recent_logins.get_mut(&(address, user.clone()));
        let lately = |failures: &&mut Failures| {
            now.saturating_duration_since(failures.last) < RECENT_LOGIN_TTL
        };
        match welcome.filter(lately) {
            Some(failures) => Some(failures),
            None => self.addresses.get_mut(&address),
        }
    }

    /// Ends an attempt that [`Throttle::begin_attempt`] allowed, whatever its outcome.
    pub fn end_attempt(&mut self, address: Option<IpAddr>) {
        let Some(address) = address.map(address_key) else { return };
        if let Some(count) = self.in_progress.get_mut(&address) {
            *count -= 1;
            if *count == 0 {
                self.in_progress.remove(&address);
            }
        }
    }

    pub fn record_failure(&mut self, now: Instant, address: Option<IpAddr>, user: &UserName) {
        count(&mut self.users, user.clone(), now);
        if let Some(address) = address.map(address_key) {
            count(&mut self.addresses, address, now);
            // Only guesses at this same user delay a user who recently logged in from the address.
            if self.recent_logins.contains_key(&(address, user.clone())) {
                count(&mut self.recent_logins, (address, user.clone()), now);
            }
        }
    }

    /// Whether `address` has sent this wrong password lately.
    pub fn is_known_wrong(&self, now: Instant, address: Option<IpAddr>, guess: GuessId) -> bool {
        let known = self.wrong_guesses.get(&(address.map(address_key), guess));
        known.is_some_and(|known| now.saturating_duration_since(known.last) < RECENT_LOGIN_TTL)
    }

    /// Whether a directory may be asked about this password now. It may have become right, but an
    /// address's known wrong ones are checked no faster than its guesses.
    pub fn may_ask_directory(
        &mut self,
        now: Instant,
        address: Option<IpAddr>,
        guess: GuessId,
    ) -> bool {
        if !self.is_known_wrong(now, address, guess) {
            return true;
        }
        let key = address.map(address_key);
        if self.rechecks.get(&key).is_some_and(|recheck| now < recheck.next) {
            return false;
        }
        if self.rechecks.len() >= TRACKED_MAX {
            evict_oldest(&mut self.rechecks, now, ADDRESS_DELAY_MAX);
        }
        self.rechecks.insert(key, Failures { count: 1, last: now, next: now + ADDRESS_DELAY_MAX });
        true
    }

    /// Forgets a wrong password that has become right.
    pub fn forget_guess(&mut self, address: Option<IpAddr>, guess: GuessId) {
        self.wrong_guesses.remove(&(address.map(address_key), guess));
    }

    /// Records a password that has proved wrong. It is a failure only the first time.
    pub fn record_wrong_guess(
        &mut self,
        now: Instant,
        address: Option<IpAddr>,
        user: &UserName,
        guess: GuessId,
    ) {
        if !self.is_known_wrong(now, address, guess) {
            self.record_failure(now, address, user);
            if self.wrong_guesses.len() >= TRACKED_MAX {
                evict_oldest(&mut self.wrong_guesses, now, RECENT_LOGIN_TTL);
            }
        }
        let latest = Failures { count: 1, last: now, next: now };
        self.wrong_guesses.insert((address.map(address_key), guess), latest);
    }

    /// Clears the user's failures but not the address's. Otherwise one valid password would allow
    /// unlimited guesses at other users.
    pub fn record_success(&mut self, now: Instant, address: Option<IpAddr>, user: &UserName) {
        self.users.remove(user);
        if let Some(address) = address.map(address_key) {
            let key = (address, user.clone());
            if self.recent_logins.len() >= TRACKED_MAX && !self.recent_logins.contains_key(&key) {
                evict_oldest(&mut self.recent_logins, now, RECENT_LOGIN_TTL);
            }
            self.recent_logins.insert(key, Failures { count: 0, last: now, next: now });
        }
    }
}

/// Schedules an attempt after the previous one, so that parallel connections guess no faster than
/// one. Returns `None` if the delay would be too long.
fn schedule_attempt(failures: &mut Failures, now: Instant) -> Option<Duration> {
    let step = backoff_delay(failures, now, ADDRESS_DELAY_MAX);
    if step.is_zero() {
        return Some(step);
    }
    let at = failures.next.max(now) + step;
    if at - now > ADDRESS_DELAY_MAX {
        return None;
    }
    failures.next = at;
    Some(at - now)
}

fn backoff_delay(failures: &Failures, now: Instant, max: Duration) -> Duration {
    let forgotten = now.saturating_duration_since(failures.last) >= FORGET_AFTER;
    match failures.count.checked_sub(FREE_FAILURES) {
        Some(over) if !forgotten => (FIRST_DELAY * 2_u32.pow(over.min(10))).min(max),
        _ => Duration::ZERO,
    }
}

fn count<K: Eq + Hash + Clone>(known: &mut HashMap<K, Failures>, key: K, now: Instant) {
    if known.len() >= TRACKED_MAX && !known.contains_key(&key) {
        evict_oldest(known, now, FORGET_AFTER);
    }
    let failures = known.entry(key).or_insert(Failures { count: 0, last: now, next: now });
    if now.saturating_duration_since(failures.last) >= FORGET_AFTER {
        failures.count = 0;
    }
    failures.count = failures.count.saturating_add(1);
    failures.last = now;
}

/// Removes expired entries and, if the map is still full, the oldest tenth, so that a flood does
/// not trigger an eviction on every failure.
fn evict_oldest<K: Eq + Hash + Clone>(
    known: &mut HashMap<K, Failures>,
    now: Instant,
    forget_after: Duration,
) {
    known.retain(|_, failures| now.saturating_duration_since(failures.last) < forget_after);
    if known.len() < TRACKED_MAX {
        return;
    }
    let mut times: Vec<Instant> = known.values().map(|failures| failures.last).collect();
    let (_, limit, _) = times.select_nth_unstable(TRACKED_MAX / 10);
    let (limit, mut room) = (*limit, TRACKED_MAX / 10);
    known.retain(|_, failures| {
        let goes = failures.last <= limit && room > 0;
        room -= usize::from(goes);
        !goes
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: Option<IpAddr> = Some(IpAddr::V4(std::net::Ipv4Addr::LOCALHOST));

    fn user(name: &str) -> UserName {
        UserName::new(name).unwrap()
    }

    fn there(n: u32) -> Option<IpAddr> {
        Some(IpAddr::V4(n.into()))
    }

    #[test]
    fn first_failures_cause_no_delay_and_later_ones_an_increasing_delay() {
        let (mut throttle, now) = (Throttle::default(), Instant::now());
        let mut waits = Vec::new();
        for _ in 0..9 {
            waits.push(throttle.begin_attempt(now, there(1), &user("u")));
            throttle.record_failure(now, there(1), &user("u"));
        }
        assert_eq!(waits[..3], [Decision::Wait(Duration::ZERO); 3]);
        assert_eq!(waits[3], Decision::Wait(Duration::from_millis(100)));
        assert_eq!(waits[8], Decision::Refused, "{waits:?}");
    }

    #[test]
    fn many_connections_from_one_address_guess_no_faster_than_one() {
        let (mut throttle, now) = (Throttle::default(), Instant::now());
        for n in 0..4 {
            throttle.record_failure(now, HERE, &user(&n.to_string()));
        }
        let turns: Vec<Decision> =
            (0..30).map(|n| throttle.begin_attempt(now, HERE, &user(&format!("v{n}")))).collect();
        let looked_at = turns.iter().filter(|turn| **turn != Decision::Refused).count();
        assert_eq!(looked_at, 10, "exactly ten delays of 200 ms fit into 2 s");
        let later = now + Duration::from_secs(2);
        assert!(matches!(throttle.begin_attempt(later, HERE, &user("v")), Decision::Wait(_)));
    }

    #[test]
    fn targeted_user_is_delayed_but_never_locked_out() {
        let (mut throttle, now) = (Throttle::default(), Instant::now());
        for n in 0..1_000 {
            throttle.record_failure(now, there(n), &user("alice"));
        }
        assert_eq!(
            throttle.begin_attempt(now, there(5_000), &user("alice")),
            Decision::Wait(USER_DELAY_MAX)
        );
        assert_eq!(
            throttle.begin_attempt(now, there(5_000), &user("bob")),
            Decision::Wait(Duration::ZERO)
        );
        throttle.record_success(now, None, &user("alice"));
        assert_eq!(
            throttle.begin_attempt(now, there(5_000), &user("alice")),
            Decision::Wait(Duration::ZERO)
        );
    }

    /// Many clients can share an address. Failures of one must not lock out the others.
    #[test]
    fn recent_login_from_an_address_exempts_the_user_from_others_failures_there() {
        let (mut throttle, now) = (Throttle::default(), Instant::now());
        throttle.record_success(now, HERE, &user("alice"));
        for n in 0..1_000 {
            throttle.record_failure(now, HERE, &user(&n.to_string()));
            if throttle.begin_attempt(now, HERE, &user("mallory")) != Decision::Refused {
                throttle.end_attempt(HERE);
            }
        }
        assert_eq!(throttle.begin_attempt(now, HERE, &user("mallory")), Decision::Refused);
        assert_eq!(
            throttle.begin_attempt(now, HERE, &user("alice")),
            Decision::Wait(Duration::ZERO)
        );
        assert_eq!(
            throttle.begin_attempt(now, there(7), &user("bob")),
            Decision::Wait(Duration::ZERO)
        );
        // The exemption does not allow guessing alice's own password.
        (0..20).for_each(|_| throttle.record_failure(now, HERE, &user("alice")));
        assert_ne!(
            throttle.begin_attempt(now, HERE, &user("alice")),
            Decision::Wait(Duration::ZERO)
        );
        let turns: Vec<Decision> =
            (0..9).map(|_| throttle.begin_attempt(now, HERE, &user("alice"))).collect();
        assert!(turns.contains(&Decision::Refused), "{turns:?}");
    }

    /// Without a concurrency limit, thousands of attempts could start before the first failure is
    /// recorded.
    #[test]
    fn concurrent_attempts_are_limited_and_early_failures_delay_the_rest() {
        let (mut throttle, now) = (Throttle::default(), Instant::now());
        let turns: Vec<Decision> =
            (0..1_000).map(|_| throttle.begin_attempt(now, HERE, &user("u"))).collect();
        let let_through = turns.iter().filter(|turn| **turn != Decision::Busy).count();
        assert_eq!(let_through, CONCURRENT_ATTEMPTS_MAX as usize);
        assert_eq!(
            throttle.begin_attempt(now, there(7), &user("v")),
            Decision::Wait(Duration::ZERO),
            "other addresses must not be delayed"
        );
        for _ in 0..let_through {
            throttle.record_failure(now, HERE, &user("u"));
            throttle.end_attempt(HERE);
        }
        assert_eq!(
            throttle.begin_attempt(now, HERE, &user("u")),
            Decision::Wait(ADDRESS_DELAY_MAX)
        );
        assert_eq!(throttle.begin_attempt(now, HERE, &user("u")), Decision::Refused);
        throttle.end_attempt(HERE);
        assert!(throttle.in_progress.keys().all(|address| Some(*address) == there(7)));
    }

    #[test]
    fn failures_are_forgotten_with_time() {
        let (mut throttle, now) = (Throttle::default(), Instant::now());
        (0..20).for_each(|_| throttle.record_failure(now, HERE, &user("u")));
        let later = now + FORGET_AFTER;
        assert_eq!(throttle.begin_attempt(later, HERE, &user("u")), Decision::Wait(Duration::ZERO));
    }

    #[test]
    fn tracked_names_and_addresses_are_bounded_and_the_latest_are_kept() {
        let mut throttle = Throttle::default();
        let begin = Instant::now();
        for n in 0..30_000_u32 {
            let now = begin + Duration::from_micros(u64::from(n));
            throttle.record_failure(now, there(n), &user(&n.to_string()));
            throttle.record_success(now, there(n), &user("u"));
        }
        assert!(throttle.users.len() <= TRACKED_MAX && throttle.addresses.len() <= TRACKED_MAX);
        assert!(throttle.recent_logins.len() <= TRACKED_MAX);
        assert!(throttle.users.contains_key(&user("29999")));
        let same: Throttle = {
            let mut throttle = Throttle::default();
            (0..30_000_u32).for_each(|n| throttle.record_failure(begin, there(n), &user("u")));
            throttle
        };
        assert!(same.addresses.len() <= TRACKED_MAX, "the bound must hold for equal timestamps");
    }

    #[test]
    fn addresses_of_one_ipv6_network_count_as_one() {
        let (mut throttle, now) = (Throttle::default(), Instant::now());
        let address = |n: u16| Some(IpAddr::V6([0x2001, 0xdb8, 0, 1, 0, 0, 0, n].into()));
        (0..5).for_each(|n| throttle.record_failure(now, address(n), &user(&n.to_string())));
        assert_ne!(
            throttle.begin_attempt(now, address(99), &user("v")),
            Decision::Wait(Duration::ZERO)
        );
    }

    #[test]
    fn a_repeated_wrong_password_counts_once_and_new_ones_count_as_before() {
        let (mut throttle, now) = (Throttle::default(), Instant::now());
        for _ in 0..100 {
            throttle.record_wrong_guess(now, HERE, &user("forgotten"), [0; 16]);
        }
        let undelayed = Decision::Wait(Duration::ZERO);
        assert_eq!(throttle.begin_attempt(now, HERE, &user("device")), undelayed);
        assert!(!throttle.is_known_wrong(now, there(7), [0; 16]));
        let rechecks = [now, now, now + ADDRESS_DELAY_MAX];
        assert_eq!(
            rechecks.map(|at| throttle.may_ask_directory(at, HERE, [0; 16])),
            [true, false, true]
        );
        for guess in 1..10 {
            throttle.record_wrong_guess(now, HERE, &user("forgotten"), [guess; 16]);
        }
        let slowest = Decision::Wait(ADDRESS_DELAY_MAX);
        assert_eq!(throttle.begin_attempt(now, HERE, &user("device")), slowest);
    }
}
