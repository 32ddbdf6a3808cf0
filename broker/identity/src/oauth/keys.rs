//! Signing keys from a JWK set (RFC 7517). Each key has exactly one algorithm (RFC 8725, 3.1).

use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey};
use serde_json::Value;

const KEYS_MAX: usize = 100;

pub(super) struct Key {
    pub id: Option<String>,
    pub algorithm: Algorithm,
    pub public: DecodingKey,
}

/// Skips the keys that cannot verify a signature. An RSA key that names no algorithm gets `rsa`.
pub(super) fn parse(set: &Value, rsa: Algorithm) -> Result<Vec<Key>, String> {
    let listed = set["keys"].as_array().ok_or("the issuer's key set has no list of keys")?;
    Ok(listed.iter().filter_map(|jwk| parse_key(jwk, rsa)).take(KEYS_MAX).collect())
}

pub(super) fn is_rsa(algorithm: &Algorithm) -> bool {
    AlgorithmFamily::Rsa.algorithms().contains(algorithm)
}

fn parse_key(jwk: &Value, rsa: Algorithm) -> Option<Key> {
    let text = |name: &str| jwk[name].as_str();
    let number = |name: &str| Some(text(name)?.trim_end_matches('='));
    let verifies = jwk["key_ops"].as_array().is_none_or(|all| all.iter().any(|op| op == "verify"));
    if !verifies || text("use").is_some_and(|purpose| purpose != "sig") {
        return None;
    }
    let named: Option<Algorithm> = text("alg").map(str::parse).transpose().ok()?;
    let point = || Some(DecodingKey::from_ec_components(number("x")?, number("y")?));
    let (algorithm, public) = match (text("kty")?, text("crv")) {
        ("RSA", _) => {
            let public = DecodingKey::from_rsa_components(number("n")?, number("e")?);
            (named.filter(is_rsa).unwrap_or(rsa), public)
        }
        ("EC", Some("P-256")) => (Algorithm::ES256, point()?),
        ("EC", Some("P-384")) => (Algorithm::ES384, point()?),
        ("OKP", Some("Ed25519")) => {
            (Algorithm::EdDSA, DecodingKey::from_ed_components(number("x")?))
        }
        _ => return None,
    };
    let key = Key { id: text("kid").map(str::to_owned), algorithm, public: public.ok()? };
    named.is_none_or(|named| named == algorithm).then_some(key)
}
