//! Hot reload of certificates when their files change. Invalid files never replace the ones in use.

use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;

use crate::certificate::CertificateInfo;
use crate::files::{Bytes, Files, Material, TlsError};

type Build<T> = Box<dyn Fn(&Material) -> Result<T, TlsError> + Send + Sync>;

/// A value built from certificate files and rebuilt when they change.
pub struct Reloading<T> {
    files: Files,
    build: Build<T>,
    current: ArcSwap<Loaded<T>>,
    seen: Mutex<Seen>,
}

#[derive(Debug)]
struct Loaded<T> {
    value: T,
    info: CertificateInfo,
}

/// The file contents at the last check.
struct Seen {
    in_use: Bytes,
    bad: Option<Bad>,
}

/// The invalid contents found at the last check.
struct Bad {
    /// `None` if a file could not be read.
    bytes: Option<Bytes>,
    reported: bool,
}

/// The outcome of a reload check.
#[derive(Debug)]
pub enum ReloadOutcome {
    /// The files match those in use.
    Unchanged,
    /// The files changed, and their contents are now in use.
    Replaced(CertificateInfo),
    /// The files are invalid but may be partly written. The next check decides.
    Unsettled,
    /// The files are invalid. The previous contents stay in use.
    Refused(TlsError),
    /// The files are still invalid, as already reported.
    StillRefused,
}

/// A type-erased [`Reloading`].
pub trait Reloadable: Send + Sync {
    /// Reloads the files if they changed. Does blocking I/O. With `report_immediately`, invalid
    /// files are reported the first time they are seen.
    fn reload(&self, report_immediately: bool) -> ReloadOutcome;

    /// The certificate in use.
    fn info(&self) -> CertificateInfo;
}

impl<T> std::fmt::Debug for Reloading<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reloading").field("files", &self.files).finish_non_exhaustive()
    }
}

impl<T> Reloading<T> {
    /// Reads `files` for the first time.
    ///
    /// # Errors
    /// [`TlsError`] names the file and what is wrong with it.
    pub fn open(
        files: Files,
        build: impl Fn(&Material) -> Result<T, TlsError> + Send + Sync + 'static,
    ) -> Result<Reloading<T>, TlsError> {
        let bytes = files.bytes()?;
        let material = files.parse(&bytes)?;
        let loaded = Loaded { value: build(&material)?, info: material.info };
        Ok(Reloading {
            files,
            build: Box::new(build),
            current: ArcSwap::from_pointee(loaded),
            seen: Mutex::new(Seen { in_use: bytes, bad: None }),
        })
    }

    /// The value currently in use.
    pub fn current(&self) -> T
    where
        T: Clone,
    {
        self.current.load().value.clone()
    }

    fn install(&self, bytes: &Bytes) -> Result<CertificateInfo, TlsError> {
        let material = self.files.parse(bytes)?;
        let value = (self.build)(&material)?;
        let facts = material.info.clone();
        self.current.store(Arc::new(Loaded { value, info: material.info }));
        Ok(facts)
    }
}

impl<T: Send + Sync> Reloadable for Reloading<T> {
    fn reload(&self, report_immediately: bool) -> ReloadOutcome {
        let mut seen = self.seen.lock();
        let (bytes, error) = match self.files.bytes() {
            Ok(bytes) if bytes == seen.in_use => {
                // The invalid files are gone, so report the next failure as new.
                seen.bad = None;
                return ReloadOutcome::Unchanged;
            }
            Ok(bytes) => match self.install(&bytes) {
                Ok(facts) => {
                    *seen = Seen { in_use: bytes, bad: None };
                    return ReloadOutcome::Replaced(facts);
                }
                Err(error) => (Some(bytes), error),
            },
            Err(error) => (None, error),
        };
        // The certificate and key are replaced one after the other and mismatch in between, so
        // report only contents that are seen twice.
        let before = seen.bad.take().filter(|bad| bad.bytes == bytes);
        let told = before.as_ref().is_some_and(|bad| bad.reported);
        let tell = report_immediately || before.is_some();
        seen.bad = Some(Bad { bytes, reported: tell });
        match (tell, told) {
            (false, _) => ReloadOutcome::Unsettled,
            (true, true) if !report_immediately => ReloadOutcome::StillRefused,
            (true, _) => ReloadOutcome::Refused(error),
        }
    }

