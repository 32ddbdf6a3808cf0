//! Fan-out of session events. Each subscriber has its own bounded channel, so a slow one blocks no
//! other.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;

use crate::coordinator::{Path, SessionEvent};

/// Capacity of a subscriber's channel. On overflow the subscriber gets `Overrun` and rereads
/// everything. A failover changes up to 100,000 queue states, and a broker that reread them all
/// after every few thousand events would overflow again meanwhile. The channel allocates as it
/// fills, about 100 bytes per event.
const EVENTS_MAX: usize = 256 * 1024;

/// All subscribers of one session.
#[derive(Debug, Default)]
pub(crate) struct Subscribers {
    subscribers: Mutex<Vec<Arc<Subscriber>>>,
}

#[derive(Debug)]
struct Subscriber {
    prefixes: Vec<Path>,
    events: mpsc::Sender<SessionEvent>,
    /// Used only after the channel overflows, until a task drains it. Holds one `Overrun` for any
    /// number of changes, and the latest session state.
    backlog: Mutex<VecDeque<SessionEvent>>,
}

impl Subscribers {
    /// Adds a subscriber to session events and to changes below `prefixes`. It receives `first`
    /// before anything else.
    pub(crate) fn add(
        &self,
        prefixes: &[Path],
        first: Option<SessionEvent>,
    ) -> mpsc::Receiver<SessionEvent> {
        let (events, receiver) = mpsc::channel(EVENTS_MAX);
        let subscriber =
            Arc::new(Subscriber { prefixes: prefixes.to_vec(), events, backlog: Mutex::default() });
        first.into_iter().for_each(|event| subscriber.send(event));
        self.subscribers.lock().push(subscriber);
        receiver
    }

    /// The distinct prefixes that open subscribers watch.
    pub(crate) fn prefixes(&self) -> Vec<Path> {
        let mut subscribers = self.subscribers.lock();
        subscribers.retain(|subscriber| !subscriber.events.is_closed());
        let mut prefixes: Vec<Path> =
            subscribers.iter().flat_map(|subscriber| subscriber.prefixes.iter().cloned()).collect();
        prefixes.sort();
        prefixes.dedup();
        prefixes
    }

    /// Sends `event` to every subscriber.
    pub(crate) fn broadcast(&self, event: &SessionEvent) {
        for subscriber in self.subscribers.lock().iter() {
            subscriber.send(event.clone());
        }
    }

    /// Notifies the subscribers that watch `path`.
    pub(crate) fn changed(&self, path: &Path) {
        for subscriber in self.subscribers.lock().iter() {
            if subscriber.prefixes.iter().any(|prefix| path.is_within(prefix)) {
                subscriber.send(SessionEvent::Changed(path.clone()));
            }
        }
    }

    /// Closes all channels. Receivers still get the events already sent.
    pub(crate) fn finish(&self) {
        self.subscribers.lock().clear();
    }
}

impl Subscriber {
    fn send(self: &Arc<Self>, event: SessionEvent) {
        let mut backlog = self.backlog.lock();
        if !backlog.is_empty() {
            push_backlog(&mut backlog, event);
            return;
        }
        match self.events.try_send(event) {
            Ok(()) | Err(TrySendError::Closed(_)) => {}
            Err(TrySendError::Full(event)) => {
                push_backlog(&mut backlog, event);
                tokio::spawn(drain_backlog(Arc::clone(self)));
            }
        }
    }
}

/// Adds `event` to a backlog, keeping only an `Overrun` and the latest session state.
fn push_backlog(backlog: &mut VecDeque<SessionEvent>, event: SessionEvent) {
    let is_state = |event: &SessionEvent| match event {
        SessionEvent::Connected | SessionEvent::Disconnected | SessionEvent::Expired => true,
        SessionEvent::Changed(_) | SessionEvent::Overrun => false,
    };
    backlog.push_back(event);
    // `Overrun` covers all changes, and older session states are obsolete.
    let state = backlog.drain(..).rfind(is_state);
    backlog.push_back(SessionEvent::Overrun);
    backlog.extend(state);
}

/// Moves the backlog into the channel as capacity frees up.
async fn drain_backlog(subscriber: Arc<Subscriber>) {
    while let Ok(permit) = subscriber.events.reserve().await {
        let mut backlog = subscriber.backlog.lock();
        let Some(event) = backlog.pop_front() else { return };
        permit.send(event);
        if backlog.is_empty() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path(text: &str) -> Path {
        Path(text.to_owned())
    }

    async fn all(receiver: &mut mpsc::Receiver<SessionEvent>) -> Vec<SessionEvent> {
        let mut events = Vec::new();
        while let Some(event) = receiver.recv().await {
            events.push(event);
        }
        events
    }

    #[tokio::test]
    async fn a_subscriber_receives_watched_changes_and_session_events() {
        let subscribers = Subscribers::default();
        let mut queues = subscribers.add(&[path("/queues")], None);
        let mut nothing = subscribers.add(&[], Some(SessionEvent::Disconnected));
        subscribers.changed(&path("/queues/3f/x"));
        subscribers.changed(&path("/names/x"));
        subscribers.broadcast(&SessionEvent::Connected);
        subscribers.finish();
        let expected = [SessionEvent::Changed(path("/queues/3f/x")), SessionEvent::Connected];
        assert_eq!(all(&mut queues).await, expected);
        assert_eq!(all(&mut nothing).await, [SessionEvent::Disconnected, SessionEvent::Connected]);
    }

    #[tokio::test]
    async fn a_slow_subscriber_receives_an_overrun_and_the_final_event() {
        let subscribers = Subscribers::default();
        let mut slow = subscribers.add(&[path("/")], None);
        for round in 0..3 {
            for n in 0..EVENTS_MAX {
                subscribers.changed(&path(&format!("/{round}/{n}")));
            }
            subscribers.broadcast(&SessionEvent::Disconnected);
            subscribers.broadcast(&SessionEvent::Connected);
        }
        subscribers.broadcast(&SessionEvent::Expired);
        subscribers.finish();
        let events = all(&mut slow).await;
        assert!(events.len() <= EVENTS_MAX + 2, "{}", events.len());
        assert!(events.contains(&SessionEvent::Overrun));
        assert_eq!(events.last(), Some(&SessionEvent::Expired));
    }

    #[tokio::test]
    async fn changes_after_a_disconnect_do_not_hide_it_from_a_slow_subscriber() {
        let subscribers = Subscribers::default();
        let mut slow = subscribers.add(&[path("/")], None);
        for n in 0..=EVENTS_MAX {
            subscribers.changed(&path(&format!("/{n}")));
        }
        subscribers.broadcast(&SessionEvent::Disconnected);
        assert_eq!(slow.recv().await, Some(SessionEvent::Changed(path("/0"))));
        tokio::task::yield_now().await;
        subscribers.changed(&path("/late"));
        subscribers.finish();
        let events = all(&mut slow).await;
        assert_eq!(
            events[EVENTS_MAX - 1..],
            [SessionEvent::Overrun, SessionEvent::Overrun, SessionEvent::Disconnected]
        );
    }

    #[tokio::test]
    async fn a_dropped_subscriber_is_removed() {
        let subscribers = Subscribers::default();
        let receiver = subscribers.add(&[path("/queues")], None);
        let kept = subscribers.add(&[path("/brokers"), path("/brokers")], None);
        assert_eq!(subscribers.prefixes(), [path("/brokers"), path("/queues")]);
        drop(receiver);
        assert_eq!(subscribers.prefixes(), [path("/brokers")]);
        drop(kept);
    }
}
