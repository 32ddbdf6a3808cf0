//! The embedded coordinator injects the faults of a real ensemble on demand, and its data survives
//! a restart. The tests run in process on a paused clock.

use std::sync::Arc;
use std::time::Duration;

use bellwether_coordinator::coordinator::{
    Conflict, Connector, Coordinator, Path, ReadError, SessionEvent, Version, Write, WriteError,
};
use bellwether_coordinator::embedded::{Embedded, EmbeddedConfig, StoreError};
use bytes::Bytes;
use tokio::sync::mpsc::Receiver;

const TIMEOUT: Duration = Duration::from_secs(2);

type Session = Arc<dyn Coordinator>;

fn embedded() -> Embedded {
    Embedded::start(EmbeddedConfig::default()).unwrap()
}

async fn connect(embedded: &Embedded) -> Session {
    embedded.connector(TIMEOUT).connect().await.unwrap()
}

fn path(text: &str) -> Path {
    Path(text.to_owned())
}

fn create(at: &str) -> Vec<Write> {
    vec![Write::Create { path: path(at), bytes: Bytes::new(), ephemeral: false }]
}

fn ephemeral(at: &str) -> Vec<Write> {
    vec![Write::Create { path: path(at), bytes: Bytes::new(), ephemeral: true }]
}

fn set(at: &str, version: i32) -> Vec<Write> {
    vec![Write::Set {
        path: path(at),
        bytes: Bytes::from_static(b"set"),
        version: Version(version),
    }]
}

async fn version(session: &Session, at: &str) -> Option<i32> {
    session.read(&path(at)).await.unwrap().map(|document| document.version.0)
}

async fn next_event(events: &mut Receiver<SessionEvent>) -> SessionEvent {
    events.recv().await.expect("the event stream ended early")
}

async fn expect_reconnect(events: &mut Receiver<SessionEvent>) {
    assert_eq!(next_event(events).await, SessionEvent::Disconnected);
    assert_eq!(next_event(events).await, SessionEvent::Connected);
}

#[tokio::test(start_paused = true)]
async fn a_lost_reply_hides_a_write_that_was_applied_and_a_lost_request_one_that_was_not() {
    let embedded = embedded();
    let session = connect(&embedded).await;
    let mut events = session.watch(&[]).await.unwrap();
    session.write(create("/state")).await.unwrap();
    embedded.faults().lose_replies(1);
    assert!(matches!(session.write(set("/state", 0)).await, Err(WriteError::Undecided(_))));
    expect_reconnect(&mut events).await;
    assert_eq!(version(&session, "/state").await, Some(1));
    embedded.faults().lose_requests(1);
    assert!(matches!(session.write(set("/state", 1)).await, Err(WriteError::Undecided(_))));
    expect_reconnect(&mut events).await;
    assert_eq!(version(&session, "/state").await, Some(1));
    assert_eq!(session.write(set("/state", 1)).await, Ok(vec![Some(Version(2))]));
}

#[tokio::test(start_paused = true)]
async fn change_events_can_be_delayed_or_dropped() {
    let embedded = embedded();
    let session = connect(&embedded).await;
    let mut events = session.watch(&[path("/")]).await.unwrap();
    embedded.faults().drop_changes();
    session.write(create("/dropped")).await.unwrap();
    embedded.faults().delay_changes();
    session.write(create("/late")).await.unwrap();
    assert!(
        version(&session, "/dropped").await.is_some(),
        "a read sees the write whose event was dropped"
    );
    assert!(events.try_recv().is_err());
    embedded.faults().resume_changes();
    assert_eq!(next_event(&mut events).await, SessionEvent::Changed(path("/late")));
}

#[tokio::test(start_paused = true)]
async fn reads_stay_stale_until_a_sync() {
    let embedded = embedded();
    let (reader, writer) = (connect(&embedded).await, connect(&embedded).await);
    writer.write(create("/state")).await.unwrap();
    embedded.faults().serve_stale();
    writer.write(set("/state", 0)).await.unwrap();
    assert_eq!(version(&reader, "/state").await, Some(0));
    reader.sync().await.unwrap();
    assert_eq!(version(&reader, "/state").await, Some(1));
}

