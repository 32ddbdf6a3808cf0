//! SUBSCRIBE and UNSUBSCRIBE. Each is answered only after the topic log has committed it.

use std::sync::Arc;

use bellwether_mqtt::{Reason, RetainHandling as Requested, Subscribe, SubscriptionOptions};
use bellwether_topics::{Filter, RetainHandling, Subscription};

use super::Connection;
use crate::mqtt::errors::of_broker;

impl Connection {
    pub(super) fn subscribe(&mut self, Subscribe { id, subscription_id, filters }: Subscribe) {
        let (mut granted, mut refusal) = (Vec::new(), None);
        // For each permitted filter: its position, and its text unless it was subscribed before.
        let (mut permitted, mut subscriptions) = (Vec::new(), Vec::new());
        for (filter, options) in filters {
            match self.permissions.add(&filter) {
                Ok(is_new) => {
                    permitted.push((granted.len(), is_new.then(|| filter.clone())));
                    subscriptions.push(subscription(filter, options, subscription_id));
                    granted.push(Ok(options.max_qos as u8));
                }
                Err(error) => {
                    granted.push(Err(error.reason));
                    refusal.get_or_insert(error);
                }
            }
        }
        if granted.contains(&Err(Reason::NotAuthorized)) {
            self.transport.client.service.metrics.access_refused.increment();
        }
        if subscriptions.is_empty() {
            return self.encoder.suback(&mut self.transport.output, id, &granted, refusal.as_ref());
        }
        let session = Arc::clone(&self.session);
        self.requests.awaits_suback = true;
        self.start(async move { session.subscribe(subscriptions).await }, move |this, stored| {
            let outcomes = permitted.into_iter().zip(stored.map_err(of_broker)?);
            for ((position, new_filter), _) in outcomes.filter(|(_, is_stored)| !is_stored) {
                granted[position] = Err(Reason::QuotaExceeded);
                new_filter.iter().for_each(|filter| this.permissions.remove(filter));
            }
            this.encoder.suback(&mut this.transport.output, id, &granted, refusal.as_ref());
            this.requests.awaits_suback = false;
            // Otherwise a series of SUBSCRIBEs would pause the deliveries until its end.
            this.deliver();
            Ok(())
        });
    }

    pub(super) fn unsubscribe(&mut self, id: u16, filters: Vec<String>) {
        let session = Arc::clone(&self.session);
        let removed = filters.iter().cloned().map(Filter::Mqtt).collect();
        self.start(async move { session.unsubscribe(removed).await }, move |this, existed| {
            this.encoder.unsuback(&mut this.transport.output, id, &existed.map_err(of_broker)?);
            filters.iter().for_each(|filter| this.permissions.remove(filter));
            Ok(())
        });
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
