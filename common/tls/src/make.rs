//! A minimal certificate authority (CA) for evaluation, small installations and tests. It issues
//! and revokes broker, server and client certificates.

use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose,
    RevokedCertParams, SanType, SerialNumber,
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::certificate::{BrokerName, revocable, serial_of};
use crate::crl::Revoked;
use crate::pem;

/// How far validity is backdated, so that a machine with a slow clock accepts a new certificate.
const CLOCK_SKEW_ALLOWANCE: Duration = Duration::from_hours(1);

/// A certificate and its private key, PEM-encoded.
#[derive(Clone)]
pub struct Pair {
    pub certificate: String,
    pub key: String,
}

/// Why a certificate or CRL could not be created.
#[derive(Debug, thiserror::Error)]
pub enum MakeError {
    #[error("{0:?} is not a valid name for a certificate: {1}")]
    Name(String, String),
    #[error("the CA certificate or key cannot be used: {0}")]
    Authority(String),
    #[error("{0}")]
    Revocation(String),
    #[error("the certificate could not be created: {0}")]
    Failed(String),
}

/// A certificate authority.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pair: Pair,
}

impl Authority {
    /// Creates a self-signed CA called `name`, valid for `validity`.
    ///
    /// # Errors
    /// [`MakeError`].
    pub fn new(name: &str, validity: Duration) -> Result<Authority, MakeError> {
        let mut params = params(name, validity)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate().map_err(failed)?;
        let certificate = params.self_signed(&key).map_err(failed)?;
        let pair = Pair { certificate: certificate.pem(), key: key.serialize_pem() };
        Ok(Authority { issuer: Issuer::new(params, key), pair })
    }

    /// Loads an existing CA.
    ///
    /// # Errors
    /// [`MakeError::Authority`] if the certificate or key is unusable.
    pub fn open(pair: Pair) -> Result<Authority, MakeError> {
        let not_pem = |why: &str| MakeError::Authority(why.to_owned());
        let key: PrivateKeyDer = pem::first(pair.key.as_bytes()).map_err(not_pem)?;
        let certificate = pem::first(pair.certificate.as_bytes()).map_err(not_pem)?;
        let unusable = |error: rcgen::Error| MakeError::Authority(error.to_string());
        let key = KeyPair::try_from(&key).map_err(unusable)?;
        let issuer = Issuer::from_ca_cert_der(&certificate, key).map_err(unusable)?;
        Ok(Authority { issuer, pair })
    }

    /// The CA's certificate, to distribute, and its key, to keep secret.
    #[must_use]
    pub fn pair(&self) -> &Pair {
        &self.pair
    }

    /// Issues a broker certificate for both the client port and the peer port. `hosts` are the
    /// names and IP addresses that clients dial.
    ///
    /// # Errors
    /// [`MakeError`].
    pub fn broker(
        &self,
        name: BrokerName,
        hosts: &[String],
        validity: Duration,
    ) -> Result<Pair, MakeError> {
        let mut params = params(&format!("broker {}", name.broker), validity)?;
        params.subject_alt_names = subject_alt_names(hosts)?;
        params.subject_alt_names.push(uri(&name.to_string())?);
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(params)
    }

    /// Issues a certificate for a server that brokers dial at `hosts`, such as ZooKeeper. It is not
    /// valid as a client or broker identity.
    ///
    /// # Errors
    /// [`MakeError`].
    pub fn server(&self, hosts: &[String], validity: Duration) -> Result<Pair, MakeError> {
        let mut params = params(hosts.first().map_or("", String::as_str), validity)?;
        params.subject_alt_names = subject_alt_names(hosts)?;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        self.sign(params)
    }

    /// Issues a certificate for a ZooKeeper server at `host`, which also presents it when it dials
    /// the other servers of its ensemble.
    ///
    /// # Errors
    /// [`MakeError`].
    pub fn ensemble_member(&self, host: &str, validity: Duration) -> Result<Pair, MakeError> {
        let mut params = params(host, validity)?;
        params.subject_alt_names = subject_alt_names(&[host.to_owned()])?;
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(params)
    }

    /// Issues a client certificate with the common name `name`.
    ///
    /// # Errors
    /// [`MakeError`].
    pub fn client(&self, name: &str, validity: Duration) -> Result<Pair, MakeError> {
        let mut params = params(name, validity)?;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(params)
    }