#[tokio::test(start_paused = true)]
async fn an_expired_session_fails_requests_and_loses_its_ephemerals() {
    let embedded = embedded();
    let (session, other) = (connect(&embedded).await, connect(&embedded).await);
    let mut events = session.watch(&[]).await.unwrap();
    let mut seen = other.watch(&[path("/mine")]).await.unwrap();
    session.write(ephemeral("/mine")).await.unwrap();
    assert_eq!(next_event(&mut seen).await, SessionEvent::Changed(path("/mine")));
    assert!(embedded.faults().expire(session.session().id));
    assert_eq!(next_event(&mut seen).await, SessionEvent::Changed(path("/mine")));
    assert_eq!(version(&other, "/mine").await, None);
    assert_eq!(next_event(&mut events).await, SessionEvent::Disconnected);
    assert_eq!(next_event(&mut events).await, SessionEvent::Expired);
    assert_eq!(events.recv().await, None);
    assert_eq!(session.read(&path("/mine")).await, Err(ReadError::SessionOver));
    assert!(!embedded.faults().expire(session.session().id), "a session expires only once");
}

#[tokio::test(start_paused = true)]
async fn an_hour_long_outage_expires_no_session_and_fails_reads_at_once() {
    let embedded = embedded();
    let session = connect(&embedded).await;
    let mut events = session.watch(&[]).await.unwrap();
    session.write(ephemeral("/mine")).await.unwrap();
    embedded.faults().go_offline();
    assert_eq!(next_event(&mut events).await, SessionEvent::Disconnected);
    assert!(matches!(session.read(&path("/mine")).await, Err(ReadError::Unavailable(_))));
    tokio::time::sleep(Duration::from_hours(1)).await;
    embedded.faults().go_online();
    assert_eq!(next_event(&mut events).await, SessionEvent::Connected);
    assert_eq!(version(&session, "/mine").await, Some(0));
}

/// A candidate that treated this as a refusal would resume answering a leader that it may have
/// deposed (G2, G11).
#[tokio::test(start_paused = true)]
async fn a_write_that_finds_no_server_is_undecided_and_never_refused() {
    let embedded = embedded();
    let session = connect(&embedded).await;
    let mut events = session.watch(&[]).await.unwrap();
    session.write(create("/state")).await.unwrap();
    embedded.faults().go_offline();
    assert_eq!(next_event(&mut events).await, SessionEvent::Disconnected);
    assert!(matches!(session.write(set("/state", 0)).await, Err(WriteError::Undecided(_))));
    embedded.faults().go_online();
    assert_eq!(next_event(&mut events).await, SessionEvent::Connected);
    assert_eq!(version(&session, "/state").await, Some(0), "the write must not be sent later");
}

#[tokio::test(start_paused = true)]
async fn an_attached_session_never_expires_and_a_dropped_one_does() {
    let embedded = embedded();
    let (session, other) = (connect(&embedded).await, connect(&embedded).await);
    session.write(ephemeral("/mine")).await.unwrap();
    tokio::time::sleep(Duration::from_hours(1)).await;
    assert_eq!(version(&other, "/mine").await, Some(0));
    let mut seen = other.watch(&[path("/mine")]).await.unwrap();
    drop(session);
    assert_eq!(next_event(&mut seen).await, SessionEvent::Changed(path("/mine")));
    assert_eq!(version(&other, "/mine").await, None);
}

#[tokio::test(start_paused = true)]
async fn a_restart_keeps_everything_but_ephemerals_and_sessions() {
    let dir = tempfile::tempdir().unwrap();
    let config = EmbeddedConfig { data: Some(dir.path().to_owned()), ..EmbeddedConfig::default() };
    let embedded = Embedded::start(config.clone()).unwrap();
    let session = connect(&embedded).await;
    session.write(create("/state")).await.unwrap();
    session.write(set("/state", 0)).await.unwrap();
    session.write(ephemeral("/mine")).await.unwrap();
    assert!(matches!(Embedded::start(config.clone()), Err(StoreError::InUse { .. })));
    // The directory is unlocked once every handle is dropped, including the one in the session's
    // background task.
    drop((session, embedded));
    let again = loop {
        match Embedded::start(config.clone()) {
            Ok(embedded) => break embedded,
            Err(StoreError::InUse { .. }) => tokio::time::sleep(Duration::from_millis(10)).await,
            Err(error) => panic!("{error}"),
        }
    };
    let session = connect(&again).await;
    assert_eq!(version(&session, "/state").await, Some(1));
    assert_eq!(version(&session, "/mine").await, None);
    let refused = WriteError::Refused { index: 0, conflict: Conflict::VersionMoved };
    assert_eq!(session.write(set("/state", 0)).await, Err(refused));
}
