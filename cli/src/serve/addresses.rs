//! Listen and advertised addresses: validates and binds all ports.
//!
//! Rejects two common mistakes: advertising a wildcard address, and exposing a port to other
//! machines without TLS and authentication. The operator can allow the latter with `--insecure`, or
//! `--admin-insecure` for the admin port, or `--amqp-plaintext-login` and its equivalents for the
//! ports whose clients send passwords.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs};

use bellwether_cluster::config::tls::Tls;
use bellwether_cluster::config::{
    Addresses, AmqpListener, HttpListener, Listeners, PortProtocol, ProtocolListener,
};
use bellwether_tls::ClientCertificates;
use tokio::net::TcpListener;

use super::settings::Settings;

/// Why an address was rejected.
#[derive(Debug, thiserror::Error)]
pub enum AddressError {
    #[error("{flag} {given}: {why}; write it like 127.0.0.1:7400 or host:7400")]
    Malformed { flag: &'static str, given: String, why: String },
    #[error(
        "{flag} {given} is reachable from other machines but has no TLS, so anyone on the \
         network path can read and modify its traffic. Configure a certificate ({certificate}), \
         pass --insecure on a trusted network, or listen on 127.0.0.1"
    )]
    NoTls { flag: &'static str, given: String, certificate: &'static str },
    #[error(
        "--peer-listen {given} is reachable from other machines but has no TLS, so anyone who \
         connects can impersonate a broker and read or modify every queue. --insecure does not \
         cover this port when clients use TLS or log in, because it would bypass both. Configure \
         a certificate (--peer-tls-cert FILE, --peer-tls-key FILE, --peer-tls-ca FILE), or listen \
         on 127.0.0.1"
    )]
    PeerPortUnprotected { given: String },
    #[error(
        "--admin-listen {given} is reachable from other machines but has no TLS or \
         authentication, so anyone who connects can read the metrics, including queue names. \
         Listen on 127.0.0.1, behind a proxy if necessary, or pass --admin-insecure"
    )]
    AdminOpen { given: String },
    #[error(
        "{flag} {given} is reachable from other machines but has no authentication, so anyone \
         who connects can read and write every queue. Remove --login off, require client \
         certificates (--tls-client-ca FILE), pass --insecure on a trusted network, or listen on \
         127.0.0.1"
    )]
    NoLogin { flag: &'static str, given: String },
    #[error(
        "{flag} {given} is reachable from other machines but has no TLS, and {name} clients send \
         their passwords in cleartext. Use --{key}-listen with a certificate (--tls-cert FILE and \
         --tls-key FILE), pass --{key}-plaintext-login on a trusted network, or listen on 127.0.0.1",
        key = .name.to_lowercase()
    )]
    Plaintext { flag: &'static str, given: String, name: &'static str },
    #[error(
        "{flag} {given} is a wildcard address, which other machines cannot connect to: set the \
         address they should use with {advertise} HOST[:PORT]"
    )]
    WildcardUnadvertised { flag: &'static str, given: String, advertise: &'static str },
    #[error("{first} and {second} both use port {port}; give each its own port")]
    SamePort { first: &'static str, second: &'static str, port: u16 },
    #[error("cannot listen on {flag} {given}: {source}")]
    CannotBind { flag: &'static str, given: String, source: std::io::Error },
}

/// One listener's listen and advertise settings, with the flag names for error messages.
struct ListenerSpec<'a> {
    flag: &'static str,
    listen: &'a str,
    advertise_flag: &'static str,
    advertise: Option<&'a str>,
    guard: Protection,
}

/// A validated listener and its address.
type Resolved<'a> = (SocketAddr, ListenerSpec<'a>);

/// The protection configured for a port.
#[derive(Clone, Copy, Debug)]
struct Protection {
    /// Traffic is encrypted.
    tls: bool,
    /// Every connection must authenticate.
    authenticated: bool,
    /// Which port this is, and whether the operator allows it to be unprotected.
    open: PortKind,
}

