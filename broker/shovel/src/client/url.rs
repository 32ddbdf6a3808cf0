//! AMQP URLs: `amqp[s]://user:password@host:port/vhost?heartbeat=30`.

use std::fmt;
use std::str::FromStr;

use percent_encoding::percent_decode_str;

use super::InvalidEndpoint;

const DEFAULT_HEARTBEAT_SECONDS: u16 = 30;

/// A parsed URL. Neither its errors nor its `Display` and `Debug` forms show the login.
#[derive(Clone, PartialEq, Eq)]
pub struct Url {
    pub tls: bool,
    pub user: Option<String>,
    pub password: Option<String>,
    /// An IPv6 address keeps its brackets.
    pub host: String,
    pub port: u16,
    pub virtual_host: String,
    pub heartbeat_seconds: u16,
}

impl FromStr for Url {
    type Err = InvalidEndpoint;

    fn from_str(url: &str) -> Result<Url, InvalidEndpoint> {
        let (tls, rest) = match url.trim().split_once("://") {
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("amqp") => (false, rest),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("amqps") => (true, rest),
            _ => return Err(InvalidEndpoint::Url("it must start with amqp:// or amqps://")),
        };
        // Split at the last @, so that no part of a password can be taken for the host and shown.
        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        if login.contains(['/', '?']) {
            let why = "write / as %2F and ? as %3F in the login, and @ as %40 in the virtual host";
            return Err(InvalidEndpoint::Url(why));
        }
        let (user, password) = bellwether_net::split_login(login);
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (address, path) = rest.split_once('/').unwrap_or((rest, ""));
        let (host, port) = parse_address(address)?;
        Ok(Url {
            tls,
            user: Some(decode(user)?).filter(|user| !user.is_empty()),
            password: password.map(decode).transpose()?,
            host: host.to_owned(),
            port: port.unwrap_or(if tls { 5671 } else { 5672 }),
            virtual_host: if path.is_empty() { "/".to_owned() } else { decode(path)? },
            heartbeat_seconds: parse_query(query)?,
        })
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

impl fmt::Debug for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

fn parse_address(address: &str) -> Result<(&str, Option<u16>), InvalidEndpoint> {
    let (host, port) = match address.rsplit_once(':').filter(|_| !address.ends_with(']')) {
        Some((host, port)) => (host, Some(port.parse().unwrap_or(0))),
        None => (address, None),
    };
    if port == Some(0) {
        return Err(InvalidEndpoint::Url("the port must be a number from 1 to 65535"));
    }
    let is_of_a_name = |letter: char| letter.is_ascii_alphanumeric() || "-._".contains(letter);
    let is_valid = match host.strip_circumfix('[', ']') {
        Some(literal) => literal.parse::<std::net::Ipv6Addr>().is_ok(),
        None => !host.is_empty() && host.chars().all(is_of_a_name),
    };
    match is_valid {
        true => Ok((host, port)),
        false => Err(InvalidEndpoint::Url("it needs one host name or address, with IPv6 in [ ]")),
    }
}

fn parse_query(query: &str) -> Result<u16, InvalidEndpoint> {
    if query.is_empty() {
        return Ok(DEFAULT_HEARTBEAT_SECONDS);
    }
    let seconds = query.strip_prefix("heartbeat=").and_then(|seconds| seconds.parse().ok());
    seconds
        .filter(|seconds| *seconds > 0)
        .ok_or(InvalidEndpoint::Url("the only parameter is heartbeat, with 1 to 65535 seconds"))
}

fn decode(part: &str) -> Result<String, InvalidEndpoint> {
    let decoded = percent_decode_str(part).decode_utf8().map(String::from);
    decoded.map_err(|_| InvalidEndpoint::Url("its percent-encoding is not UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(url: &str) -> Url {
        url.parse().unwrap()
    }

    #[test]
    fn every_part_is_decoded() {
        let url = parsed("amqps://b%C3%B6b:p%40ss:w%2F@[::1]:5000/eu%2Fshop?heartbeat=5");
        assert_eq!((url.user.as_deref(), url.password.as_deref()), (Some("böb"), Some("p@ss:w/")));
        assert_eq!((url.tls, url.heartbeat_seconds), (true, 5));
        assert_eq!((format!("{url:?}"), url.virtual_host), ("[::1]:5000".into(), "eu/shop".into()));
    }

    #[test]
    fn missing_parts_have_defaults() {
        for text in ["amqp://h", "amqp://h/", "amqp://h//", "amqp://h/%2f", "AMQP://@h:5672"] {
            let url = parsed(text);
            assert_eq!((url.port, &url.virtual_host[..]), (5672, "/"), "{text}");
            assert_eq!((url.user, url.password), (None, None), "{text}");
        }
        assert_eq!(parsed("amqps://[::1]").port, 5671);
    }

    #[test]
    fn an_invalid_url_is_refused_without_showing_the_password() {
        for text in [
            "u:secret@h",
            "http://u:secret@h",
            "amqp://u:secret",
            "amqp://u:1/secret@h",
            "amqp://u:secret@",
            "amqp://u:secret@h:70000",
            "amqp://u:secret@a,b",
            "amqp://u:secret%ff@h",
            "amqp://h?password=secret",
            "amqp://u:secret@h?heartbeat=0",
        ] {
            let error = text.parse::<Url>().expect_err(text).to_string();
            assert!(!error.contains("secret"), "{error}");
        }
    }
}
