//! A connection's session in the topic log. The log knows each filter once, as a *feed*, however
//! many of the connection's subscriptions use it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bellwether_amqp::{Exception, ReplyCode};
use bellwether_topics::{End, Filter, Message, Outgoing, RetainHandling, Subscription};
use tokio::sync::Notify;

use super::{Operation, Slot};
use bellwether_frontends_common::errors::exception;
use bellwether_frontends_common::topology::Client;
use bellwether_frontends_topics::{Session, TopicLog, Topics};

#[derive(Default)]
pub(super) struct Feeds {
    /// Notified when the log has messages, or has ended the session.
    pub arrived: Arc<Notify>,
    session: Option<Arc<Session>>,
    log: Option<TopicLog>,
    /// Each filter and its subscriptions, by the slot of the first that used it.
    by_id: BTreeMap<Slot, (Filter, Vec<Slot>)>,
}

impl Feeds {
    /// Starts a session, unless there is one. Pass it to [`Feeds::opened`].
    pub fn open(&self, topics: &Topics, client: &Client) -> Option<Operation<(TopicLog, Session)>> {
        if self.session.is_some() {
            return None;
        }
        let user =
            client.admission.rights().user_name().map(ToString::to_string).unwrap_or_default();
        let (topics, host, arrived) =
            (topics.clone(), client.host.clone(), Arc::clone(&self.arrived));
        Some(Box::pin(async move {
            let log = topics.open(&host).await.map_err(exception)?;
            let session = log.connect_anonymous(user, arrived).await.map_err(exception)?;
            Ok((log, session))
        }))
    }

    pub fn opened(&mut self, (log, session): (TopicLog, Session)) {
        self.log = Some(log);
        self.session = Some(Arc::new(session));
    }

    pub fn log(&self) -> TopicLog {
        self.log.clone().expect("the session is opened first")
    }

    /// Adds a subscription. For a new filter, the operation completes when it is in effect.
    pub fn join(&mut self, slot: Slot, filter: Filter) -> Option<Operation> {
        if let Some((_, slots)) = self.by_id.values_mut().find(|(known, _)| *known == filter) {
            slots.push(slot);
            return None;
        }
        self.by_id.insert(slot, (filter.clone(), vec![slot]));
        let feed = Subscription {
            filter,
            qos: 0,
            no_local: false,
            retain_as_published: false,
            id: Some(slot),
        };
        let session = self.session.clone().expect("the session is opened first");
        Some(Box::pin(async move {
            let accepted = session.subscribe(vec![(feed, RetainHandling::Never)]);
            if accepted.await.map_err(exception)? == [true] {
                return Ok(());
            }
            let text = "the connection or its virtual host has too many topic subscriptions";
            Err(Exception::new(ReplyCode::ResourceError, text))
        }))
    }

    /// Removes a subscription, and with the last one its filter.
    pub fn leave(&mut self, slot: Slot) -> Option<Operation> {
        let (&id, (_, slots)) =
            self.by_id.iter_mut().find(|(_, (_, slots))| slots.contains(&slot))?;
        slots.retain(|other| *other != slot);
        if !slots.is_empty() {
            return None;
        }
        let (filter, _) = self.by_id.remove(&id)?;
        let session = self.session.clone()?;
        Some(Box::pin(async move {
            session.unsubscribe(vec![filter]).await.map(drop).map_err(exception)
        }))
    }

    /// Passes the next message to `each` of its subscriptions. Returns whether there was one.
    pub fn take(&self, mut each: impl FnMut(Slot, &Arc<Message>)) -> bool {
        let delivery = match self.session.as_ref().and_then(|session| session.next(u16::MAX)) {
            Some(Outgoing::Publish(delivery)) => delivery,
            // Only QoS 2 has releases.
            Some(Outgoing::Release(_)) | None => return false,
        };
        let feeds = delivery.ids.as_slice().iter().filter_map(|id| self.by_id.get(id));
        feeds.flat_map(|(_, slots)| slots).for_each(|slot| each(*slot, &delivery.message));
        true
    }

    /// Tells the log that the client still acks its topic messages.
    pub fn note_progress(&self) {
        if let Some(session) = &self.session {
            session.note_progress();
        }
    }

    /// Fails if the log has ended the session, so that no message is skipped silently.
    pub fn check(&self) -> Result<(), Exception> {
        let text = match self.session.as_deref().and_then(Session::ended) {
            None => return Ok(()),
            Some(End::Overflow) => return Err(too_slow()),
            Some(End::TakenOver | End::Removed) => {
                "the connection's topic subscriptions were removed"
            }
            Some(End::Unavailable) => "this broker cannot serve topics; connect to another broker",
        };
        Err(Exception::new(ReplyCode::ConnectionForced, text))
    }
}

pub(super) fn too_slow() -> Exception {
    let text = "the client is too slow for its topics; read and ack sooner, or subscribe durably";
    Exception::new(ReplyCode::ResourceError, text)
}