/// The kind of port. Each exposes different data and has its own rule for opting out of protection.
#[derive(Clone, Copy, Debug)]
enum PortKind {
    Clients {
        insecure: bool,
    },
    /// `insecure` covers the peer port only if the client port is unprotected too. An open peer
    /// port would bypass client security.
    Brokers {
        insecure: bool,
        clients_guarded: bool,
    },
    Admin {
        insecure: bool,
    },
    /// Clients of the protocol `name` always log in. With `insecure` alone the port opens, but
    /// accepts passwords without TLS only from loopback.
    Passwords {
        name: &'static str,
        plaintext: bool,
    },
}

impl ListenerSpec<'_> {
    /// Validates the listener without binding it, so that a configuration error has no side
    /// effects.
    fn check(&self) -> Result<SocketAddr, AddressError> {
        let address = resolve(self.flag, self.listen)?;
        if !address.ip().is_loopback() {
            self.check_protected()?;
        }
        if address.ip().is_unspecified() && self.advertise.is_none() {
            return Err(AddressError::WildcardUnadvertised {
                flag: self.flag,
                given: self.listen.to_owned(),
                advertise: self.advertise_flag,
            });
        }
        self.advertised(address.port())?;
        Ok(address)
    }

    /// A non-loopback port needs both TLS and authentication, or an explicit opt-out.
    fn check_protected(&self) -> Result<(), AddressError> {
        let (flag, given) = (self.flag, self.listen.to_owned());
        let Protection { tls, authenticated, open } = self.guard;
        match open {
            _ if tls && authenticated => Ok(()),
            PortKind::Clients { insecure: true } | PortKind::Admin { insecure: true } => Ok(()),
            PortKind::Brokers { insecure: true, clients_guarded: false } => Ok(()),
            PortKind::Brokers { insecure: true, clients_guarded: true } => {
                Err(AddressError::PeerPortUnprotected { given })
            }
            PortKind::Passwords { plaintext: true, .. } => Ok(()),
            PortKind::Passwords { name, plaintext: false } => {
                Err(AddressError::Plaintext { flag, given, name })
            }
            PortKind::Admin { insecure: false } => Err(AddressError::AdminOpen { given }),
            PortKind::Clients { insecure: false } if tls => {
                Err(AddressError::NoLogin { flag, given })
            }
            PortKind::Clients { insecure: false } => {
                let certificate = "--tls-cert FILE and --tls-key FILE, without --tls accept";
                Err(AddressError::NoTls { flag, given, certificate })
            }
            PortKind::Brokers { insecure: false, .. } => {
                let certificate = "--peer-tls-cert FILE, --peer-tls-key FILE and --peer-tls-ca FILE, without \
                     --peer-tls accept";
                Err(AddressError::NoTls { flag, given, certificate })
            }
        }
    }

    async fn bind(&self, address: SocketAddr) -> Result<(TcpListener, String), AddressError> {
        let cannot = |source| AddressError::CannotBind {
            flag: self.flag,
            given: self.listen.to_owned(),
            source,
        };
        let listener = TcpListener::bind(address).await.map_err(cannot)?;
        let port = listener.local_addr().map_err(cannot)?.port();
        let advertised = self.advertised(port)?;
        Ok((listener, advertised))
    }

    /// The address to advertise, given the bound `port`.
    fn advertised(&self, port: u16) -> Result<String, AddressError> {
        let malformed = |given: &str, why: &str| AddressError::Malformed {
            flag: self.advertise_flag,
            given: given.to_owned(),
            why: why.to_owned(),
        };
        let Some(given) = self.advertise else {
            let (host, _) = self.listen.rsplit_once(':').unwrap_or((self.listen, ""));
            return Ok(format!("{host}:{port}"));
        };
        let (host, port) = split_port(given, port).map_err(|why| malformed(given, why))?;
        let unspecified =
            host.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
        match unspecified {
            true => Err(malformed(given, "a wildcard address cannot be advertised")),
            false => Ok(format!("{host}:{port}")),
        }
    }
}

