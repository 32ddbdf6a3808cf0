//! Stored password verifiers: SCRAM keys, RabbitMQ's salted hashes, and their form in definitions
//! files and the HTTP API.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use md5::Md5;
use sha2::{Digest, Sha256, Sha512};
use subtle::ConstantTimeEq;

use crate::frame::{FrameError, Problem};
use crate::scram::{Credentials, Password};
use crate::wire::{Reader, Wire, wire_enum, wire_struct};

/// The `hashing_algorithm` under which SCRAM keys are exported.
pub const SCRAM_ALGORITHM: &str = "bellwether_scram_sha256";

/// Bytes of salt in front of a RabbitMQ hash.
const SALT_BYTES: usize = 4;

/// Why a password hash is invalid. Never contains the hash.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidSecret {
    /// The algorithm is not supported.
    #[error(
        "hashing algorithm {0:?} is not supported; use rabbit_password_hashing_sha256, _sha512 or _md5"
    )]
    Algorithm(String),
    /// The hash is not base64.
    #[error("the password hash is not base64")]
    Encoding,
    /// The hash has the wrong length for its algorithm.
    #[error("the password hash has {found} bytes, but {algorithm} needs {expected}")]
    Length {
        /// The algorithm's name.
        algorithm: &'static str,
        /// The decoded length.
        found: usize,
        /// The length of salt and digest together.
        expected: usize,
    },
    /// The exported SCRAM keys are truncated, or their parameters are out of range.
    #[error("the password hash does not hold valid SCRAM keys; export the user again")]
    Scram,
}

/// The digest of a RabbitMQ password hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum HashAlgorithm {
    /// RabbitMQ's default.
    Sha256,
    /// Optional in RabbitMQ.
    Sha512,
    /// The default before RabbitMQ 3.6.
    Md5,
}

impl HashAlgorithm {
    /// RabbitMQ's name for the algorithm.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            HashAlgorithm::Sha256 => "rabbit_password_hashing_sha256",
            HashAlgorithm::Sha512 => "rabbit_password_hashing_sha512",
            HashAlgorithm::Md5 => "rabbit_password_hashing_md5",
        }
    }

    /// Parses RabbitMQ's name, or a short one such as `SHA256` or `sha-256`.
    ///
    /// # Errors
    /// The algorithm is not supported.
    pub fn parse(name: &str) -> Result<HashAlgorithm, InvalidSecret> {
        let short = name.strip_prefix("rabbit_password_hashing_").unwrap_or(name);
        match short.to_ascii_lowercase().as_str() {
            "sha256" | "sha-256" => Ok(HashAlgorithm::Sha256),
            "sha512" | "sha-512" => Ok(HashAlgorithm::Sha512),
            "md5" => Ok(HashAlgorithm::Md5),
            _ => Err(InvalidSecret::Algorithm(name.chars().take(64).collect())),
        }
    }

    fn digest(self, salt: &[u8], password: &[u8]) -> Vec<u8> {
        fn of<D: Digest>(salt: &[u8], password: &[u8]) -> Vec<u8> {
            D::new().chain_update(salt).chain_update(password).finalize().to_vec()
        }
        match self {
            HashAlgorithm::Sha256 => of::<Sha256>(salt, password),
            HashAlgorithm::Sha512 => of::<Sha512>(salt, password),
            HashAlgorithm::Md5 => of::<Md5>(salt, password),
        }
    }

    fn hash_bytes(self) -> usize {
        SALT_BYTES
            + match self {
                HashAlgorithm::Sha256 => 32,
                HashAlgorithm::Sha512 => 64,
                HashAlgorithm::Md5 => 16,
            }
    }
}

/// A RabbitMQ password hash: 4 bytes of salt, then the digest of the salt and the password.
/// Redacted in `Debug` output.
#[derive(Clone, PartialEq, Eq)]
pub struct PasswordHash {
    algorithm: HashAlgorithm,
    bytes: Vec<u8>,
}

