//! The broker side of a SCRAM exchange. It costs a few HMACs, whether or not the user exists.

use subtle::ConstantTimeEq;

use super::keys::{Credentials, hash, hmac, xor};
use super::text::{attribute, decode_key, encode, text, unescape};
use super::{RANDOM_BYTES, ScramError};
use crate::names::UserName;

/// A parsed client-first message.
#[derive(Clone, Debug)]
pub struct Asked {
    /// The claimed user name.
    pub user: UserName,
    bare: String,
    nonce: String,
    /// The GS2 header, which the client-final message must repeat.
    header: String,
}

impl Asked {
    /// Parses the client-first message.
    ///
    /// # Errors
    /// The message is malformed, requests channel binding, or has an authorization id.
    pub fn read(client_first: &[u8]) -> Result<Asked, ScramError> {
        let mut parts = text(client_first)?.splitn(3, ',');
        let binding = parts.next().unwrap_or_default();
        // `y` means that the client supports channel binding but assumes, correctly, that the
        // broker does not.
        if !matches!(binding, "n" | "y") {
            return Err(ScramError::Malformed("channel binding is not supported"));
        }
        let other_user = parts.next() != Some("");
        let bare = parts.next().ok_or(ScramError::Malformed("it is truncated"))?;
        if other_user {
            return Err(ScramError::Malformed("acting for another user is not supported"));
        }
        let mut attributes = bare.split(',');
        let name = unescape(attribute(attributes.next(), "n=")?)?;
        let user =
            UserName::new(name).map_err(|_| ScramError::Malformed("the user name is invalid"))?;
        let nonce = attribute(attributes.next(), "r=")?;
        if nonce.is_empty() || !nonce.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(ScramError::Malformed("the nonce is empty or not printable"));
        }
        let (bare, nonce) = (bare.to_owned(), nonce.to_owned());
        Ok(Asked { user, bare, nonce, header: format!("{binding},,") })
    }

    /// Returns the server-first message and the state for verifying the client-final message.
    /// `nonce` must be fresh random bytes.
    #[must_use]
    pub fn challenge(
        self,
        credentials: Credentials,
        nonce: [u8; RANDOM_BYTES],
    ) -> (String, Pending) {
        self.challenge_with(credentials, &encode(&nonce))
    }

    pub(super) fn challenge_with(self, credentials: Credentials, nonce: &str) -> (String, Pending) {
        let nonce = format!("{}{nonce}", self.nonce);
        let (salt, iterations) = (encode(&credentials.salt), credentials.iterations);
        let message = format!("r={nonce},s={salt},i={iterations}");
        let signed = format!("{},{message}", self.bare);
        let without_proof = format!("c={},r={nonce}", encode(self.header.as_bytes()));
        (message, Pending { credentials, signed, without_proof })
    }
}

/// An exchange that waits for the client's final message.
#[derive(Clone, Debug)]
pub struct Pending {
    credentials: Credentials,
    signed: String,
    without_proof: String,
}

impl Pending {
    /// Verifies the proof and returns the server-final message, which proves that the broker holds
    /// the user's credentials.
    ///
    /// # Errors
    /// [`ScramError::WrongProof`] if the password is wrong or the messages were tampered with.
    pub fn finish(&self, client_final: &[u8]) -> Result<String, ScramError> {
        self.finish_with(&self.credentials, client_final)
    }

    /// Like [`Pending::finish`], for other credentials with the salt of the challenge.
    ///
    /// # Errors
    /// As for [`Pending::finish`].
    pub fn finish_with(
        &self,
        credentials: &Credentials,
        client_final: &[u8],
    ) -> Result<String, ScramError> {
        let client_final = text(client_final)?;
        let (without_proof, proof) =
            client_final.rsplit_once(",p=").ok_or(ScramError::Malformed("the proof is missing"))?;
        let proof = decode_key(proof)?;
        let signed = format!("{},{without_proof}", self.signed);
        let signature = hmac(&credentials.stored_key, signed.as_bytes());
        let fits = hash(&xor(proof, signature)).ct_eq(&credentials.stored_key);
        // Extensions may appear between the nonce and the proof; the text before them must match
        // exactly.
        let rest = without_proof.strip_prefix(self.without_proof.as_str());
        let repeats = rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(','));
        if !bool::from(fits) || !repeats {
            return Err(ScramError::WrongProof);
        }
        let server_signature = hmac(&credentials.server_key, signed.as_bytes());
        Ok(format!("v={}", encode(&server_signature)))
    }
}
