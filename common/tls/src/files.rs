//! Loads certificates, private keys, CAs and certificate revocation lists (CRLs) from PEM files.

use std::path::{Path, PathBuf};

use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};

#[cfg(feature = "inspect")]
use crate::certificate::{CertificateInfo, NotABroker};
use crate::pem;

/// Maximum PEM file size, about four times a system CA bundle. A wrong path must not load a disk
/// image into memory.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// An error in TLS files or settings.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("cannot read {}: {error}", path.display())]
    Unreadable { path: PathBuf, error: std::io::Error },
    #[error(
        "PEM text was given instead of a file name: save it in a file, and give the file's path"
    )]
    NotAPath,
    #[error("{} is larger than {FILE_BYTES_MAX} bytes, too large for a PEM certificate or key file", path.display())]
    TooLarge { path: PathBuf },
    #[error("{} is not a PEM file: {why}", path.display())]
    NotPem { path: PathBuf, why: String },
    #[error("there is no certificate in {}: a PEM file with -----BEGIN CERTIFICATE----- is expected", path.display())]
    NoCertificate { path: PathBuf },
    #[error("there is no usable private key in {} ({why}): an unencrypted PEM file with -----BEGIN \
             PRIVATE KEY----- is expected", path.display())]
    NoKey { path: PathBuf, why: String },
    #[error("the certificate in {}: {why}", path.display())]
    BadCertificate { path: PathBuf, why: String },
    #[error("there is no certificate revocation list in {}: a PEM file with -----BEGIN X509 \
             CRL----- is expected", path.display())]
    NoRevocations { path: PathBuf },
    #[error("the certificate revocation list in {}: {why}", path.display())]
    BadRevocations { path: PathBuf, why: String },
    #[error("the certificate in {} has expired: issue a new one", path.display())]
    Expired { path: PathBuf },
    #[error("the key in {} is not the key of the certificate in {}", key.display(), certificate.display())]
    KeyOfAnother { certificate: PathBuf, key: PathBuf },
    #[error("the certificate in {}: {why}", path.display())]
    #[cfg(feature = "inspect")]
    NotABroker { path: PathBuf, why: NotABroker },
    #[error(
        "this system has no trusted CA certificates ({0}): specify the CA that signed the broker's certificate"
    )]
    NoSystemRoots(String),
    #[error("{0:?} is neither a host name nor an IP address")]
    ServerName(String),
    #[error("TLS cannot be set up: {0}")]
    Setup(String),
}

/// The paths of the TLS files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Files {
    /// The certificate, followed by any intermediates.
    pub certificate: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
    /// The CAs trusted to sign the peer's certificate.
    pub ca: Option<PathBuf>,
    /// The CRLs that revoke peer certificates signed by those CAs.
    pub crl: Option<PathBuf>,
}

/// The parsed contents of [`Files`].
#[derive(Debug)]
pub struct Material {
    pub files: Files,
    /// The leaf certificate comes first.
    pub chain: Vec<CertificateDer<'static>>,
    pub key: PrivateKeyDer<'static>,
    /// Empty if there is no CA file.
    pub ca: RootCertStore,
    /// Empty if there is no CRL file.
    pub revocations: Revocations,
    #[cfg(feature = "inspect")]
    pub info: CertificateInfo,
}

/// Certificate revocation lists, each signed by the CA that issued its certificates.
#[derive(Clone, Debug, Default)]
pub struct Revocations {
    pub(crate) lists: Vec<CertificateRevocationListDer<'static>>,
    path: PathBuf,
}

impl Revocations {
    /// An error that names the CRL file.
    pub(crate) fn unusable(&self, why: impl std::fmt::Display) -> TlsError {
        TlsError::BadRevocations { path: self.path.clone(), why: why.to_string() }
    }
}

/// The raw contents of [`Files`], for detecting changes.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Bytes {
    certificate: Vec<u8>,
    key: Vec<u8>,
    ca: Option<Vec<u8>>,
    crl: Option<Vec<u8>>,
}

