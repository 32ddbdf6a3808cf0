//! Explanations of TLS handshake errors, with advice on fixing them.

use std::io;

use rustls::{AlertDescription, CertificateError, Error};

/// The side of the connection that reads the explanation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The side that connected. Its peer is a broker.
    Dialer,
    /// The side that accepted the connection.
    Acceptor,
}

/// Explains an error of a TLS stream. `None` if it is not a TLS error.
#[must_use]
pub fn explain(error: &io::Error, side: Side) -> Option<String> {
    let error = error.get_ref()?.downcast_ref::<Error>()?;
    Some(match error {
        Error::InvalidCertificate(error) => certificate(error, side),
        Error::InvalidMessage(_) => match side {
            Side::Dialer => "the broker does not answer in TLS: its port accepts plain \
                connections. Omit the TLS options, or give the broker a certificate"
                .to_owned(),
            Side::Acceptor => "the received data is not TLS".to_owned(),
        },
        Error::AlertReceived(alert) => explain_alert(*alert, side),
        Error::NoCertificatesPresented => {
            "the client presented no certificate, but this port requires one".to_owned()
        }
        Error::PeerIncompatible(why) => {
            format!("no common TLS version or cipher ({why:?}); TLS 1.2 or 1.3 is required")
        }
        other => format!("the TLS handshake failed: {other}"),
    })
}

fn certificate(error: &CertificateError, side: Side) -> String {
    let whose = match side {
        Side::Dialer => "the broker's certificate",
        Side::Acceptor => "the connecting peer's certificate",
    };
    match error {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => format!(
            "{whose} has expired. Replace it (brokers reload changed files automatically), or \
             correct this machine's clock"
        ),
        CertificateError::Revoked => format!("{whose} was revoked by its CA"),
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => format!(
            "{whose} is not valid yet. Compare the clocks of this machine and of the one that issued it"
        ),
        // A bad signature means a CA with the same name but a different key.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => match side {
            Side::Dialer => format!(
                "{whose} is signed by a CA that is not trusted here. Specify the CA certificate \
                 (--tls-ca FILE), and check that it is this cluster's"
            ),
            Side::Acceptor => {
                format!("{whose} is signed by a CA that is not trusted here")
            }
        },
        CertificateError::NotValidForName => format!(
            "{whose} does not match the host name that was dialed. Connect with a name in the \
             certificate, or set the expected name (--tls-server-name NAME)"
        ),
        CertificateError::NotValidForNameContext { expected, presented } => format!(
            "{whose} is for {}, not for {}. Connect with a name in the certificate, or set the \
             expected name (--tls-server-name NAME)",
            if presented.is_empty() { "no host".to_owned() } else { presented.join(", ") },
            expected.to_str(),
        ),
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            let purpose = match side {
                Side::Dialer => "serverAuth",
                Side::Acceptor => "clientAuth",
            };
            format!("{whose} is not valid for this purpose: its extended key usage lacks {purpose}")
        }
        other => match cure(other) {
            Some(cure) => format!("{whose} {cure}"),
            None => format!("{whose} is not acceptable: {other}"),
        },
    }
}

/// The cause and the cure for certificates that OpenSSL's usual recipes make, and rustls refuses.
pub(crate) fn cure(error: &CertificateError) -> Option<&'static str> {
    let CertificateError::Other(other) = error else { return None };
    match other.0.downcast_ref()? {
        webpki::Error::UnsupportedCertVersion => Some(
            "is of X.509 version 1, and version 3 is required. Sign its request again with an \
             extension: openssl x509 -req -in FILE.csr -CA ca.crt -CAkey ca.key -CAcreateserial \
             -days 365 -extfile <(echo subjectAltName=DNS:NAME) -out FILE.crt",
        ),
        webpki::Error::CaUsedAsEndEntity => Some(
            "is marked as a CA's, as `openssl req -x509` does by default. Make it again without \
             that mark: openssl req -x509 -key FILE.key -subj /CN=NAME -days 365 -addext \
             basicConstraints=critical,CA:FALSE -addext subjectAltName=DNS:NAME -out FILE.crt",
        ),
        _ => None,
    }
}

fn explain_alert(alert: AlertDescription, side: Side) -> String {
    let (whose, other) = match side {
        Side::Dialer => ("this side's certificate (--tls-cert)", "the broker"),
        Side::Acceptor => ("this broker's certificate", "the connecting peer"),
    };
    match alert {
        AlertDescription::CertificateRequired => {
            format!("{other} asks for a certificate: give one with --tls-cert FILE --tls-key FILE")
        }
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            format!("{other} does not trust the CA that signed {whose}")
        }
        AlertDescription::CertificateExpired => format!("{other} says that {whose} has expired"),
        AlertDescription::BadCertificate
        | AlertDescription::UnsupportedCertificate
        | AlertDescription::CertificateUnknown
        | AlertDescription::CertificateRevoked
        | AlertDescription::AccessDenied => {
            format!("{other} does not accept {whose} ({alert:?})")
        }
        AlertDescription::ProtocolVersion | AlertDescription::HandshakeFailure => {
            format!("{other} has no TLS version or cipher in common with this side ({alert:?})")
        }
        AlertDescription::InternalError => {
            format!("{other} accepts no more connections or has failed; check its log")
        }
        _ => format!("{other} ended the TLS handshake ({alert:?})"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn explanation(error: Error, side: Side) -> String {
        let error = io::Error::new(io::ErrorKind::InvalidData, error);
        explain(&error, side).expect("a TLS error has an explanation")
    }

    #[test]
    fn each_failure_of_a_clients_handshake_says_what_to_do() {
        let certificate = Error::InvalidCertificate;
        let other = |error: webpki::Error| {
            certificate(CertificateError::Other(rustls::OtherError(std::sync::Arc::new(error))))
        };
        for (error, expected) in [
            (certificate(CertificateError::Expired), "Replace it"),
            (certificate(CertificateError::NotValidYet), "Compare the clocks"),
            (certificate(CertificateError::UnknownIssuer), "--tls-ca FILE"),
            (certificate(CertificateError::BadSignature), "--tls-ca FILE"),
            (certificate(CertificateError::NotValidForName), "--tls-server-name NAME"),
            (other(webpki::Error::UnsupportedCertVersion), "version 3 is required"),
            (other(webpki::Error::CaUsedAsEndEntity), "CA:FALSE"),
            (Error::AlertReceived(AlertDescription::CertificateRequired), "--tls-cert FILE"),
            (Error::AlertReceived(AlertDescription::UnknownCA), "does not trust"),
            (Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType), "plain"),
        ] {
            let text = explanation(error, Side::Dialer);
            assert!(text.contains(expected), "{text}");
        }
    }

    #[test]
    fn a_socket_error_is_not_explained_as_a_tls_error() {
        let reset = io::Error::from(io::ErrorKind::ConnectionReset);
        assert_eq!(explain(&reset, Side::Dialer), None);
        assert_eq!(explain(&io::Error::other("something"), Side::Acceptor), None);
    }
}
