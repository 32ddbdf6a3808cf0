//! X.509 certificate parsing: names, serial number, expiry, and the identity of a client or broker.

use std::fmt;
use std::str::FromStr;

use rustls::pki_types::CertificateDer;
use uuid::Uuid;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

/// The URI scheme of broker identities. No client login starts with it.
const BROKER_SCHEME: &str = "bellwether://";

/// Certificate fields that rustls does not expose.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateInfo {
    /// Serial number in hexadecimal, as `openssl x509 -serial` shows it.
    pub serial: String,
    /// Common name of the subject.
    pub common_name: Option<String>,
    /// E-mail addresses among the subject alternative names (SANs).
    pub emails: Vec<String>,
    /// URIs among the subject alternative names.
    pub uris: Vec<String>,
    /// The first second of validity, as Unix time.
    pub not_before: i64,
    /// The last second of validity, as Unix time.
    pub not_after: i64,
}

impl CertificateInfo {
    /// Parses a certificate.
    ///
    /// # Errors
    /// A message if it is not a valid X.509 certificate.
    pub fn of(certificate: &CertificateDer<'_>) -> Result<CertificateInfo, String> {
        let (_, parsed) = X509Certificate::from_der(certificate.as_ref())
            .map_err(|error| format!("it is not an X.509 certificate ({error})"))?;
        let (mut emails, mut uris) = (Vec::new(), Vec::new());
        let names = parsed
            .subject_alternative_name()
            .map_err(|error| format!("its alternative names cannot be read ({error})"))?;
        for name in names.iter().flat_map(|names| &names.value.general_names) {
            match name {
                GeneralName::RFC822Name(email) => emails.push((*email).to_owned()),
                GeneralName::URI(uri) => uris.push((*uri).to_owned()),
                _ => {}
            }
        }
        let common_name = parsed.subject().iter_common_name().next();
        Ok(CertificateInfo {
            serial: parsed
                .raw_serial()
                .iter()
                .skip_while(|byte| **byte == 0)
                .map(|byte| format!("{byte:02X}"))
                .collect(),
            common_name: common_name.and_then(|name| name.as_str().ok()).map(str::to_owned),
            emails,
            uris,
            not_before: parsed.validity().not_before.timestamp(),
            not_after: parsed.validity().not_after.timestamp(),
        })
    }

    fn is_broker_certificate(&self) -> bool {
        self.uris.iter().any(|uri| uri.starts_with(BROKER_SCHEME))
    }
}

/// The certificate fields needed to build a certificate revocation list (CRL).
#[cfg(feature = "make")]
pub(crate) struct Revocable {
    /// The raw serial number.
    pub serial: Vec<u8>,
    /// The subject, for display.
    pub subject: String,
    /// The DER-encoded issuer name.
    pub issuer: Vec<u8>,
    /// The DER-encoded subject name.
    pub name: Vec<u8>,
}

#[cfg(feature = "make")]
pub(crate) fn revocable(certificate: &CertificateDer<'_>) -> Result<Revocable, String> {
    let (_, parsed) = X509Certificate::from_der(certificate.as_ref())
        .map_err(|error| format!("it is not an X.509 certificate ({error})"))?;
    Ok(Revocable {
        serial: parsed.raw_serial().to_vec(),
        subject: parsed.subject().to_string(),
        issuer: parsed.issuer().as_raw().to_vec(),
        name: parsed.subject().as_raw().to_vec(),
    })
}

/// The raw serial number.
#[cfg(feature = "make")]
pub(crate) fn serial_of(certificate: &CertificateDer<'_>) -> Result<Vec<u8>, String> {
    let (_, parsed) = X509Certificate::from_der(certificate.as_ref())
        .map_err(|error| format!("it is not an X.509 certificate ({error})"))?;
    Ok(parsed.raw_serial().to_vec())
}

/// The identity in a verified client certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateIdentity {
    /// Never empty.
    pub name: String,
    /// The certificate field that `name` came from.
    pub source: IdentitySource,
    /// The certificate's serial number, for tracing it.
    pub serial: String,
}

/// A certificate field that can name its holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdentitySource {
    /// Common name of the subject.
    CommonName,
    /// The first e-mail address among the subject alternative names.
    Email,
    /// The first URI among the subject alternative names.
    Uri,
}

impl CertificateIdentity {
    /// The identity in the leaf of a verified chain: its common name, else its first e-mail
    /// address, else its first URI. `None` for a broker certificate, which must not grant a user
    /// login.
    #[must_use]
    pub fn of(chain: &[CertificateDer<'_>]) -> Option<CertificateIdentity> {
        let facts = CertificateInfo::of(chain.first()?).ok()?;
        if facts.is_broker_certificate() {
            return None;
        }
        let candidates = [
            (facts.common_name.as_ref(), IdentitySource::CommonName),
            (facts.emails.first(), IdentitySource::Email),
            (facts.uris.first(), IdentitySource::Uri),
        ];
        let (name, source) = candidates
            .into_iter()
            .find_map(|(name, source)| Some((name.filter(|name| !name.is_empty())?, source)))?;
        Some(CertificateIdentity { name: name.clone(), source, serial: facts.serial })
    }
}

impl fmt::Display for CertificateIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

/// A broker's identity in a certificate: the subject alternative name URI `bellwether://<cluster
/// uuid>/broker/<id>`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BrokerName {
    /// The cluster's id.
    pub cluster: Uuid,
    /// The broker's id.
    pub broker: u32,
}

