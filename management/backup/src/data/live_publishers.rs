//! Live publishers: the named publishers that already use a stream when its restore begins. Such a
//! publisher may have begun its ids afresh, so a higher id from the backup would make the stream
//! confirm and drop its messages (G26).

use std::collections::BTreeSet;

use bellwether_client::QueryError;
use bellwether_client::backup::QueueBackup;
use bellwether_log::KeyRecord;
use bellwether_protocol::publishing_ids::PublisherName;
use bytes::Bytes;

/// The names under which their last ids and their fences are stored.
pub struct LivePublishers(BTreeSet<PublisherName>);

impl LivePublishers {
    pub async fn of(stream: &mut QueueBackup) -> Result<LivePublishers, QueryError> {
        let mut names = BTreeSet::new();
        for page in stream.export_keys().await? {
            // The other pages hold the keys of deduplication.
            if let Ok(KeyRecord::RestoredIds(ids)) = KeyRecord::from_bytes(page) {
                // A name and its fence are each other's complement.
                names.extend(ids.iter().flat_map(|(name, _)| [*name, name.of_fence()]));
            }
        }
        Ok(LivePublishers(names))
    }

    /// A page of saved keys or ids, without those of the live publishers.
    pub fn leave_out(&self, page: Bytes) -> Bytes {
        // The broker checks every other page.
        let Ok(KeyRecord::RestoredIds(mut ids)) = KeyRecord::from_bytes(page.clone()) else {
            return page;
        };
        ids.retain(|(name, _)| !self.0.contains(name));
        KeyRecord::RestoredIds(ids).to_bytes()
    }
}
