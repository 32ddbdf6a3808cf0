//! The records of a topic log, as the relay delivers them from its leader.

use std::sync::Arc;
use std::time::Duration;

use bellwether_cluster::relay::{SubscribeOptions, Subscription, Taken};
use bellwether_protocol::client::Settlement;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::stream::{ReadTerms, StreamFilter, StreamPosition};
use bellwether_topics::Record;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::hub::Hub;

/// The records that are settled together. A settle only frees the relay's memory of them.
const SETTLE_RECORDS: u64 = 1024;

/// How often a reader that waits for a record checks for an unclean election.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Source {
    subscription: Subscription,
    arrived: Arc<Notify>,
    /// The rest of the last run.
    records: std::vec::IntoIter<Record>,
    first_unsettled: Option<u64>,
}

impl Source {
    pub async fn open(
        hub: &Hub,
        start: StreamPosition,
        filter: StreamFilter,
    ) -> Result<Source, ErrorBody> {
        let options = SubscribeOptions {
            prefetch: u32::MAX,
            priority: 0,
            exclusive: false,
            pulls: false,
            uses_credit: false,
            link: None,
        };
        let terms = ReadTerms { reader: rand::random(), start, filter, ..ReadTerms::default() };
        let read = (options, Some(Box::new(terms)));
        let arrived = Arc::new(Notify::new());
        let notify = Arc::clone(&arrived);
        let wake = Arc::new(move || notify.notify_one());
        let relay = &hub.service.relay;
        let subscription =
            relay.subscribe_or_read(&hub.host, hub.queue, read, Arc::default(), wake).await?;
        Ok(Source { subscription, arrived, records: Vec::new().into_iter(), first_unsettled: None })
    }

    pub fn subscription(&self) -> Subscription {
        self.subscription.clone()
    }

    pub fn next(&mut self) -> Option<Record> {
        if self.records.as_slice().is_empty() {
            let Taken { first_id, run } = self.subscription.take(SETTLE_RECORDS as u32)?;
            let start = *self.first_unsettled.get_or_insert(first_id);
            let end = first_id + u64::from(run.messages.count());
            if end - start >= SETTLE_RECORDS {
                let unsettled = start..end;
                self.subscription.settle(Settlement::Ack, &[unsettled]);
                self.first_unsettled = None;
            }
            self.records = Record::of(run).collect::<Vec<_>>().into_iter();
        }
        self.records.next()
    }

    /// Waits for the next record. Those before and after an unclean election belong to different
    /// histories, so that is an error.
    pub async fn receive(&mut self, hub: &Hub) -> Result<Record, ErrorBody> {
        tokio::task::coop::consume_budget().await;
        while !hub.is_outdated() {
            match self.next() {
                Some(record) => return Ok(record),
                None => self.wait(sleep(CHECK_INTERVAL)).await?,
            }
        }
        let text = "the topic log has had an unclean leader election; try again";
        Err(ErrorBody::not_done(ErrorCode::Stale, text))
    }

    /// Waits until a record may have arrived, or until `interruption` completes.
    pub async fn wait(&self, interruption: impl Future<Output = ()>) -> Result<(), ErrorBody> {
        tokio::select! {
            biased;
            () = self.arrived.notified() => {}
            () = interruption => {}
        }
        match self.subscription.ended() {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }
}