/// Why a certificate does not identify a broker.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotABroker {
    /// It has no broker URI.
    #[error(
        "it names no broker: its subject alternative names must include the URI \
         bellwether://<cluster id>/broker/<broker id>"
    )]
    NoName,
    /// The broker URI is malformed.
    #[error(
        "{0:?} names no broker; it should look like bellwether://1b4e28ba-2fa1-4d2a-883f-0016d3cca427/broker/1"
    )]
    Malformed(String),
    /// It has several broker URIs, so the identity is ambiguous.
    #[error("it names more than one broker")]
    Several,
    /// The certificate is missing or cannot be parsed.
    #[error("{0}")]
    Unreadable(String),
}

impl BrokerName {
    /// The broker identity in the leaf of a verified chain.
    ///
    /// # Errors
    /// [`NotABroker`] unless it names exactly one broker.
    pub fn of(chain: &[CertificateDer<'_>]) -> Result<BrokerName, NotABroker> {
        let certificate =
            chain.first().ok_or_else(|| NotABroker::Unreadable("there is none".to_owned()))?;
        let facts = CertificateInfo::of(certificate).map_err(NotABroker::Unreadable)?;
        let mut uris = facts.uris.iter().filter(|uri| uri.starts_with(BROKER_SCHEME));
        match (uris.next(), uris.next()) {
            (Some(uri), None) => uri.parse(),
            (None, _) => Err(NotABroker::NoName),
            (Some(_), Some(_)) => Err(NotABroker::Several),
        }
    }
}

impl fmt::Display for BrokerName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{BROKER_SCHEME}{}/broker/{}", self.cluster, self.broker)
    }
}

impl FromStr for BrokerName {
    type Err = NotABroker;

    fn from_str(uri: &str) -> Result<BrokerName, NotABroker> {
        let malformed = || NotABroker::Malformed(uri.to_owned());
        let rest = uri.strip_prefix(BROKER_SCHEME).ok_or_else(malformed)?;
        let (cluster, broker) = rest.split_once("/broker/").ok_or_else(malformed)?;
        let name = BrokerName {
            cluster: Uuid::try_parse(cluster).map_err(|_| malformed())?,
            broker: broker.parse().map_err(|_| malformed())?,
        };
        // Reject non-canonical forms such as "+1" and "01".
        if name.to_string() == uri { Ok(name) } else { Err(malformed()) }
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair, SanType};

    use super::*;

    const CLUSTER: &str = "1b4e28ba-2fa1-4d2a-883f-0016d3cca427";

    fn certificate(common_name: &str, names: Vec<SanType>) -> CertificateDer<'static> {
        let mut params = CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        if !common_name.is_empty() {
            params.distinguished_name.push(DnType::CommonName, common_name);
        }
        params.subject_alt_names = names;
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().clone()
    }

    fn uri(uri: &str) -> SanType {
        SanType::URI(uri.try_into().unwrap())
    }

    fn email(email: &str) -> SanType {
        SanType::Rfc822Name(email.try_into().unwrap())
    }

    #[test]
    fn a_client_is_named_by_its_common_name_or_else_its_email_or_else_its_uri() {
        let named = |common_name, names| {
            CertificateIdentity::of(&[certificate(common_name, names)])
                .map(|identity| (identity.name, identity.source))
        };
        let all = || vec![uri("urn:billing"), email("billing@example.com")];
        assert_eq!(named("billing", all()), Some(("billing".into(), IdentitySource::CommonName)));
        assert_eq!(named("", all()), Some(("billing@example.com".into(), IdentitySource::Email)));
        assert_eq!(
            named("", vec![uri("urn:billing")]),
            Some(("urn:billing".into(), IdentitySource::Uri))
        );
        assert_eq!(named("", vec![]), None);
    }

    #[test]
    fn a_brokers_certificate_names_no_user_whatever_its_common_name() {
        let broker = uri(&format!("bellwether://{CLUSTER}/broker/1"));
        assert_eq!(CertificateIdentity::of(&[certificate("admin", vec![broker])]), None);
    }

    #[test]
    fn a_broker_is_named_by_exactly_one_uri() {
        let name = format!("bellwether://{CLUSTER}/broker/7");
        let of = |names| BrokerName::of(&[certificate("b", names)]);
        let found = of(vec![uri("urn:x"), uri(&name)]).unwrap();
        assert_eq!((found.cluster.to_string().as_str(), found.broker), (CLUSTER, 7));
        assert_eq!(found.to_string(), name);
        assert_eq!(of(vec![email("b@example.com")]), Err(NotABroker::NoName));
        assert_eq!(of(vec![uri(&name), uri(&name.replace('7', "8"))]), Err(NotABroker::Several));
        for wrong in [
            "bellwether://x/broker/1".to_owned(),
            format!("bellwether://{CLUSTER}/broker/+1"),
            format!("bellwether://{CLUSTER}/broker/01"),
            format!("bellwether://{CLUSTER}/broker/1/2"),
            format!("bellwether://{CLUSTER}"),
        ] {
            assert_eq!(of(vec![uri(&wrong)]), Err(NotABroker::Malformed(wrong)));
        }
    }
}
