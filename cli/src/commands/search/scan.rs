//! A running search that shows its progress and ends at a signal.

use bellwether_client::admin::{Search, SearchPage};
use bellwether_client::{Client, QueueName};

use crate::commands::waiting;
use crate::outcome::Failure;
use crate::progress::Meter;
use crate::signals::Signals;

/// Drop it before printing a result, to clear the progress bar.
pub struct Scan {
    pub search: Search,
    pub scanned: u64,
    queue: QueueName,
    meter: Meter,
    signals: Signals,
}

impl Scan {
    pub async fn start(
        client: &Client,
        queue: &QueueName,
        search: Search,
    ) -> Result<Scan, Failure> {
        let counts = waiting::for_the_queue(queue, client.describe(queue)).await?.counts;
        let meter = Meter::start("searched", Some(counts.ready + counts.delivered));
        Ok(Scan { search, scanned: 0, queue: queue.clone(), meter, signals: Signals::catch()? })
    }

    /// See [`Search::next_page`].
    pub async fn next_page(&mut self, matches_max: u64) -> Result<Option<SearchPage>, Failure> {
        let reading =
            waiting::for_the_queue(&self.queue, Box::pin(self.search.next_page(matches_max)));
        let page = self.signals.interruptible(async { Ok(reading.await?) }).await?;
        let scanned = page.as_ref().map_or(0, |page| page.scanned);
        self.scanned += scanned;
        self.meter.add(scanned);
        Ok(page)
    }
}