impl PasswordHash {
    /// Parses the `password_hash` of a definitions file.
    ///
    /// # Errors
    /// The text is not base64, or has the wrong length for the algorithm.
    pub fn parse(algorithm: HashAlgorithm, base64: &str) -> Result<PasswordHash, InvalidSecret> {
        let bytes = STANDARD.decode(base64).map_err(|_| InvalidSecret::Encoding)?;
        let (found, expected) = (bytes.len(), algorithm.hash_bytes());
        if found != expected {
            return Err(InvalidSecret::Length { algorithm: algorithm.name(), found, expected });
        }
        Ok(PasswordHash { algorithm, bytes })
    }

    /// Hashes a password as RabbitMQ does. Prefer [`Credentials::derive`], which is far slower to
    /// guess.
    #[must_use]
    pub fn of(algorithm: HashAlgorithm, salt: [u8; SALT_BYTES], password: &str) -> PasswordHash {
        let bytes = [&salt[..], &algorithm.digest(&salt, password.as_bytes())].concat();
        PasswordHash { algorithm, bytes }
    }

    /// The hash's algorithm.
    #[must_use]
    pub fn algorithm(&self) -> HashAlgorithm {
        self.algorithm
    }

    /// The text that [`PasswordHash::parse`] reads.
    #[must_use]
    pub fn to_base64(&self) -> String {
        STANDARD.encode(&self.bytes)
    }

    /// Whether `password` matches, compared in constant time. The password is not normalized, and
    /// an empty one never matches, as in RabbitMQ.
    #[must_use]
    pub fn verify_password(&self, password: &str) -> bool {
        let (salt, digest) = self.bytes.split_at(SALT_BYTES);
        let matches = self.algorithm.digest(salt, password.as_bytes()).ct_eq(digest);
        bool::from(matches) && !password.is_empty()
    }
}

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PasswordHash").field("algorithm", &self.algorithm).finish_non_exhaustive()
    }
}

/// What is stored of a user's password. The default holds nothing: such a user logs in only with a
/// certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Secret {
    /// The keys for SCRAM. A broker adds them to an imported hash at the first password login.
    pub scram: Option<Credentials>,
    /// A hash imported from RabbitMQ. It serves only logins that send the password itself.
    pub hash: Option<PasswordHash>,
}

impl Secret {
    /// A secret with either verifier, both or neither.
    #[must_use]
    pub fn new(scram: Option<Credentials>, hash: Option<PasswordHash>) -> Secret {
        Secret { scram, hash }
    }

    /// Reads the `hashing_algorithm` and `password_hash` of a definitions file. An empty hash means
    /// no password. Without an algorithm, the hash's length decides.
    ///
    /// # Errors
    /// [`InvalidSecret`] says what is wrong.
    pub fn import(algorithm: Option<&str>, hash: &str) -> Result<Secret, InvalidSecret> {
        use HashAlgorithm::{Md5, Sha256, Sha512};
        let hash = match algorithm {
            _ if hash.is_empty() => return Ok(Secret::default()),
            Some(SCRAM_ALGORITHM) => return import_scram(hash).map(Secret::from),
            // The HTTP API shows SCRAM-SHA-256 keys under this name. They are longer than any hash.
            Some(name) if name == Sha256.name() && import_scram(hash).is_ok() => {
                return import_scram(hash).map(Secret::from);
            }
            Some(name) => PasswordHash::parse(HashAlgorithm::parse(name)?, hash),
            None => PasswordHash::parse(Md5, hash)
                .or_else(|_| PasswordHash::parse(Sha512, hash))
                .or_else(|_| PasswordHash::parse(Sha256, hash)),
        };
        hash.map(Secret::from)
    }

    /// The `hashing_algorithm` and `password_hash` for a definitions file. An imported hash is
    /// exported as it came.
    #[must_use]
    pub fn export(&self) -> (&'static str, String) {
        match (&self.hash, &self.scram) {
            (Some(hash), _) => (hash.algorithm.name(), hash.to_base64()),
            (None, Some(keys)) => (SCRAM_ALGORITHM, export_scram(keys)),
            (None, None) => (HashAlgorithm::Sha256.name(), String::new()),
        }
    }

