//! PEM files as people save them, and errors that must not reveal a key.

use std::path::Path;
use std::time::Duration;

use bellwether_tls::make::{Authority, Pair};
use bellwether_tls::{Files, Material, TlsError, roots};

const VALIDITY: Duration = Duration::from_hours(1);

fn pair() -> Pair {
    Authority::new("test", VALIDITY).unwrap().pair().clone()
}

fn read(certificate: &[u8], key: &[u8]) -> Result<Material, TlsError> {
    let dir = tempfile::tempdir().unwrap();
    let (crt, key_path) = (dir.path().join("crt"), dir.path().join("key"));
    std::fs::write(&crt, certificate).unwrap();
    std::fs::write(&key_path, key).unwrap();
    Files { certificate: crt.clone(), key: key_path, ca: Some(crt), crl: None }.read()
}

fn spellings(text: &str) -> Vec<Vec<u8>> {
    let utf16 = || format!("\u{feff}{text}").encode_utf16().collect::<Vec<_>>().into_iter();
    let mut all: Vec<Vec<u8>> = ["\\n", "\\r\\n", "\\\\n", "\r\n", " ", "", " \n    "]
        .map(|line_break| text.replace('\n', line_break).into())
        .into();
    all.push(format!("\u{feff}{text}").into());
    all.push(format!("{text:?}\n").into());
    all.push(utf16().flat_map(u16::to_le_bytes).collect());
    all.push(utf16().flat_map(u16::to_be_bytes).collect());
    all
}

#[test]
fn every_spelling_gives_the_same_chain_and_key() {
    let (pair, other) = (pair(), pair());
    let chain = format!("{}{}", pair.certificate, other.certificate);
    let plain = read(chain.as_bytes(), pair.key.as_bytes()).unwrap();
    assert_eq!(plain.chain.len(), 2);
    for (chain, key) in spellings(&chain).iter().zip(spellings(&pair.key)) {
        let found = read(chain, &key).unwrap();
        assert_eq!((&found.chain, &found.key, found.ca.len()), (&plain.chain, &plain.key, 2));
    }
}

#[test]
fn a_certificate_that_is_commented_out_is_not_trusted() {
    let (kept, dropped) = (pair(), pair());
    let text = format!("# {}{}", dropped.certificate, kept.certificate);
    assert_eq!(read(text.as_bytes(), kept.key.as_bytes()).unwrap().ca.len(), 1);
}

#[test]
fn a_ca_with_a_byte_order_mark_and_escaped_line_breaks_can_sign() {
    let Pair { certificate, key } = pair();
    let saved =
        Pair { certificate: format!("\u{feff}{certificate}"), key: key.replace('\n', "\\n") };
    let authority = Authority::open(saved).unwrap();
    let client = format!("\u{feff}{}", authority.client("billing", VALIDITY).unwrap().certificate);
    assert_eq!(authority.revoke_more(None, &[client], VALIDITY).unwrap().1.len(), 1);
}

#[test]
fn no_error_holds_a_key() {
    let Pair { certificate, key } = pair();
    let secret = &key.lines().nth(2).unwrap()[..12];
    let as_numbers = format!("{:?}", secret.as_bytes()).replace(['[', ']'], "");
    let one_line = key.replace('\n', "");
    let mut errors = vec![roots(Path::new(&key)).unwrap_err().to_string()];
    for broken in [
        one_line.split("-----END").next().unwrap().to_owned(),
        one_line.replacen("KEY-----", "KEY", 1),
        one_line.replacen("KEY-----", "KEY-----!", 1),
        one_line.replace("END PRIVATE", "END OTHER"),
    ] {
        let as_key = read(certificate.as_bytes(), broken.as_bytes()).unwrap_err();
        let as_certificate = read(broken.as_bytes(), key.as_bytes()).unwrap_err();
        let as_ca = Authority::open(Pair { certificate: certificate.clone(), key: broken });
        errors.push(format!("{as_key} {as_key:?} {as_certificate} {:?}", as_ca.err().unwrap()));
    }
    for text in errors {
        assert!(!text.contains(secret) && !text.contains(&as_numbers), "{text}");
    }
}

#[test]
fn an_encrypted_key_is_reported_as_such() {
    let Pair { certificate, key } = pair();
    let key = key.replace("PRIVATE", "ENCRYPTED PRIVATE");
    let error = read(certificate.as_bytes(), key.as_bytes()).unwrap_err().to_string();
    assert!(error.contains("holds an encrypted key"), "{error}");
}
