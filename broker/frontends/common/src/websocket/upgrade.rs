//! The HTTP request that opens a WebSocket (RFC 6455, section 4.2), and its answer. Cookies and
//! extensions are ignored.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bellwether_cluster::config::{AllowedOrigins, PortProtocol};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

/// The largest request. Browsers send the cookies of the whole domain.
const REQUEST_BYTES_MAX: usize = 32 * 1024;
const HEADERS_MAX: usize = 100;
const KEY_SUFFIX: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
pub(super) const BAD_REQUEST: &str = "400 Bad Request";

/// The subprotocols, with the preferred ones first.
const SUBPROTOCOLS: [(&str, PortProtocol); 6] = [
    ("mqtt", PortProtocol::Mqtt),
    ("mqttv3.1", PortProtocol::Mqtt),
    ("v12.stomp", PortProtocol::Stomp),
    ("v11.stomp", PortProtocol::Stomp),
    ("v10.stomp", PortProtocol::Stomp),
    ("stomp", PortProtocol::Stomp),
];

/// An accepted request.
#[derive(Debug)]
pub(super) struct Upgrade {
    pub protocol: PortProtocol,
    pub response: String,
    /// The request came from a web page, and the operator has not said which pages to trust.
    pub is_unknown_page: bool,
}

/// The status and the reason of a refused request.
#[derive(Debug)]
pub(super) struct Rejection(pub &'static str, pub String);

impl Rejection {
    pub fn response(&self) -> String {
        let Rejection(status, reason) = self;
        format!(
            "HTTP/1.1 {status}\r\nConnection: close\r\nSec-WebSocket-Version: 13\r\n\
             Content-Type: text/plain\r\nContent-Length: {}\r\n\r\n{reason}\n",
            reason.len() + 1
        )
    }
}

/// Decides on a request. `None` if it is incomplete.
pub(super) fn answer(
    input: &[u8],
    origins: Option<&AllowedOrigins>,
) -> Result<Option<Upgrade>, Rejection> {
    if input.len() > REQUEST_BYTES_MAX {
        let reason = format!("the request exceeds {REQUEST_BYTES_MAX} bytes");
        return Err(Rejection("431 Request Header Fields Too Large", reason));
    }
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut request = httparse::Request::new(&mut headers);
    match request.parse(input) {
        Ok(httparse::Status::Partial) => Ok(None),
        Ok(httparse::Status::Complete(length)) if length < input.len() => {
            Err(Rejection(BAD_REQUEST, "data was sent before the WebSocket was open".to_owned()))
        }
        Ok(httparse::Status::Complete(_)) => upgrade(&request, origins).map(Some),
        Err(error) => Err(Rejection(BAD_REQUEST, format!("this is not an HTTP request: {error}"))),
    }
}

fn upgrade(
    request: &httparse::Request<'_, '_>,
    origins: Option<&AllowedOrigins>,
) -> Result<Upgrade, Rejection> {
    let path = request.path.and_then(|path| path.split('?').next());
    let is_mqtt_path = matches!(path, Some("/mqtt" | "/mqtt/"));
    if !is_mqtt_path && !matches!(path, Some("/ws" | "/ws/")) {
        return Err(Rejection("404 Not Found", "the WebSocket's path is /ws or /mqtt".to_owned()));
    }
    let has = |name, value: &str| values(request, name).any(|one| one.eq_ignore_ascii_case(value));
    let is_upgrade = request.method == Some("GET")
        && has("upgrade", "websocket")
        && has("connection", "upgrade")
        && has("sec-websocket-version", "13");
    let Some(key) = values(request, "sec-websocket-key").next().filter(|_| is_upgrade) else {
        let reason = "this port serves only WebSockets of version 13";
        return Err(Rejection("426 Upgrade Required", reason.to_owned()));
    };
    let is_refused = |origin: &&str| origins.is_some_and(|origins| !origins.allows(origin));
    if let Some(origin) = values(request, "origin").find(is_refused) {
        let reason = format!("the origin {origin:.200} is not in websocket-allowed-origins");
        return Err(Rejection("403 Forbidden", reason));
    }
    let offered: Vec<_> = values(request, "sec-websocket-protocol").collect();
    let (chosen, protocol) = match SUBPROTOCOLS.iter().find(|(name, _)| offered.contains(name)) {
        Some((name, protocol)) => (format!("Sec-WebSocket-Protocol: {name}\r\n"), *protocol),
        None if offered.is_empty() && is_mqtt_path => (String::new(), PortProtocol::Mqtt),
        // MQTT requires a subprotocol, but many STOMP clients name none.
        None if offered.is_empty() => (String::new(), PortProtocol::Stomp),
        None => {
            return Err(Rejection(BAD_REQUEST, "offer the subprotocol mqtt or v12.stomp".into()));
        }
    };
    let proof = digest(&SHA1_FOR_LEGACY_USE_ONLY, format!("{key}{KEY_SUFFIX}").as_bytes());
    let response = format!(
        "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
         Sec-WebSocket-Accept: {}\r\n{chosen}\r\n",
        STANDARD.encode(proof)
    );
    let is_unknown_page = origins.is_none() && values(request, "origin").next().is_some();
    Ok(Upgrade { protocol, response, is_unknown_page })
}

/// The comma-separated values of all headers called `name`. One that is not UTF-8 is empty.
fn values<'a>(
    request: &'a httparse::Request<'_, '_>,
    name: &'static str,
) -> impl Iterator<Item = &'a str> {
    let named = request.headers.iter().filter(move |header| header.name.eq_ignore_ascii_case(name));
    named.flat_map(|header| str::from_utf8(header.value).unwrap_or("").split(',')).map(str::trim)
}