impl Files {
    /// Reads and parses the files.
    ///
    /// # Errors
    /// [`TlsError`] names the file and what is wrong with it.
    pub fn read(&self) -> Result<Material, TlsError> {
        self.parse(&self.bytes()?)
    }

    /// Whether the key file grants any permission to other users. `false` if that cannot be
    /// determined, as on Windows.
    #[must_use]
    pub fn key_is_open(&self) -> bool {
        #[cfg(unix)]
        {
            use std::os::unix::fs::PermissionsExt as _;
            std::fs::metadata(&self.key).is_ok_and(|about| about.permissions().mode() & 0o007 != 0)
        }
        #[cfg(not(unix))]
        false
    }

    pub(crate) fn bytes(&self) -> Result<Bytes, TlsError> {
        Ok(Bytes {
            certificate: read(&self.certificate)?,
            key: read(&self.key)?,
            ca: self.ca.as_deref().map(read).transpose()?,
            crl: self.crl.as_deref().map(read).transpose()?,
        })
    }

    pub(crate) fn parse(&self, bytes: &Bytes) -> Result<Material, TlsError> {
        let chain = certificates(&self.certificate, &bytes.certificate)?;
        #[cfg(feature = "inspect")]
        let info = CertificateInfo::of(&chain[0])
            .map_err(|why| TlsError::BadCertificate { path: self.certificate.clone(), why })?;
        let key = pem::first(&bytes.key)
            .map_err(|why| TlsError::NoKey { path: self.key.clone(), why: why.to_owned() })?;
        let ca = match (&self.ca, &bytes.ca) {
            (Some(path), Some(bytes)) => store(path, bytes)?,
            _ => RootCertStore::empty(),
        };
        let revocations = match (&self.crl, &bytes.crl) {
            (Some(path), Some(bytes)) => lists(path, bytes)?,
            _ => Revocations::default(),
        };
        Ok(Material {
            files: self.clone(),
            chain,
            key,
            ca,
            revocations,
            #[cfg(feature = "inspect")]
            info,
        })
    }
}

/// Loads the CA certificates in a PEM file.
///
/// # Errors
/// [`TlsError`] names the file and what is wrong with it.
pub fn roots(path: &Path) -> Result<RootCertStore, TlsError> {
    store(path, &read(path)?)
}

/// Loads the CRLs in a PEM file.
///
/// # Errors
/// [`TlsError`] names the file and what is wrong with it.
pub fn revocations(path: &Path) -> Result<Revocations, TlsError> {
    lists(path, &read(path)?)
}

fn lists(path: &Path, bytes: &[u8]) -> Result<Revocations, TlsError> {
    let path = path.to_owned();
    match pem::all(bytes) {
        Err(why) => Err(TlsError::NotPem { path, why: why.to_owned() }),
        Ok(lists) if lists.is_empty() => Err(TlsError::NoRevocations { path }),
        Ok(lists) => Ok(Revocations { lists, path }),
    }
}

fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    use std::io::Read as _;
    // The other errors print the path, which here would be the key itself.
    if path.to_string_lossy().contains("-----BEGIN") {
        return Err(TlsError::NotAPath);
    }
    let unreadable = |error| TlsError::Unreadable { path: path.to_owned(), error };
    let file = std::fs::File::open(path).map_err(unreadable)?;
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(unreadable)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(TlsError::TooLarge { path: path.to_owned() });
    }
    Ok(bytes)
}

fn certificates(path: &Path, bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found = pem::all(bytes)
        .map_err(|why| TlsError::NotPem { path: path.to_owned(), why: why.to_owned() })?;
    match found.is_empty() {
        true => Err(TlsError::NoCertificate { path: path.to_owned() }),
        false => Ok(found),
    }
}

fn store(path: &Path, bytes: &[u8]) -> Result<RootCertStore, TlsError> {
    let mut store = RootCertStore::empty();
    for certificate in certificates(path, bytes)? {
        store.add(certificate).map_err(|error| TlsError::BadCertificate {
            path: path.to_owned(),
            why: error.to_string(),
        })?;
    }
    Ok(store)
}