    /// Whether both stand for the same password with the same salt. SCRAM keys that were added to
    /// a hash make no difference.
    #[must_use]
    pub fn is_same_password(&self, other: &Secret) -> bool {
        self.hash == other.hash && (self.hash.is_some() || self.scram == other.scram)
    }

    /// Whether `password` matches. Deliberately slow for SCRAM keys.
    #[must_use]
    pub fn verify_password(&self, password: &str) -> bool {
        match (&self.hash, &self.scram) {
            (Some(hash), _) => hash.verify_password(password),
            (None, Some(keys)) => Password::new(password).is_ok_and(|it| keys.verify_password(&it)),
            (None, None) => false,
        }
    }
}

/// The password before a change, which stays valid for a while.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct OldPassword {
    /// Its verifiers. SCRAM keys have the salt of the current password, because a challenge can name
    /// only one salt.
    pub secret: Secret,
    /// When it stops being valid, in milliseconds since the Unix epoch.
    pub until_ms: u64,
}

impl OldPassword {
    /// A password that is valid before `until_ms`.
    #[must_use]
    pub fn new(secret: Secret, until_ms: u64) -> OldPassword {
        OldPassword { secret, until_ms }
    }

    /// Whether the password is valid at `now_ms`.
    #[must_use]
    pub fn is_valid_at(&self, now_ms: u64) -> bool {
        now_ms < self.until_ms
    }
}

impl From<Credentials> for Secret {
    fn from(keys: Credentials) -> Secret {
        Secret::new(Some(keys), None)
    }
}

impl From<PasswordHash> for Secret {
    fn from(hash: PasswordHash) -> Secret {
        Secret::new(None, Some(hash))
    }
}

/// `iterations (4 bytes, big-endian) | stored key (32) | server key (32) | salt`, in base64.
fn export_scram(keys: &Credentials) -> String {
    let iterations = keys.iterations.to_be_bytes();
    STANDARD.encode([&iterations[..], &keys.stored_key, &keys.server_key, &keys.salt].concat())
}

fn import_scram(text: &str) -> Result<Credentials, InvalidSecret> {
    let bytes = STANDARD.decode(text).map_err(|_| InvalidSecret::Encoding)?;
    let (iterations, rest) = bytes.split_first_chunk().ok_or(InvalidSecret::Scram)?;
    let (stored_key, rest) = rest.split_first_chunk().ok_or(InvalidSecret::Scram)?;
    let (server_key, salt) = rest.split_first_chunk().ok_or(InvalidSecret::Scram)?;
    let keys = Credentials {
        salt: salt.to_vec(),
        iterations: u32::from_be_bytes(*iterations),
        stored_key: *stored_key,
        server_key: *server_key,
    };
    keys.check().map_err(|_| InvalidSecret::Scram)?;
    Ok(keys)
}

wire_enum!(HashAlgorithm "hash algorithm" { Sha256 = 1, Sha512 = 2, Md5 = 3 });
wire_struct!(Secret { scram, hash });
wire_struct!(OldPassword { secret, until_ms });

/// `[algorithm, salt and digest]`
impl Wire for PasswordHash {
    fn put(&self, out: &mut BytesMut) {
        (self.algorithm, Bytes::copy_from_slice(&self.bytes)).put(out);
    }

    fn take(reader: &mut Reader) -> Result<Self, FrameError> {
        let (algorithm, bytes) = <(HashAlgorithm, Bytes)>::take(reader)?;
        let (value, max) = (bytes.len() as u64, algorithm.hash_bytes() as u64);
        if value != max {
            return Err(Problem::Limit { what: "bytes of a password hash", value, max }.into());
        }
        Ok(PasswordHash { algorithm, bytes: bytes.to_vec() })
    }
}
