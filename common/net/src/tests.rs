//! The resolver against a scripted name server, and connects against loopback sockets.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::mpsc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use crate::resolver::NAMES_MAX;
use crate::{LOOKUP_WAIT, Resolver, mask_credentials};

const NAME: &str = "broker.test:7400";
const LIMIT: Duration = Duration::from_mins(1);

/// A resolver whose look-ups block until the test sends an answer, and fail once it stops.
fn scripted() -> (Resolver, mpsc::SyncSender<Vec<SocketAddr>>) {
    let (answer, answers) = mpsc::sync_channel(16);
    let answers = Mutex::new(answers);
    let lookup = move |_: &str| answers.lock().recv().map_err(io::Error::other);
    (Resolver::with_lookup(lookup), answer)
}

fn fixed(addresses: &[SocketAddr]) -> Resolver {
    let addresses = addresses.to_vec();
    Resolver::with_lookup(move |_| Ok(addresses.clone()))
}

fn port(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

/// A socket that refuses connections until it listens.
fn bound() -> (TcpSocket, SocketAddr) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(port(0)).unwrap();
    let address = socket.local_addr().unwrap();
    (socket, address)
}

fn listening() -> (TcpListener, SocketAddr) {
    let (socket, address) = bound();
    (socket.listen(16).unwrap(), address)
}

#[tokio::test]
async fn a_look_up_outlives_the_caller_that_started_it() {
    let (resolver, answer) = scripted();
    for _ in 0..3 {
        let error = resolver.resolve(NAME, Duration::ZERO).await.unwrap_err();
        assert!(error.to_string().contains("no name server has answered"), "{error}");
    }
    answer.send(vec![port(1)]).unwrap();
    assert_eq!(resolver.resolve(NAME, LOOKUP_WAIT).await.unwrap(), [port(1)]);
}

#[tokio::test]
async fn the_last_good_addresses_serve_until_a_look_up_succeeds() {
    let (resolver, answer) = scripted();
    answer.send(vec![port(1)]).unwrap();
    for _ in 0..3 {
        assert_eq!(resolver.resolve(NAME, LOOKUP_WAIT).await.unwrap(), [port(1)]);
    }
    answer.send(vec![port(2)]).unwrap();
    while resolver.resolve(NAME, LOOKUP_WAIT).await.unwrap() != [port(2)] {
        tokio::task::yield_now().await;
    }
    drop(answer);
    for _ in 0..3 {
        assert_eq!(resolver.resolve(NAME, LOOKUP_WAIT).await.unwrap(), [port(2)]);
    }
}

#[tokio::test]
async fn an_ip_address_needs_no_look_up() {
    let (resolver, _silent) = scripted();
    assert_eq!(resolver.resolve("127.0.0.1:1", Duration::ZERO).await.unwrap(), [port(1)]);
}

#[tokio::test]
async fn a_name_without_addresses_is_not_a_refused_connection() {
    let error = fixed(&[]).connect(NAME, LIMIT).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Other);
    assert!(error.to_string().contains("cannot resolve"), "{error}");
}

#[tokio::test]
async fn the_least_recently_used_name_is_forgotten() {
    let (resolver, answer) = scripted();
    answer.send(vec![port(1)]).unwrap();
    resolver.resolve(NAME, LOOKUP_WAIT).await.unwrap();
    drop(answer);
    for number in 0..NAMES_MAX {
        resolver.resolve(&format!("{number}.test:1"), LOOKUP_WAIT).await.unwrap_err();
    }
    resolver.resolve(NAME, LOOKUP_WAIT).await.unwrap_err();
}

#[tokio::test]
async fn a_connect_passes_refusing_and_silent_addresses_and_remembers_the_good_one() {
    let (_refusing, refuses) = bound();
    // With its accept queue full, a listener drops further connection requests.
    let (full, silent) = bound();
    let _full = full.listen(0).unwrap();
    let _queued = TcpStream::connect(silent).await.unwrap();
    let (_listener, good) = listening();
    let resolver = fixed(&[refuses, silent, good]);
    assert_eq!(resolver.connect(NAME, LIMIT).await.unwrap().peer_addr().unwrap(), good);
    assert_eq!(resolver.resolve(NAME, LOOKUP_WAIT).await.unwrap(), [good, refuses, silent]);
}

#[tokio::test]
async fn a_demoted_address_is_tried_last() {
    let resolver = fixed(&[port(1), port(2)]);
    resolver.resolve(NAME, LOOKUP_WAIT).await.unwrap();
    resolver.demote(NAME, port(1));
    assert_eq!(resolver.resolve(NAME, LOOKUP_WAIT).await.unwrap(), [port(2), port(1)]);
}

#[tokio::test]
async fn a_failed_connect_names_every_address() {
    let ((_one, first), (_other, second)) = (bound(), bound());
    let error = fixed(&[first, second]).connect(NAME, LIMIT).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
    let text = error.to_string();
    assert!(text.contains(&first.to_string()) && text.contains(&second.to_string()), "{text}");
}

#[test]
fn credentials_in_an_address_are_masked() {
    assert_eq!(mask_credentials("amqp://u:p@ss@h:5672/v"), "amqp://***@h:5672/v");
    assert_eq!(mask_credentials("u:p@h:1"), "***@h:1");
    assert_eq!(mask_credentials("h:1"), "h:1");
}
