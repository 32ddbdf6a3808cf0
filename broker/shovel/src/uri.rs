//! A link's URI: an AMQP URL with RabbitMQ's query parameters, or without a host for this cluster.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use percent_encoding::percent_decode_str;

use crate::client::{InvalidEndpoint, TlsOptions, Url};

/// A source notices a cut connection after two heartbeats, and only then serves the next one.
pub(crate) const HEARTBEAT_SECONDS: u16 = 10;

/// Parameters that tune only RabbitMQ's own client.
const IGNORED: [&str; 5] =
    ["connection_timeout", "channel_max", "frame_max", "depth", "fail_if_no_peer_cert"];

/// One address of a link's end. Neither its errors nor its `Display` and `Debug` forms show the
/// login. The default is the link's own virtual host.
#[derive(Clone, PartialEq, Eq)]
pub struct Uri {
    pub(crate) remote: Option<(Url, TlsOptions)>,
    virtual_host: Option<String>,
    shown: String,
}

#[derive(Debug, thiserror::Error)]
#[error("the URI is invalid: {0}")]
pub struct InvalidUri(&'static str);

impl Uri {
    /// The host and port, or `None` for this cluster.
    #[must_use]
    pub fn address(&self) -> Option<(&str, u16)> {
        self.remote.as_ref().map(|(url, _)| (url.host.as_str(), url.port))
    }

    /// `None` for the link's own virtual host.
    #[must_use]
    pub fn virtual_host(&self) -> Option<&str> {
        self.virtual_host.as_deref()
    }

    /// Whether it names files on the broker.
    #[must_use]
    pub fn reads_files(&self) -> bool {
        self.remote.as_ref().is_some_and(|(_, tls)| tls.ca.is_some() || tls.identity.is_some())
    }
}

impl Default for Uri {
    fn default() -> Uri {
        Uri { remote: None, virtual_host: None, shown: "amqp://".to_owned() }
    }
}

impl FromStr for Uri {
    type Err = InvalidUri;

    fn from_str(text: &str) -> Result<Uri, InvalidUri> {
        let (scheme, rest) = text.trim().split_once("://").unwrap_or_default();
        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (place, query) = rest.split_once('?').unwrap_or((rest, ""));
        let is_local = place.is_empty() || place.starts_with('/');
        // A URL needs a host. This one is discarded below.
        let filler = if is_local { "invalid" } else { "" };
        let mut url: Url = match format!("{scheme}://{login}@{filler}{place}").parse() {
            Ok(url) => url,
            Err(InvalidEndpoint::Url(why)) => return Err(InvalidUri(why)),
            Err(InvalidEndpoint::Tls(_)) => unreachable!("parsing reads no file"),
        };
        let tls = apply_query(&mut url, query)?;
        Ok(Uri {
            virtual_host: (!is_local || place.len() > 1).then(|| url.virtual_host.clone()),
            remote: (!is_local).then_some((url, tls)),
            shown: format!("{scheme}://{place}"),
        })
    }
}

fn apply_query(url: &mut Url, query: &str) -> Result<TlsOptions, InvalidUri> {
    let mut tls = TlsOptions::default();
    let mut certificate = None;
    let mut key = None;
    let mut is_external = false;
    url.heartbeat_seconds = HEARTBEAT_SECONDS;
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        match (name, &*percent_decode_str(value).decode_utf8_lossy()) {
            // Without heartbeats, a cut connection would stop the link for good.
            ("heartbeat", "0") | ("verify", "verify_peer") => {}
            ("heartbeat", seconds) => {
                let seconds = seconds.parse().ok().filter(|seconds| *seconds > 0);
                url.heartbeat_seconds =
                    seconds.ok_or(InvalidUri("heartbeat must be 0 to 65535"))?;
            }
            ("verify", _) => {
                return Err(InvalidUri(
                    "a link always verifies its peer; name the CA with cacertfile",
                ));
            }
            ("cacertfile", path) => tls.ca = Some(path.into()),
            ("certfile", path) => certificate = Some(PathBuf::from(path)),
            ("keyfile", path) => key = Some(PathBuf::from(path)),
            ("server_name_indication", name) => tls.server_name = Some(name.to_owned()),
            ("auth_mechanism", "external") => is_external = true,
            ("auth_mechanism", "plain" | "amqplain") => {}
            _ if IGNORED.contains(&name) => {}
            _ => {
                return Err(InvalidUri(
                    "the parameters are heartbeat, cacertfile, certfile, keyfile, verify, \
                     server_name_indication and auth_mechanism (plain or external)",
                ));
            }
        }
    }
    if certificate.is_some() != key.is_some() || (is_external && key.is_none()) {
        return Err(InvalidUri("a client certificate needs both certfile and keyfile"));
    }
    if is_external {
        url.user = None;
        url.password = None;
    }
    tls.identity = certificate.zip(key);
    if !url.tls && tls != TlsOptions::default() {
        return Err(InvalidUri("with TLS parameters it must start with amqps://"));
    }
    Ok(tls)
}

impl fmt::Display for Uri {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.shown)
    }
}

impl fmt::Debug for Uri {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.shown)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_uri_without_a_host_is_local() {
        for (text, host) in
            [("amqp://", None), ("amqp:///%2F", Some("/")), ("amqp://u:p@/a", Some("a"))]
        {
            let uri: Uri = text.parse().unwrap();
            assert_eq!((uri.address(), uri.virtual_host()), (None, host), "{text}");
        }
    }

    #[test]
    fn the_login_and_the_parameters_are_never_shown() {
        let uri: Uri = "amqps://u:secret@h/%2F?cacertfile=/ca.pem&heartbeat=3".parse().unwrap();
        assert_eq!(format!("{uri} {uri:?}"), r#"amqps://h/%2F "amqps://h/%2F""#);
        assert_eq!((uri.address(), uri.reads_files()), (Some(("h", 5671)), true));
        for text in [
            "secret",
            "amqp://u:secret",
            "amqp://u:a?secret@h",
            "amqps://h?password=secret",
            "amqps://u:secret@h?verify=verify_none",
            "amqps://h?keyfile=secret",
            "amqp://h?cacertfile=secret",
        ] {
            assert!(!text.parse::<Uri>().expect_err(text).to_string().contains("secret"));
        }
    }
}
