//! Parses an existing certificate revocation list (CRL) so that it can be extended.

use std::time::{Duration, SystemTime};

use rustls::pki_types::CertificateRevocationListDer;
use x509_parser::prelude::FromDer as _;
use x509_parser::revocation_list::CertificateRevocationList;

use crate::pem;

/// The revoked serial numbers, each with its revocation time.
#[derive(Debug, Default)]
pub(crate) struct Revoked {
    pub entries: Vec<(Vec<u8>, SystemTime)>,
    /// The CRL number. A higher number supersedes a lower one from the same CA.
    pub number: u64,
}

impl Revoked {
    /// Parses a PEM CRL, which `authority` must have issued.
    pub fn read(text: &str, authority: &[u8]) -> Result<Revoked, String> {
        let none = |error: &dyn std::fmt::Display| {
            format!("this is not a certificate revocation list that can be extended ({error})")
        };
        let der: CertificateRevocationListDer =
            pem::first(text.as_bytes()).map_err(|error| none(&error))?;
        let (_, list) =
            CertificateRevocationList::from_der(der.as_ref()).map_err(|error| none(&error))?;
        if list.issuer().as_raw() != authority {
            return Err(
                "this revocation list was issued by another CA: move it elsewhere".to_owned()
            );
        }
        let entries = list.iter_revoked_certificates().map(|one| {
            let seconds = u64::try_from(one.revocation_date.timestamp()).unwrap_or_default();
            (one.raw_serial().to_vec(), SystemTime::UNIX_EPOCH + Duration::from_secs(seconds))
        });
        let digits = list.crl_number().map(ToString::to_string).unwrap_or_default();
        Ok(Revoked { entries: entries.collect(), number: digits.parse().unwrap_or_default() })
    }

    /// Adds a serial number. Returns `false` if it was already listed.
    pub fn add(&mut self, serial: Vec<u8>, since: SystemTime) -> bool {
        let known = self.entries.iter().any(|(known, _)| *known == serial);
        if !known {
            self.entries.push((serial, since));
        }
        !known
    }
}