/// Splits `given` into host and port, defaulting to `port`.
pub(super) fn split_port(given: &str, port: u16) -> Result<(&str, u16), &'static str> {
    let bracketed = given.starts_with('[');
    match given.rsplit_once(':') {
        Some((host, _)) if !bracketed && host.contains(':') => {
            Err("an IPv6 address needs brackets")
        }
        Some((host, text)) if !bracketed || host.ends_with(']') => {
            let port = text.parse().map_err(|_| "the port must be a number up to 65535")?;
            if host.is_empty() { Err("the host is missing") } else { Ok((host, port)) }
        }
        _ if given.is_empty() => Err("the host is missing"),
        _ => Ok((given, port)),
    }
}

fn resolve(flag: &'static str, given: &str) -> Result<SocketAddr, AddressError> {
    let malformed = |why: String| AddressError::Malformed { flag, given: given.to_owned(), why };
    let mut found = given.to_socket_addrs().map_err(|error| malformed(error.to_string()))?;
    found.next().ok_or_else(|| malformed("the name does not resolve to an address".to_owned()))
}

/// Validates the AMQP addresses. `tls` says whether the client port has a certificate.
fn check_amqp(settings: &Settings, tls: bool) -> Result<Vec<Resolved<'_>>, AddressError> {
    let amqp = &settings.amqp;
    let open = PortKind::Passwords {
        name: "AMQP",
        plaintext: amqp.amqp_plaintext_login || settings.network.insecure,
    };
    let ports = [
        ("--amqp-listen", &amqp.amqp_listen, tls),
        ("--amqp-plaintext-listen", &amqp.amqp_plaintext_listen, false),
    ];
    check_password_ports(ports, open)
}

/// Validates the management addresses. `tls` says whether the client port has a certificate.
fn check_http(settings: &Settings, tls: bool) -> Result<Vec<Resolved<'_>>, AddressError> {
    let http = &settings.http;
    let open = PortKind::Passwords {
        name: "HTTP",
        plaintext: http.http_plaintext_login || settings.network.insecure,
    };
    let ports = [
        ("--http-listen", &http.http_listen, tls),
        ("--http-plaintext-listen", &http.http_plaintext_listen, false),
    ];
    check_password_ports(ports, open)
}

/// Validates the MQTT, STOMP, WebSocket and stream protocol addresses.
fn check_protocols(
    settings: &Settings,
    tls: bool,
) -> Result<Vec<(PortProtocol, Resolved<'_>)>, AddressError> {
    let given = &settings.protocols;
    let mqtt = [
        ("--mqtt-listen", &given.mqtt_listen, tls),
        ("--mqtt-plaintext-listen", &given.mqtt_plaintext_listen, false),
    ];
    let stomp = [
        ("--stomp-listen", &given.stomp_listen, tls),
        ("--stomp-plaintext-listen", &given.stomp_plaintext_listen, false),
    ];
    let websocket = [
        ("--websocket-listen", &given.websocket_listen, tls),
        ("--websocket-plaintext-listen", &given.websocket_plaintext_listen, false),
    ];
    let stream = [
        ("--stream-listen", &settings.stream.stream_listen, tls),
        ("--stream-plaintext-listen", &settings.stream.stream_plaintext_listen, false),
    ];
    let mut checked = Vec::new();
    let is_anonymous = |protocol| match protocol {
        PortProtocol::Mqtt => given.mqtt_anonymous_user.is_some(),
        PortProtocol::Stomp => given.stomp_anonymous_user.is_some(),
        PortProtocol::Stream => false,
        _ => given.mqtt_anonymous_user.is_some() || given.stomp_anonymous_user.is_some(),
    };
    for (protocol, name, ports, plaintext) in [
        (PortProtocol::Mqtt, "MQTT", mqtt, given.mqtt_plaintext_login),
        (PortProtocol::Stomp, "STOMP", stomp, given.stomp_plaintext_login),
        (PortProtocol::WebSocket, "WebSocket", websocket, given.websocket_plaintext_login),
        (PortProtocol::Stream, "stream", stream, settings.stream.stream_plaintext_login),
    ] {
        let open = PortKind::Passwords { name, plaintext: plaintext || settings.network.insecure };
        for (address, mut spec) in check_password_ports(ports, open)? {
            spec.guard.authenticated = !is_anonymous(protocol);
            checked.push((protocol, (address, spec)));
        }
    }
    Ok(checked)
}

