//! The cache of verified passwords. Many AMQP applications log in with a password for every
//! request, and a key derivation takes tens of milliseconds.
//!
//! An entry is an HMAC of the password and the user's stored credentials, under a random key that
//! never leaves the process. A change of credentials therefore invalidates it.

use std::collections::HashMap;
use std::fmt;

use bellwether_protocol::names::UserName;
use bellwether_protocol::scram::Credentials;
use hmac::digest::CtOutput;
use hmac::{Hmac, KeyInit, Mac};
use parking_lot::{Mutex, MutexGuard};
use sha2::Sha256;

use super::throttle::GuessId;

/// The most users with a cached password, at about 100 bytes each.
const USERS_MAX: usize = 10_000;

/// The keyed hash of a password. It is compared in constant time.
pub(super) type Fingerprint = CtOutput<Hmac<Sha256>>;

/// The password that each user last logged in with.
pub(super) struct PasswordCache {
    key: [u8; 32],
    verified: Mutex<HashMap<UserName, Fingerprint>>,
}

impl PasswordCache {
    pub fn new() -> PasswordCache {
        PasswordCache { key: rand::random(), verified: Mutex::default() }
    }

    pub fn fingerprint(&self, credentials: &Credentials, password: &str) -> Fingerprint {
        self.fingerprint_of_both(credentials, None, password)
    }

    /// A fingerprint that also changes with the keys of the user's `old` password.
    pub fn fingerprint_of_both(
        &self,
        current: &Credentials,
        old: Option<&Credentials>,
        password: &str,
    ) -> Fingerprint {
        let mac = Hmac::<Sha256>::new_from_slice(&self.key).expect("HMAC takes any key length");
        let old_key = old.map(|keys| keys.stored_key).unwrap_or_default();
        mac.chain_update(current.stored_key).chain_update(old_key).chain_update(password).finalize()
    }

    /// Identifies a guess at `user`'s password. It changes with what is `stored` of the right one.
    pub fn guess_id(&self, user: &UserName, stored: &[&[u8]], password: &str) -> GuessId {
        let mut mac = Hmac::<Sha256>::new_from_slice(&self.key).expect("HMAC takes any key length");
        mac.update(&stored.len().to_be_bytes());
        for part in [user.as_str().as_bytes()].iter().chain(stored) {
            mac.update(&part.len().to_be_bytes());
            mac.update(part);
        }
        let hash = mac.chain_update(password).finalize().into_bytes();
        *hash.first_chunk().expect("SHA-256 has 32 bytes")
    }

    pub fn contains(&self, user: &UserName, fingerprint: &Fingerprint) -> bool {
        self.verified().get(user) == Some(fingerprint)
    }

    /// Remembers a verified password. If the cache is full, it evicts an arbitrary user.
    pub fn insert(&self, user: UserName, fingerprint: Fingerprint) {
        let mut verified = self.verified();
        if verified.len() >= USERS_MAX
            && !verified.contains_key(&user)
            && let Some(evicted) = verified.keys().next().cloned()
        {
            verified.remove(&evicted);
        }
        verified.insert(user, fingerprint);
    }

    fn verified(&self) -> MutexGuard<'_, HashMap<UserName, Fingerprint>> {
        self.verified.lock()
    }
}

impl fmt::Debug for PasswordCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PasswordCache").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_matches_only_the_same_user_password_and_credentials() {
        let cache = PasswordCache::new();
        let (alice, bob) = (UserName::new("alice").unwrap(), UserName::new("bob").unwrap());
        let (old, new) = (Credentials::decoy(b"old", "alice"), Credentials::decoy(b"new", "alice"));
        cache.insert(alice.clone(), cache.fingerprint(&old, "pencil"));
        assert!(cache.contains(&alice, &cache.fingerprint(&old, "pencil")));
        assert!(!cache.contains(&alice, &cache.fingerprint(&old, "pen")));
        assert!(!cache.contains(&alice, &cache.fingerprint(&new, "pencil")));
        assert!(!cache.contains(&bob, &cache.fingerprint(&old, "pencil")));
    }

    #[test]
    fn the_cache_is_bounded() {
        let cache = PasswordCache::new();
        let fingerprint = cache.fingerprint(&Credentials::decoy(b"key", "user"), "pencil");
        for user in 0..USERS_MAX + 10 {
            cache.insert(UserName::new(user.to_string()).unwrap(), fingerprint.clone());
        }
        assert_eq!(cache.verified().len(), USERS_MAX);
    }
}
