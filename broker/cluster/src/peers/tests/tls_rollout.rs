//! Enabling peer TLS by rolling restarts: brokers in adjacent stages can always connect.

use super::over_tls::TestCa;
use super::*;

/// A broker's stage in the migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// No certificates: the initial stage.
    Plain,
    /// With certificates, and `--peer-tls accept`.
    Accepting,
    /// With certificates, and TLS required: the final stage.
    Requiring,
}

impl Stage {
    async fn start(self, ca: &TestCa, broker: u32) -> Broker {
        let tls = (self != Stage::Plain).then(|| ca.tls(broker, CLUSTER));
        let plain_too = self == Stage::Accepting;
        Broker::in_change_over(broker, 1, CLUSTER, 8 * 1024 * 1024, tls, plain_too).await
    }
}

fn dials(dialer: &Broker, broker: u32, address: SocketAddr, stage: Stage) {
    match stage {
        Stage::Plain => dialer.dials(broker, address),
        Stage::Accepting | Stage::Requiring => dialer.dials_who_speaks_tls(broker, address),
    }
}

/// Covers each pair of stages that meets during the two rolling restarts, in both directions.
#[tokio::test]
async fn brokers_connect_at_every_stage_of_a_tls_rollout() {
    let ca = TestCa::new();
    for (one, other) in [
        (Stage::Plain, Stage::Plain),
        (Stage::Plain, Stage::Accepting),
        (Stage::Accepting, Stage::Plain),
        (Stage::Accepting, Stage::Accepting),
        (Stage::Accepting, Stage::Requiring),
        (Stage::Requiring, Stage::Accepting),
        (Stage::Requiring, Stage::Requiring),
    ] {
        let (mut leader, mut follower) = (one.start(&ca, 1).await, other.start(&ca, 2).await);
        dials(&follower, 1, leader.address, one);
        assert_eq!(
            follower.next_up(Side::Dialed).await.0,
            incarnation_of(1, 1),
            "{other:?} dials {one:?}"
        );
        assert_eq!(leader.next_up(Side::Accepted).await.0, incarnation_of(2, 1));
        let batch = batch_of(queue(1), 0, 100_000);
        let run = run_of(queue(1), std::slice::from_ref(&batch));
        leader.peers.to_follower(incarnation_of(2, 1), PeerFrame::Append(vec![run]));
        let arrived = follower.next_frame(|frame| match frame {
            PeerFrame::Append(runs) => Some(runs[0].batches.clone()),
            _ => None,
        });
        assert_eq!(decoded(arrived.await), vec![batch]);
    }
}

/// This prevents a downgrade by a man in the middle that answers in plaintext.
#[tokio::test]
async fn broker_that_advertises_tls_is_never_dialed_in_plaintext() {
    let ca = TestCa::new();
    let dialer = Stage::Accepting.start(&ca, 2).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    dials(&dialer, 1, listener.local_addr().unwrap(), Stage::Accepting);
    let accepted = tokio::time::timeout(TEST_TIMEOUT, listener.accept()).await.unwrap().unwrap();
    let (mut socket, mut first) = (accepted.0, [0]);
    tokio::io::AsyncReadExt::read_exact(&mut socket, &mut first).await.unwrap();
    assert_eq!(first[0], bellwether_tls::TLS_FIRST_BYTE);
}

/// A presented certificate is verified even where none is required.
#[tokio::test]
async fn foreign_certificate_is_refused_while_plaintext_peers_are_accepted() {
    let (ca, stranger) = (TestCa::new(), TestCa::new());
    let taking = Stage::Accepting.start(&ca, 1).await;
    let with = stranger.tls(2, CLUSTER);
    let answer = super::over_tls::answer_to(&taking, &with, &hello_of(2, 1, CLUSTER)).await;
    assert!(answer.is_err(), "{answer:?}");
    let other = ClusterId(uuid::Uuid::from_u128(99));
    let with = ca.tls(2, other);
    let answer = super::over_tls::answer_to(&taking, &with, &hello_of(2, 1, other)).await;
    assert!(matches!(answer, Ok(PeerFrame::Goodbye(_))), "{answer:?}");
}