/// Validates ports whose clients always log in, each given as its flag, address and use of TLS.
fn check_password_ports<'a>(
    ports: [(&'static str, &'a Option<String>, bool); 2],
    open: PortKind,
) -> Result<Vec<Resolved<'a>>, AddressError> {
    let specs = ports.into_iter().flat_map(|(flag, listen, tls)| {
        listen.iter().flat_map(|list| list.split(',')).map(move |listen| ListenerSpec {
            flag,
            listen: listen.trim(),
            // The address is never advertised, so a wildcard is allowed.
            advertise_flag: flag,
            advertise: Some("localhost"),
            guard: Protection { tls, authenticated: true, open },
        })
    });
    specs.map(|spec| Ok((spec.check()?, spec))).collect()
}

/// The validated listeners, each with its resolved address.
pub struct Checked<'a> {
    client: Resolved<'a>,
    peer: Option<Resolved<'a>>,
    admin: Vec<Resolved<'a>>,
    amqp: Vec<Resolved<'a>>,
    http: Vec<Resolved<'a>>,
    protocols: Vec<(PortProtocol, Resolved<'a>)>,
}

impl Checked<'_> {
    /// The setting and address of each port that other machines can use without authenticating.
    pub fn without_login(&self) -> Vec<(String, String)> {
        let ports = [&self.client].into_iter().chain(&self.peer).chain(&self.admin);
        let ports = ports.chain(self.protocols.iter().map(|(_, port)| port));
        ports
            .filter(|(address, spec)| !address.ip().is_loopback() && !spec.guard.authenticated)
            .map(|(_, spec)| (spec.flag.trim_start_matches('-').to_owned(), spec.listen.to_owned()))
            .collect()
    }

    /// Refuses two listeners on one port, which a start finds out by binding them.
    pub fn check_distinct(&self) -> Result<(), AddressError> {
        let optional = self.admin.iter().chain(&self.amqp).chain(&self.http);
        let optional = optional.chain(self.protocols.iter().map(|(_, port)| port));
        let all: Vec<_> = [&self.client].into_iter().chain(&self.peer).chain(optional).collect();
        for (index, (address, second)) in all.iter().enumerate() {
            let port = address.port();
            let same = all[..index].iter().find(|(other, _)| port != 0 && other == address);
            if let Some((_, first)) = same {
                return Err(AddressError::SamePort {
                    first: first.flag,
                    second: second.flag,
                    port,
                });
            }
        }
        Ok(())
    }
}

