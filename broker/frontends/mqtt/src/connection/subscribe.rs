//! SUBSCRIBE and UNSUBSCRIBE. Each is answered only after the topic log has committed it.

use std::sync::Arc;

use bellwether_cluster::stats::Risk;
use bellwether_mqtt::{Error, Reason, RetainHandling as Requested, Subscribe, SubscriptionOptions};
use bellwether_topics::{Filter, RetainHandling, Subscription};

use super::Connection;
use crate::errors::of_broker;
use bellwether_frontends_topics::FilterChange;

/// A SUBSCRIBE, or an UNSUBSCRIBE with its packet id.
pub(super) enum Change {
    Subscribe(Subscribe),
    Unsubscribe(u16, Vec<String>),
}

/// A subscription, or why it is not permitted.
type Checked = Result<(Subscription, RetainHandling), Error>;

/// An answer that waits for the topic log.
enum Owed {
    Suback(u16, Vec<Checked>),
    Unsuback(u16, Vec<String>),
}

impl Change {
    pub fn has_filter(&self, is_wanted: impl Fn(&str) -> bool) -> bool {
        match self {
            Change::Subscribe(packet) => packet.filters.iter().any(|(filter, _)| is_wanted(filter)),
            Change::Unsubscribe(_, filters) => filters.iter().any(|filter| is_wanted(filter)),
        }
    }
}

impl Owed {
    fn filter_change(&self) -> Option<FilterChange> {
        match self {
            Owed::Suback(_, checked) => {
                let permitted: Vec<_> = checked.iter().flatten().cloned().collect();
                (!permitted.is_empty()).then_some(FilterChange::Subscribe(permitted))
            }
            Owed::Unsuback(_, filters) => {
                Some(FilterChange::Unsubscribe(filters.iter().cloned().map(Filter::Mqtt).collect()))
            }
        }
    }
}

/// The patterns of a session from RabbitMQ that an UNSUBSCRIBE ends. An import may have added one
/// since the client connected, so these are all that the session could have.
fn unsubscribed_patterns(change: &FilterChange) -> Vec<Filter> {
    let FilterChange::Unsubscribe(filters) = change else { return Vec::new() };
    let moved = filters.iter().map(Filter::as_moved);
    moved.filter(|it| matches!(it, Filter::Pattern(_))).collect()
}

impl Connection {
    pub(super) fn change_subscriptions(&mut self, changes: Vec<Change>) {
        let filters = changes.iter().flat_map(|change| match change {
            Change::Subscribe(packet) => packet.filters.as_slice(),
            Change::Unsubscribe(..) => &[],
        });
        let filters = filters.map(|(text, options)| (text.as_str(), Some(options.max_qos as u8)));
        match self.permissions.fetch_for_filters(filters) {
            Some(fetching) => self.start(fetching, |this, ()| {
                this.apply_changes(changes);
                Ok(())
            }),
            None => self.apply_changes(changes),
        }
    }

    fn apply_changes(&mut self, changes: Vec<Change>) {
        // The backlog of an imported filter stays permitted only if the filter is known at its end.
        if changes.iter().any(|change| matches!(change, Change::Unsubscribe(..))) {
            self.permissions.add_imported(&self.session);
        }
        let owed: Vec<_> = changes.into_iter().map(|change| self.check_change(change)).collect();
        let mut changes: Vec<_> = owed.iter().filter_map(Owed::filter_change).collect();
        let replaced: Vec<_> = changes.iter().flat_map(|it| self.replaced_patterns(it)).collect();
        let patterns: Vec<_> = changes.iter().flat_map(unsubscribed_patterns).collect();
        if !patterns.is_empty() {
            changes.push(FilterChange::Unsubscribe(patterns));
        }
        let session = Arc::clone(&self.session);
        self.requests.awaits_suback = owed.iter().any(|it| matches!(it, Owed::Suback(..)));
        let operation = async move {
            let results = session.change(changes).await?;
            // A pattern whose replacement was refused stays, or the device would have neither.
            let stored = replaced.into_iter().zip(&results).filter(|(_, is_stored)| **is_stored);
            let ended: Vec<_> = stored.filter_map(|(pattern, _)| pattern).collect();
            if !ended.is_empty() {
                session.unsubscribe(ended).await?;
            }
            Ok(results)
        };
        self.start(operation, move |this, results| {
            let results = &mut results.map_err(of_broker)?.into_iter();
            for answer in owed {
                match answer {
                    Owed::Suback(id, checked) => this.subscribed(id, checked, results)?,
                    Owed::Unsuback(id, filters) => {
                        this.unsubscribed(id, &filters, results.by_ref())
                    }
                }
            }
            this.requests.awaits_suback = false;
            // Otherwise a series of SUBSCRIBEs would pause the deliveries until its end.
            this.deliver()
        });
    }

