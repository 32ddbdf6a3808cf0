//! SCRAM key derivation: the salted password that a client may cache, and the credentials that the
//! cluster stores.

use std::fmt;

use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

use super::{ITERATIONS, ITERATIONS_MAX, ITERATIONS_MIN, RANDOM_BYTES, SALT_BYTES_MAX, ScramError};

/// Longest password in bytes of UTF-8.
const PASSWORD_BYTES_MAX: usize = 1_024;

pub(super) type Key = [u8; 32];

/// A password normalized with SASLprep. Redacted in `Debug` output and zeroed on drop.
#[derive(Clone, PartialEq, Eq)]
pub struct Password(Zeroizing<String>);

/// Why a password is invalid. Never contains the password.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidPassword {
    /// The password is empty.
    #[error("a password may not be empty")]
    Empty,
    /// Too long.
    #[error(
        "a password of {bytes} bytes is too long; {PASSWORD_BYTES_MAX} bytes of UTF-8 are allowed"
    )]
    TooLong {
        /// The password's length.
        bytes: usize,
    },
    /// The password contains a control character.
    #[error("a password may not contain control characters")]
    Forbidden,
}

impl Password {
    /// Validates and normalizes a password.
    ///
    /// # Errors
    /// [`InvalidPassword`] says what is wrong with it.
    pub fn new(password: &str) -> Result<Password, InvalidPassword> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(InvalidPassword::TooLong { bytes: password.len() });
        }
        if password.contains(char::is_control) {
            return Err(InvalidPassword::Forbidden);
        }
        // SASLprep knows only Unicode 3.2, which lacks emoji. What it refuses is used as it is.
        let prepared = stringprep::saslprep(password).unwrap_or(password.into());
        if prepared.is_empty() {
            return Err(InvalidPassword::Empty);
        }
        Ok(Password(Zeroizing::new(prepared.into_owned())))
    }

    /// Derives the salted password: slow on purpose, see [`ITERATIONS`].
    ///
    /// # Errors
    /// Salt or iterations are out of their bounds.
    pub fn salted(&self, salt: &[u8], iterations: u32) -> Result<SaltedPassword, ScramError> {
        check(salt, iterations)?;
        let mut key = Zeroizing::new([0; 32]);
        pbkdf2::pbkdf2_hmac::<Sha256>(self.0.as_bytes(), salt, iterations, &mut key[..]);
        Ok(SaltedPassword(key))
    }
}

/// Whether a salt and a number of iterations are within their bounds.
pub(super) fn check(salt: &[u8], iterations: u32) -> Result<(), ScramError> {
    if salt.is_empty() || salt.len() > SALT_BYTES_MAX {
        return Err(ScramError::Malformed("the salt is empty or too long"));
    }
    if !(ITERATIONS_MIN..=ITERATIONS_MAX).contains(&iterations) {
        return Err(ScramError::Malformed("the number of iterations is too low or too high"));
    }
    Ok(())
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password(not shown)")
    }
}

/// A derived key that a client may cache. Equivalent to the password for one salt.
#[derive(Clone, PartialEq, Eq)]
pub struct SaltedPassword(Zeroizing<Key>);

impl SaltedPassword {
    pub(super) fn client_key(&self) -> Key {
        hmac(&self.0[..], b"Client Key")
    }

    pub(super) fn server_key(&self) -> Key {
        hmac(&self.0[..], b"Server Key")
    }
}

impl fmt::Debug for SaltedPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SaltedPassword(not shown)")
    }
}

/// A user's stored password verifier: enough to check a proof, but not to create one.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// A random salt, unique to this password.
    pub salt: Vec<u8>,
    /// Rounds of key derivation.
    pub iterations: u32,
    /// Checks the client's proof.
    pub stored_key: Key,
    /// Signs the server-final message, so that the client can authenticate the broker.
    pub server_key: Key,
}

impl Credentials {
    /// Derives credentials for a new password. `salt` must be fresh random bytes. Deliberately
    /// slow.
    #[must_use]
    pub fn derive(password: &Password, salt: [u8; RANDOM_BYTES]) -> Credentials {
        let salted = password
            .salted(&salt, ITERATIONS)
            .expect("the default salt length and iteration count are within bounds");
        Credentials::of(&salted, salt.to_vec(), ITERATIONS)
    }

    /// Builds credentials from a salted password.
    #[must_use]
    pub fn of(salted: &SaltedPassword, salt: Vec<u8>, iterations: u32) -> Credentials {
        let (stored_key, server_key) = (hash(&salted.client_key()), salted.server_key());
        Credentials { salt, iterations, stored_key, server_key }
    }

    /// Whether these are the credentials of `salted`, compared in constant time.
    #[must_use]
    pub fn verify_salted(&self, salted: &SaltedPassword) -> bool {
        hash(&salted.client_key()).ct_eq(&self.stored_key).into()
    }

    /// Whether one challenge, and one key derivation, serves both credentials.
    #[must_use]
    pub fn shares_salt_with(&self, other: &Credentials) -> bool {
        self.salt == other.salt && self.iterations == other.iterations
    }

    /// Fake credentials for an unknown user, to prevent user enumeration. The salt is stable and no
    /// password matches. They are indistinguishable from real ones without `secret`.
    #[must_use]
    pub fn decoy(secret: &[u8], user: &str) -> Credentials {
        let drawn = |what: &[u8]| hmac(secret, &[what, b"\0", user.as_bytes()].concat());
        Credentials {
            salt: drawn(b"salt")[..RANDOM_BYTES].to_vec(),
            iterations: ITERATIONS,
            stored_key: drawn(b"stored key"),
            server_key: drawn(b"server key"),
        }
    }

    /// Whether the salt length and iteration count are the defaults, which [`Credentials::decoy`]
    /// also uses. Other values would reveal in the challenge that the user exists.
    #[must_use]
    pub fn has_default_parameters(&self) -> bool {
        self.salt.len() == RANDOM_BYTES && self.iterations == ITERATIONS
    }

    /// Validates the SCRAM parameters.
    ///
    /// # Errors
    /// The salt length or iteration count is out of range.
    pub fn check(&self) -> Result<(), ScramError> {
        check(&self.salt, self.iterations)
    }

    /// Whether `password` matches. Deliberately slow, and takes the same time for either result.
    #[must_use]
    pub fn verify_password(&self, password: &Password) -> bool {
        password
            .salted(&self.salt, self.iterations)
            .is_ok_and(|salted| hash(&salted.client_key()).ct_eq(&self.stored_key).into())
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("iterations", &self.iterations).finish_non_exhaustive()
    }
}

pub(super) fn hash(bytes: &[u8]) -> Key {
    Sha256::digest(bytes).into()
}

pub(super) fn hmac(key: &[u8], message: &[u8]) -> Key {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes a key of any length");
    mac.update(message);
    mac.finalize().into_bytes().into()
}

pub(super) fn xor(one: Key, other: Key) -> Key {
    std::array::from_fn(|at| one[at] ^ other[at])
}