/// Validates all addresses without binding them.
pub fn check<'a>(settings: &'a Settings, tls: &Tls) -> Result<Checked<'a>, AddressError> {
    let certificates = settings.tls.client_certificates();
    let secure = tls.client().is_some() && !tls.accepts_plain_clients();
    let login = settings.is_login_required();
    let forbids_bypass = settings.forbids_login_bypass();
    let amqp_specs = check_amqp(settings, tls.client().is_some())?;
    let http = check_http(settings, tls.client().is_some())?;
    let protocols = check_protocols(settings, tls.client().is_some())?;
    let is_standalone = settings.is_standalone();
    let settings = &settings.network;
    let insecure = settings.insecure;
    let needs_certificate = certificates == ClientCertificates::Required;
    let authenticated = login || needs_certificate;
    let client = ListenerSpec {
        flag: "--listen",
        listen: &settings.listen,
        advertise_flag: "--advertise",
        advertise: settings.advertise.as_deref(),
        guard: Protection { tls: secure, authenticated, open: PortKind::Clients { insecure } },
    };
    let peer = ListenerSpec {
        flag: "--peer-listen",
        listen: &settings.peer_listen,
        advertise_flag: "--peer-advertise",
        advertise: settings.peer_advertise.as_deref(),
        guard: Protection {
            tls: tls.peer().is_some() && !tls.accepts_plain_peers(),
            authenticated: tls.peer().is_some() && !tls.accepts_plain_peers(),
            // During a TLS rollout, plaintext peers need two opt-ins: `--peer-tls accept` and
            // `--insecure`.
            open: PortKind::Brokers {
                insecure,
                clients_guarded: (forbids_bypass || needs_certificate || secure)
                    && !tls.accepts_plain_peers(),
            },
        },
    };
    // The admin address is never advertised, so a wildcard is allowed.
    let admin = settings.admin_listen.iter().flat_map(|list| list.split(','));
    let admin = admin.map(|listen| ListenerSpec {
        flag: "--admin-listen",
        listen: listen.trim(),
        advertise_flag: "--admin-listen",
        advertise: Some("localhost"),
        guard: Protection {
            tls: false,
            authenticated: false,
            open: PortKind::Admin { insecure: settings.admin_insecure },
        },
    });

    let client = (client.check()?, client);
    let peer = if is_standalone { None } else { Some((peer.check()?, peer)) };
    let admin = admin.map(|spec| Ok((spec.check()?, spec))).collect::<Result<_, AddressError>>()?;
    Ok(Checked { client, peer, admin, amqp: amqp_specs, http, protocols })
}

