//! Encryption of the copy's secrets: the users' password verifiers, the seed of the decoy salts and
//! the links' passwords.
//!
//! ```text
//! | nonce: 12 | the document, under ChaCha20-Poly1305 with its path as associated data | tag: 16 |
//! ```

use std::num::NonZeroU32;

use bellwether_coordinator::coordinator::Path;
use bellwether_coordinator::paths;
use bellwether_coordinator::rebuild::copy::{TreeCopy, Value};
use bellwether_coordinator::records::ParametersRecord;
use bellwether_coordinator::users::UserRecord;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::pbkdf2;
use zeroize::Zeroizing;

/// The secret may be a password, so a guess must cost as much as one against a verifier.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(100_000).expect("it is not zero");

const KEY_BYTES: usize = 32;

/// The secret of brokers whose coordinator keeps the verifiers unencrypted on the same disk. Every
/// broker can decrypt such a copy, so the passwords survive a move onto ZooKeeper.
pub const PUBLIC_SECRET: &str = "";

pub(super) struct Secrets {
    key: Option<LessSafeKey>,
}

impl Secrets {
    pub fn new(secret: Option<&str>, salt: &[u8]) -> Secrets {
        Secrets { key: secret.map(|secret| derive_key(secret, salt)) }
    }

    /// The form in which a document may be stored.
    pub fn encrypt(&self, path: &Path, bytes: &[u8]) -> Value {
        let redacted = if path.is_within(&paths::all_parameters()) {
            ParametersRecord::parse(bytes).ok().map(|record| record.masked().to_bytes().to_vec())
        } else if *path == paths::login() || path.is_within(&paths::users()) {
            UserRecord::parse(bytes).ok().map(|user| {
                // A field of a later version may be a secret too.
                let redacted = UserRecord {
                    secret: Default::default(),
                    old_password: None,
                    unknown: Default::default(),
                    ..user
                };
                redacted.to_bytes().to_vec()
            })
        } else {
            return Value::Plain(bytes.to_vec());
        };
        if redacted.as_deref() == Some(bytes) {
            return Value::Plain(bytes.to_vec());
        }
        let sealed = self.key.as_ref().map(|key| seal(key, path, bytes));
        Value::Secret { redacted, sealed }
    }

    pub fn decrypt_copy(&self, mut copy: TreeCopy) -> TreeCopy {
        let written = copy.writes.iter_mut().flat_map(|(_, edits)| edits);
        let written = written.filter_map(|(path, value)| Some((&*path, value.as_mut()?)));
        for (path, value) in copy.documents.iter_mut().chain(written) {
            self.decrypt(path, value);
        }
        copy
    }

    /// Leaves `value` as it is unless it was encrypted with this key or the public one.
    pub fn decrypt(&self, path: &str, value: &mut Value) {
        self.try_key(path, value);
        if matches!(value, Value::Secret { .. }) {
            Secrets::new(Some(PUBLIC_SECRET), &[]).try_key(path, value);
        }
    }

    fn try_key(&self, path: &str, value: &mut Value) {
        let (Some(key), Value::Secret { sealed: Some(sealed), .. }) = (&self.key, &*value) else {
            return;
        };
        let Some((nonce, sealed)) = sealed.split_first_chunk() else { return };
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let mut sealed = sealed.to_vec();
        if let Ok(plain) = key.open_in_place(nonce, Aad::from(path), &mut sealed) {
            *value = Value::Plain(plain.to_vec());
        }
    }
}

fn derive_key(secret: &str, salt: &[u8]) -> LessSafeKey {
    // Every broker must derive the same key from the public secret, and nobody needs to guess it.
    let is_public = secret == PUBLIC_SECRET;
    let iterations = if is_public { NonZeroU32::MIN } else { ITERATIONS };
    let salt: &[u8] = if is_public { &[] } else { salt };
    let mut key = Zeroizing::new([0; KEY_BYTES]);
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, iterations, salt, secret.as_bytes(), &mut *key);
    let unbound = UnboundKey::new(&CHACHA20_POLY1305, &*key).expect("a key has 32 bytes");
    LessSafeKey::new(unbound)
}

/// Encrypts a document under a random nonce, in the layout shown at the top of this file.
fn seal(key: &LessSafeKey, path: &Path, bytes: &[u8]) -> Vec<u8> {
    let nonce: [u8; NONCE_LEN] = rand::random();
    let mut sealed = bytes.to_vec();
    let unique = Nonce::assume_unique_for_key(nonce);
    key.seal_in_place_append_tag(unique, Aad::from(&path.0), &mut sealed)
        .expect("a document is far below the cipher's size limit");
    [&nonce[..], &sealed].concat()
}
