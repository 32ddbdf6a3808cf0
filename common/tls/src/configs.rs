//! Builds the rustls server, client and broker-to-broker configurations from loaded certificate
//! files.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::{NoServerSessionStorage, VerifierBuilderError, WebPkiClientVerifier};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, InconsistentKeys, RootCertStore,
    ServerConfig, SignatureScheme,
};

use crate::files::{Material, Revocations, TlsError};
use crate::handshake_errors::cure;
use crate::provider;

/// Whether clients must present a certificate signed by a CA in [`Material::ca`] (mutual TLS).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientCertificates {
    /// No certificate is requested.
    Ignored,
    /// A certificate is optional, but must be valid if presented.
    Optional,
    /// A valid certificate is required.
    Required,
}

/// The configuration for a listener.
///
/// # Errors
/// [`TlsError`] if the certificate, key and CAs are inconsistent, or the certificate has expired.
pub fn server_config(
    material: &Material,
    clients: ClientCertificates,
) -> Result<Arc<ServerConfig>, TlsError> {
    refuse_expired(material)?;
    let builder = ServerConfig::builder_with_provider(provider()?)
        .with_safe_default_protocol_versions()
        .map_err(setup)?;
    let builder = match clients {
        ClientCertificates::Ignored => builder.with_no_client_auth(),
        ClientCertificates::Optional | ClientCertificates::Required => {
            let roots = Arc::new(material.ca.clone());
            let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider()?);
            let verifier = match clients {
                ClientCertificates::Optional => verifier.allow_unauthenticated(),
                _ => verifier,
            };
            // A CA without a CRL has revoked nothing.
            let verifier = verifier
                .with_crls(material.revocations.lists.clone())
                .allow_unknown_revocation_status();
            let verifier =
                verifier.build().map_err(|error| verifier_error(&material.revocations, error));
            builder.with_client_cert_verifier(verifier?)
        }
    };
    let mut config = builder
        .with_single_cert(material.chain.clone(), material.key.clone_key())
        .map_err(|error| key_pair_error(material, error))?;
    if clients != ClientCertificates::Ignored {
        // Disable resumption: a resumed session skips verification and could outlive the
        // certificate.
        config.send_tls13_tickets = 0;
        config.session_storage = Arc::new(NoServerSessionStorage {});
    }
    Ok(Arc::new(config))
}

/// The configuration for a client that verifies the server's host name.
///
/// # Errors
/// [`TlsError`] if the certificate and key do not match.
pub fn client_config(
    roots: RootCertStore,
    revocations: &Revocations,
    identity: Option<&Material>,
) -> Result<Arc<ClientConfig>, TlsError> {
    let builder = ClientConfig::builder_with_provider(provider()?)
        .with_safe_default_protocol_versions()
        .map_err(setup)?;
    let builder = match revocations.lists.is_empty() {
        true => builder.with_root_certificates(roots),
        false => builder.with_webpki_verifier(server_verifier(roots, revocations)?),
    };
    let mut config = match identity {
        None => builder.with_no_client_auth(),
        Some(material) => builder
            .with_client_auth_cert(material.chain.clone(), material.key.clone_key())
            .map_err(|error| key_pair_error(material, error))?,
    };
    if !revocations.lists.is_empty() {
        // Disable resumption: a resumed session skips verification and could outlive a revocation.
        config.resumption = Resumption::disabled();
    }
    Ok(Arc::new(config))
}

/// The configuration for dialing another broker. It verifies the chain but not the host name,
/// because addresses change and the broker's identity is what matters. The dialer checks that
/// ([`BrokerName`](crate::BrokerName)) before it sends anything.
///
/// # Errors
/// [`TlsError`] if the certificate and key do not match.
pub fn peer_client_config(material: &Material) -> Result<Arc<ClientConfig>, TlsError> {
    let chain = server_verifier(material.ca.clone(), &material.revocations)?;
    let verifier = ChainOnly { chain, provider: provider()? };
    let mut config = ClientConfig::builder_with_provider(provider()?)
        .with_safe_default_protocol_versions()
        .map_err(setup)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_client_auth_cert(material.chain.clone(), material.key.clone_key())
        .map_err(|error| key_pair_error(material, error))?;
    config.resumption = Resumption::disabled();
    config.enable_sni = false;
    Ok(Arc::new(config))
}

fn server_verifier(
    roots: RootCertStore,
    revocations: &Revocations,
) -> Result<Arc<WebPkiServerVerifier>, TlsError> {
    WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider()?)
        .with_crls(revocations.lists.clone())
        .allow_unknown_revocation_status()
        .build()
        .map_err(|error| verifier_error(revocations, error))
}

fn verifier_error(revocations: &Revocations, error: VerifierBuilderError) -> TlsError {
    match error {
        VerifierBuilderError::InvalidCrl(error) => {
            revocations.unusable(Error::InvalidCertRevocationList(error))
        }
        other => TlsError::Setup(other.to_string()),
    }
}

/// The system's trusted root CAs.
///
/// # Errors
/// [`TlsError::NoSystemRoots`] if there are none.
pub fn system_roots() -> Result<RootCertStore, TlsError> {
    let found = rustls_native_certs::load_native_certs();
    let mut roots = RootCertStore::empty();
    let (taken, _unusable) = roots.add_parsable_certificates(found.certs);
    if taken == 0 {
        let why: Vec<String> = found.errors.iter().map(ToString::to_string).collect();
        let why = if why.is_empty() { "the list is empty".to_owned() } else { why.join("; ") };
        return Err(TlsError::NoSystemRoots(why));
    }
    Ok(roots)
}

/// Rejects an expired certificate at load time, since every client would refuse it. On a reload,
/// the previous certificate stays in use.
fn refuse_expired(material: &Material) -> Result<(), TlsError> {
    // The dates are checked before the issuer, so no root is needed.
    let verified = ParsedCertificate::try_from(&material.chain[0]).and_then(|certificate| {
        let (roots, now) = (RootCertStore::empty(), UnixTime::now());
        verify_server_cert_signed_by_trust_anchor(&certificate, &roots, &[], now, &[])
    });
    if let Err(rustls::Error::InvalidCertificate(
        CertificateError::Expired | CertificateError::ExpiredContext { .. },
    )) = verified
    {
        return Err(TlsError::Expired { path: material.files.certificate.clone() });
    }
    Ok(())
}

fn key_pair_error(material: &Material, error: Error) -> TlsError {
    let files = &material.files;
    match error {
        Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => TlsError::KeyOfAnother {
            certificate: files.certificate.clone(),
            key: files.key.clone(),
        },
        Error::InvalidCertificate(why) => {
            let why = cure(&why).map_or_else(|| why.to_string(), |cure| format!("it {cure}"));
            TlsError::BadCertificate { path: files.certificate.clone(), why }
        }
        other => TlsError::NoKey { path: files.key.clone(), why: other.to_string() },
    }
}

fn setup(error: Error) -> TlsError {
    TlsError::Setup(error.to_string())
}

/// Verifies the certificate chain but not the host name.
#[derive(Debug)]
struct ChainOnly {
    chain: Arc<WebPkiServerVerifier>,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for ChainOnly {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified = self.chain.verify_server_cert(
            end_entity,
            intermediates,
            server_name,
            ocsp_response,
            now,
        );
        match verified {
            // The name is checked last, so the chain and revocation checks have passed.
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => Ok(ServerCertVerified::assertion()),
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