    /// Creates a CRL that revokes `certificates`.
    ///
    /// # Errors
    /// [`MakeError`].
    pub fn revoke(&self, certificates: &[&Pair], validity: Duration) -> Result<String, MakeError> {
        let now = SystemTime::now();
        let revoked = |pair: &&Pair| {
            let der = pem::first::<CertificateDer>(pair.certificate.as_bytes());
            let der = der.map_err(|error| MakeError::Failed(error.to_string()))?;
            let serial = serial_of(&der).map_err(MakeError::Failed)?;
            Ok(RevokedCertParams {
                serial_number: SerialNumber::from(serial),
                revocation_time: now.into(),
                reason_code: None,
                invalidity_date: None,
            })
        };
        let params = CertificateRevocationListParams {
            this_update: (now - CLOCK_SKEW_ALLOWANCE).into(),
            next_update: (now + validity).into(),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: certificates.iter().map(revoked).collect::<Result<_, _>>()?,
            key_identifier_method: KeyIdMethod::Sha256,
        };
        params.signed_by(&self.issuer).and_then(|list| list.pem()).map_err(failed)
    }

    /// Adds `certificates` to the CRL `before`, or to an empty one. Returns the new CRL and the
    /// subjects of the newly revoked certificates.
    ///
    /// # Errors
    /// [`MakeError::Revocation`] if another CA issued a certificate or the CRL, since a broker
    /// would ignore the revocation.
    pub fn revoke_more(
        &self,
        before: Option<&str>,
        certificates: &[String],
        validity: Duration,
    ) -> Result<(String, Vec<String>), MakeError> {
        let refused = |why: String| MakeError::Revocation(why);
        let own = self.pair.certificate.as_bytes();
        let own = pem::first::<CertificateDer>(own)
            .map_err(|error| MakeError::Authority(error.to_string()))?;
        let own = revocable(&own).map_err(MakeError::Authority)?.name;
        let mut list = match before {
            Some(text) => Revoked::read(text, &own).map_err(refused)?,
            None => Revoked::default(),
        };
        let mut added = Vec::new();
        for text in certificates {
            let der = pem::first::<CertificateDer>(text.as_bytes())
                .map_err(|error| refused(format!("this is not a certificate ({error})")))?;
            let one = revocable(&der).map_err(refused)?;
            if one.issuer != own {
                return Err(refused(format!(
                    "the certificate of {} was signed by another CA: only that CA can revoke it",
                    one.subject
                )));
            }
            if list.add(one.serial, SystemTime::now()) {
                added.push(one.subject);
            }
        }
        let now = SystemTime::now();
        let params = CertificateRevocationListParams {
            this_update: (now - CLOCK_SKEW_ALLOWANCE).into(),
            next_update: (now + validity).into(),
            crl_number: SerialNumber::from(list.number + 1),
            issuing_distribution_point: None,
            revoked_certs: list
                .entries
                .into_iter()
                .map(|(serial, since)| RevokedCertParams {
                    serial_number: SerialNumber::from(serial),
                    revocation_time: since.into(),
                    reason_code: None,
                    invalidity_date: None,
                })
                .collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let text = params.signed_by(&self.issuer).and_then(|list| list.pem()).map_err(failed)?;
        Ok((text, added))
    }

    fn sign(&self, mut params: CertificateParams) -> Result<Pair, MakeError> {
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate().map_err(failed)?;
        let certificate = params.signed_by(&key, &self.issuer).map_err(failed)?;
        Ok(Pair { certificate: certificate.pem(), key: key.serialize_pem() })
    }
}

fn params(name: &str, validity: Duration) -> Result<CertificateParams, MakeError> {
    if name.is_empty() {
        return Err(MakeError::Name(String::new(), "it is empty".to_owned()));
    }
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    let now = SystemTime::now();
    params.not_before = (now - CLOCK_SKEW_ALLOWANCE).into();
    params.not_after = (now + validity).into();
    Ok(params)
}

fn subject_alt_names(hosts: &[String]) -> Result<Vec<SanType>, MakeError> {
    let name = |host: &String| match host.parse() {
        Ok(ip) => Ok(SanType::IpAddress(ip)),
        Err(_) => Ok(SanType::DnsName(ia5(host)?)),
    };
    hosts.iter().map(name).collect()
}

fn uri(text: &str) -> Result<SanType, MakeError> {
    Ok(SanType::URI(ia5(text)?))
}

fn ia5(text: &str) -> Result<rcgen::string::Ia5String, MakeError> {
    text.try_into()
        .map_err(|error: rcgen::Error| MakeError::Name(text.to_owned(), error.to_string()))
}

fn failed(error: rcgen::Error) -> MakeError {
    MakeError::Failed(error.to_string())
}