    /// For each filter of `change`, the pattern of a session from RabbitMQ that it replaces.
    fn replaced_patterns(&self, change: &FilterChange) -> Vec<Option<Filter>> {
        match change {
            FilterChange::Subscribe(wanted) => {
                let patterns = wanted.iter().map(|(it, _)| it.filter.as_moved());
                patterns.map(|it| self.permissions.has_moved(&it).then_some(it)).collect()
            }
            FilterChange::Unsubscribe(filters) => vec![None; filters.len()],
        }
    }

    fn check_change(&self, change: Change) -> Owed {
        let Subscribe { id, subscription_id, filters } = match change {
            Change::Subscribe(subscribe) => subscribe,
            Change::Unsubscribe(id, filters) => return Owed::Unsuback(id, filters),
        };
        let check = |(filter, mut options): (String, SubscriptionOptions)| {
            self.permissions.check_new_subscription(&filter, options.max_qos as u8)?;
            // A bridge would send its own messages back, and must know which ones to retain.
            if self.requests.is_bridge {
                options.no_local = !filter.starts_with("$share/");
                options.retain_as_published = true;
            }
            let (mut wanted, retained) = subscription(filter, options, subscription_id);
            // No other member may get what was sent at QoS 2 (MQTT-4.8.2-5), so a session that ends
            // with its connection would take those messages with it.
            if wanted.filter.as_str().starts_with("$share/") && !self.session.is_persistent() {
                wanted.qos = wanted.qos.min(1);
            }
            Ok((wanted, retained))
        };
        Owed::Suback(id, filters.into_iter().map(check).collect())
    }

    /// Fails if a subscription has lost its permission meanwhile.
    fn subscribed(
        &mut self,
        id: u16,
        checked: Vec<Checked>,
        stored: &mut impl Iterator<Item = bool>,
    ) -> Result<(), Error> {
        let mut granted = Vec::new();
        let mut refusal = None;
        for one in checked {
            match one {
                Ok((subscription, retained)) if stored.next() == Some(true) => {
                    self.permissions.remove_moved(&subscription.filter);
                    self.permissions.add(subscription.filter.as_str())?;
                    self.sys.subscribe(&subscription, retained);
                    granted.push(Ok(subscription.qos));
                    if subscription.qos == 0 {
                        self.transport.note_risk(Risk::AutomaticAcks);
                    }
                    if !self.session.is_persistent() {
                        self.transport.note_risk(Risk::CleanSession);
                    }
                }
                Ok(_) => granted.push(Err(Reason::QuotaExceeded)),
                // A client would take a failure in the SUBACK as final.
                Err(error) if error.reason == Reason::ServerBusy => return Err(error),
                Err(error) => {
                    granted.push(Err(error.reason));
                    refusal.get_or_insert(error);
                }
            }
        }
        self.encoder.suback(&mut self.transport.output, id, &granted, refusal.as_ref());
        Ok(())
    }

    fn unsubscribed(&mut self, id: u16, filters: &[String], existed: impl Iterator<Item = bool>) {
        let mut existed: Vec<_> = existed.take(filters.len()).collect();
        for (filter, existed) in filters.iter().zip(&mut existed) {
            *existed |= self.permissions.remove_moved(&Filter::Mqtt(filter.clone()));
            self.permissions.remove(filter);
            self.sys.unsubscribe(filter);
        }
        self.encoder.unsuback(&mut self.transport.output, id, &existed);
    }
}

fn subscription(
    filter: String,
    options: SubscriptionOptions,
    id: Option<u32>,
) -> (Subscription, RetainHandling) {
    let SubscriptionOptions { max_qos, no_local, retain_as_published, retain_handling } = options;
    let retained = match retain_handling {
        Requested::SendAtSubscribe => RetainHandling::Always,
        Requested::SendAtSubscribeIfNotExist => RetainHandling::IfNew,
        Requested::DoNotSend => RetainHandling::Never,
    };
    let (filter, qos) = (Filter::Mqtt(filter), max_qos as u8);
    (Subscription { filter, qos, no_local, retain_as_published, id }, retained)
}
