//! TLS for Bellwether's brokers, clients and tools: PEM loading, certificate identities, rustls
//! configurations, hot reload, and explanations of handshake errors.
//!
//! *Invariant:* no other crate chooses cryptography. All configurations use [`provider`], with TLS
//! 1.2 and 1.3 only.

#[cfg(feature = "inspect")]
mod certificate;
mod configs;
#[cfg(feature = "make")]
mod crl;
mod files;
mod handshake_errors;
#[cfg(feature = "make")]
mod loopback;
#[cfg(feature = "make")]
pub mod make;
mod pem;
#[cfg(feature = "inspect")]
mod reload;

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

#[cfg(feature = "inspect")]
pub use certificate::{
    BrokerName, CertificateIdentity, CertificateInfo, IdentitySource, NotABroker,
};
pub use configs::{
    ClientCertificates, client_config, peer_client_config, server_config, system_roots,
};
pub use files::{Files, Material, Revocations, TlsError, revocations, roots};
pub use handshake_errors::{Side, explain};
#[cfg(feature = "make")]
pub use loopback::Loopback;
#[cfg(feature = "inspect")]
pub use reload::{ReloadOutcome, Reloadable, Reloading};

pub use rustls;
pub use tokio_rustls;

/// The first byte of every TLS connection: a handshake record. A Bellwether frame that started with
/// it would announce more than 350 MB, so the two cannot be confused.
pub const TLS_FIRST_BYTE: u8 = 0x16;

/// The crypto provider: ring, which needs only a C compiler to build. Without the feature `ring`,
/// it is the one that the process has installed.
///
/// # Errors
/// [`TlsError::Setup`] if there is none.
pub fn provider() -> Result<Arc<CryptoProvider>, TlsError> {
    #[cfg(feature = "ring")]
    let provider = Some(Arc::new(ring_provider()));
    #[cfg(not(feature = "ring"))]
    let provider = CryptoProvider::get_default().cloned();
    let missing = "rustls has no crypto provider: call CryptoProvider::install_default first, or \
                   enable the feature `ring` of bellwether-client";
    provider.ok_or_else(|| TlsError::Setup(missing.to_owned()))
}

/// Clients offer X25519 first, because ring's P-384 is several times slower.
#[cfg(feature = "ring")]
fn ring_provider() -> CryptoProvider {
    use rustls::crypto::ring::{self, kx_group};
    #[expect(deprecated, reason = "post-quantum key exchange needs aws-lc, a large C library")]
    let provider = ring::default_provider();
    let kx_groups = vec![kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1];
    CryptoProvider { kx_groups, ..provider }
}

/// Installs [`provider`] as the process default, for libraries that do not take one explicitly.
/// Only the first call has an effect.
#[cfg(feature = "ring")]
pub fn install_provider() {
    if CryptoProvider::get_default().is_none() && ring_provider().install_default().is_err() {
        tracing::debug!("another thread installed the crypto provider first");
    }
}
