//! RabbitMQ's password hashes, and the import and export of secrets.

use bellwether_protocol::scram::Credentials;
use bellwether_protocol::secret::{HashAlgorithm, InvalidSecret, PasswordHash, Secret};

/// The password `pencil` with the salt `salt`, computed with Python's hashlib.
const HASHES: [(&str, &str); 3] = [
    ("rabbit_password_hashing_sha256", "c2FsdOPKJaJvIJ3l2jEZYxmWajHaQny8Qe7ugrWoW7njlN9U"),
    (
        "rabbit_password_hashing_sha512",
        "c2FsdPXTuHPvqLHnyV8flNy8qZMXB0nySVz1AJHwoA+nowzbrpjR9PXgWjlpXjItaH3U1UA2IkpglCE243hcWSL7u4M=",
    ),
    ("rabbit_password_hashing_md5", "c2FsdHhvW5lRh7BYBQJ004ijxmI="),
];

#[test]
fn a_hash_verifies_only_its_password_and_is_exported_as_it_came() {
    for (algorithm, hash) in HASHES {
        let mut secret = Secret::import(Some(algorithm), hash).unwrap();
        assert!(secret.verify_password("pencil") && !secret.verify_password("pencil "));
        assert_eq!(Secret::import(None, hash).unwrap(), secret);
        assert!(!format!("{secret:?}").contains("bytes"));
        secret.scram = Some(Credentials::decoy(b"key", "ann"));
        assert_eq!(secret.export(), (algorithm, hash.to_owned()));
        assert!(secret.is_same_password(&Secret::import(None, hash).unwrap()));
    }
}

#[test]
fn scram_keys_and_the_absence_of_a_password_survive_an_export() {
    for secret in [Credentials::decoy(b"key", "ann").into(), Secret::default()] {
        let (algorithm, hash) = secret.export();
        assert_eq!(Secret::import(Some(algorithm), &hash).unwrap(), secret);
        assert!(!secret.is_same_password(&Credentials::decoy(b"other", "ann").into()));
    }
}

#[test]
fn an_empty_password_never_matches() {
    assert!(!PasswordHash::of(HashAlgorithm::Sha256, *b"salt", "").verify_password(""));
    assert!(!Secret::default().verify_password(""));
}

#[test]
fn a_malformed_hash_is_refused() {
    let import = |algorithm, hash| Secret::import(Some(algorithm), hash).unwrap_err();
    assert_eq!(import("md5", "*"), InvalidSecret::Encoding);
    assert_eq!(import("bcrypt", "AAAA"), InvalidSecret::Algorithm("bcrypt".into()));
    assert!(matches!(import("SHA512", HASHES[0].1), InvalidSecret::Length { found: 36, .. }));
    assert_eq!(import("bellwether_scram_sha256", HASHES[0].1), InvalidSecret::Scram);
}