    fn info(&self) -> CertificateInfo {
        self.current.load().info.clone()
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use rcgen::{CertificateParams, KeyPair};
    use tempfile::TempDir;

    use super::*;
    use crate::configs::{ClientCertificates, server_config};

    /// A certificate and its key in PEM form.
    struct PemPair {
        certificate: String,
        key: String,
    }

    fn self_signed_pair() -> PemPair {
        let key = KeyPair::generate().unwrap();
        let certificate =
            CertificateParams::new(["localhost".to_owned()]).unwrap().self_signed(&key).unwrap();
        PemPair { certificate: certificate.pem(), key: key.serialize_pem() }
    }

    fn files(dir: &Path) -> Files {
        Files { certificate: dir.join("tls.crt"), key: dir.join("tls.key"), ca: None, crl: None }
    }

    fn write(dir: &TempDir, name: &str, text: &str) {
        std::fs::write(dir.path().join(name), text).unwrap();
    }

    fn open(dir: &TempDir) -> Reloading<Arc<rustls::ServerConfig>> {
        let first = self_signed_pair();
        write(dir, "tls.crt", &first.certificate);
        write(dir, "tls.key", &first.key);
        Reloading::open(files(dir.path()), |material| {
            server_config(material, ClientCertificates::Ignored)
        })
        .unwrap()
    }

    #[test]
    fn a_new_certificate_and_key_are_loaded_once_both_files_are_replaced() {
        let dir = TempDir::new().unwrap();
        let reloading = open(&dir);
        let before = reloading.info().serial;
        assert!(matches!(reloading.reload(false), ReloadOutcome::Unchanged));

        let second = self_signed_pair();
        write(&dir, "tls.crt", &second.certificate);
        assert!(
            matches!(reloading.reload(false), ReloadOutcome::Unsettled),
            "a half-finished replacement must not be refused"
        );
        assert_eq!(reloading.info().serial, before);
        write(&dir, "tls.key", &second.key);
        let ReloadOutcome::Replaced(info) = reloading.reload(false) else {
            panic!("the new pair was not loaded")
        };
        assert_ne!(info.serial, before);
        assert_eq!(reloading.info(), info);
    }

    #[test]
    fn bad_files_keep_the_current_config_and_are_reported_once() {
        let dir = TempDir::new().unwrap();
        let reloading = open(&dir);
        let before = reloading.info();
        write(&dir, "tls.crt", "something else");
        assert!(matches!(reloading.reload(false), ReloadOutcome::Unsettled));
        let ReloadOutcome::Refused(error) = reloading.reload(false) else { panic!("not refused") };
        let text = error.to_string();
        assert!(text.contains("tls.crt") && text.contains("BEGIN CERTIFICATE"), "{text}");
        assert!(matches!(reloading.reload(false), ReloadOutcome::StillRefused));
        assert!(
            matches!(reloading.reload(true), ReloadOutcome::Refused(_)),
            "an explicit reload reports the error again"
        );
        assert_eq!(reloading.info(), before);

        std::fs::remove_file(dir.path().join("tls.key")).unwrap();
        assert!(matches!(
            reloading.reload(true),
            ReloadOutcome::Refused(TlsError::Unreadable { .. })
        ));
    }

    #[test]
    fn a_key_of_another_certificate_and_an_expired_certificate_are_named() {
        let dir = TempDir::new().unwrap();
        let reloading = open(&dir);
        write(&dir, "tls.key", &self_signed_pair().key);
        let ReloadOutcome::Refused(error) = reloading.reload(true) else { panic!("not refused") };
        assert!(matches!(error, TlsError::KeyOfAnother { .. }), "{error}");

        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
        params.not_after = rcgen::date_time_ymd(2020, 1, 1);
        write(&dir, "tls.crt", &params.self_signed(&key).unwrap().pem());
        write(&dir, "tls.key", &key.serialize_pem());
        let ReloadOutcome::Refused(error) = reloading.reload(true) else { panic!("not refused") };
        assert!(matches!(error, TlsError::Expired { .. }), "{error}");
    }
}