/// Validates all addresses, then binds them.
pub async fn bind(settings: &Settings, tls: Tls) -> Result<(Listeners, Addresses), AddressError> {
    let Checked {
        client,
        peer,
        admin: admin_specs,
        amqp: amqp_specs,
        http: http_specs,
        protocols: specs,
    } = check(settings, &tls)?;
    let (client, client_told) = client.1.bind(client.0).await?;
    let peer = match peer {
        Some((address, spec)) => Some(spec.bind(address).await?),
        None => None,
    };
    let (peer, peer_told) = peer.unzip();
    let mut admin = Vec::new();
    for (address, spec) in admin_specs {
        admin.push(spec.bind(address).await?.0);
    }
    let mut amqp = Vec::new();
    for (address, spec) in amqp_specs {
        amqp.push(AmqpListener { socket: spec.bind(address).await?.0, tls: spec.guard.tls });
    }
    let (mut http, plaintext_login) = (Vec::new(), settings.http.http_plaintext_login);
    for (address, spec) in http_specs {
        let socket = spec.bind(address).await?.0;
        http.push(HttpListener { socket, tls: spec.guard.tls, plaintext_login });
    }
    let mut protocols = Vec::new();
    for (protocol, (address, spec)) in specs {
        let socket = spec.bind(address).await?.0;
        protocols.push(ProtocolListener { protocol, socket, tls: spec.guard.tls });
    }
    let addresses = Addresses { client: client_told, peer: peer_told.unwrap_or_default() };
    Ok((Listeners { client, amqp, protocols, http, peer, admin, tls }, addresses))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listener<'a>(
        listen: &'a str,
        advertise: Option<&'a str>,
        open: PortKind,
    ) -> ListenerSpec<'a> {
        let guard = Protection { tls: false, authenticated: false, open };
        ListenerSpec { flag: "--listen", listen, advertise_flag: "--advertise", advertise, guard }
    }

    fn clients(insecure: bool) -> PortKind {
        PortKind::Clients { insecure }
    }

    fn advertised(listen: &str, advertise: Option<&str>) -> String {
        listener(listen, advertise, clients(false)).advertised(4711).unwrap()
    }

    fn refused(listen: &str, advertise: Option<&str>, insecure: bool) -> String {
        listener(listen, advertise, clients(insecure)).check().unwrap_err().to_string()
    }

    const REACHABLE: &str = "192.0.2.7:7400";

    #[test]
    fn a_non_loopback_listener_needs_tls_and_authentication_or_the_insecure_flag() {
        let error = refused(REACHABLE, None, false);
        assert!(error.contains("--insecure") && error.contains("--tls-cert FILE"), "{error}");
        let mut half = listener(REACHABLE, None, clients(false));
        half.guard.tls = true;
        let error = half.check().unwrap_err().to_string();
        assert!(error.contains("Remove --login off, require client certificates"), "{error}");
        half.guard.authenticated = true;
        half.check().unwrap();
        listener(REACHABLE, None, clients(true)).check().unwrap();
        for near in ["127.0.0.1:7400", "[::1]:7400", "localhost:7400"] {
            listener(near, None, clients(false)).check().unwrap();
        }
    }

    /// Each port has its own opt-out. If the metrics port needed `--insecure`, that flag would also
    /// silently open a peer port whose certificate was forgotten.
    #[test]
    fn the_insecure_flag_of_one_port_opens_no_other() {
        let admin = |insecure| listener(REACHABLE, None, PortKind::Admin { insecure });
        let error = admin(false).check().unwrap_err().to_string();
        assert!(error.contains("--admin-insecure"), "{error}");
        admin(true).check().unwrap();

        let brokers = |insecure, clients_guarded| {
            listener(REACHABLE, None, PortKind::Brokers { insecure, clients_guarded }).check()
        };
        brokers(true, false).unwrap();
        for error in [brokers(true, true), brokers(false, true), brokers(false, false)] {
            let error = error.unwrap_err().to_string();
            assert!(error.contains("--peer-tls-cert FILE"), "{error}");
        }
        let mut secured =
            listener(REACHABLE, None, PortKind::Brokers { insecure: false, clients_guarded: true });
        (secured.guard.tls, secured.guard.authenticated) = (true, true);
        secured.check().unwrap();
    }

    #[test]
    fn a_wildcard_address_cannot_be_advertised() {
        for wildcard in ["0.0.0.0:7400", "[::]:7400"] {
            let error = refused(wildcard, None, true);
            assert!(error.contains("--advertise HOST[:PORT]"), "{error}");
        }
        listener("0.0.0.0:7400", Some("broker-1.example"), clients(true)).check().unwrap();
        assert!(
            refused("0.0.0.0:7400", Some("0.0.0.0:7400"), true).contains("cannot be advertised")
        );
    }

    #[test]
    fn a_malformed_address_is_named_with_its_flag() {
        for bad in ["7400", "127.0.0.1", "127.0.0.1:99999", ""] {
            let error = refused(bad, None, true);
            assert!(error.starts_with("--listen") && error.contains("write it like"), "{error}");
        }
        assert!(refused("127.0.0.1:1", Some("fe80::1"), false).contains("brackets"));
        assert!(refused("127.0.0.1:1", Some(":7400"), false).contains("host is missing"));
    }

    #[test]
    fn the_advertised_port_defaults_to_the_bound_port() {
        assert_eq!(advertised("127.0.0.1:0", None), "127.0.0.1:4711");
        assert_eq!(advertised("[::1]:0", None), "[::1]:4711");
        assert_eq!(advertised("0.0.0.0:0", Some("b1.example")), "b1.example:4711");
        assert_eq!(advertised("0.0.0.0:0", Some("b1.example:80")), "b1.example:80");
        assert_eq!(advertised("0.0.0.0:0", Some("[fe80::1]")), "[fe80::1]:4711");
    }
}
