//! Keys and publishing ids in backups. A page is the payload of the record that restores it, with
//! Unix times in place of log times.

use std::collections::BTreeMap;

use bellwether_log::{KeyRecord, MessageKey};
use bellwether_protocol::client::KeyPosition;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Offset, OffsetRange};
use bellwether_protocol::publishing_ids::PublisherName;
use bytes::Bytes;

use crate::Queue;
use crate::keys::{Entry, PUBLISHERS_MAX};
use crate::ranges::merged;
use crate::state::gaps;

/// Maximum entries of a page. They take 48 KiB, which fits into a frame at any message size limit.
const PAGE_ENTRIES_MAX: usize = 2048;

/// A backup converts the times of keys and of messages separately, so they can differ slightly.
const CLOCK_MARGIN_MS: u64 = 1_000;

impl Queue {
    /// A page of the committed keys in the window or of the publishing ids, and where the next one
    /// starts. `offset_ms` is Unix time minus log time.
    #[must_use]
    pub fn export_keys(&self, from: KeyPosition, offset_ms: i64) -> (Bytes, Option<KeyPosition>) {
        let (first, end) = from.keys.unwrap_or((Default::default(), self.state.applied));
        let within = OffsetRange::new(first.min(end), end);
        let mut entries = self.state.keys.iter().flat_map(|table| table.window_at(within));
        let page: Vec<Entry> = entries.by_ref().take(PAGE_ENTRIES_MAX).collect();
        if page.is_empty() {
            return self.export_ids(KeyPosition { keys: Some((end, end)), ..from });
        }
        // The keys of one restored page share an offset, so they go into one page again.
        let next = entries.next().map_or(end, |entry| entry.offset).max(page[0].offset.plus(1));
        let saved = page.iter().take_while(|entry| entry.offset < next);
        let saved = saved.map(|entry| match entry.time_ms() {
            KeyRecord::GIVEN_UP_MS => (entry.key, KeyRecord::GIVEN_UP_MS),
            time_ms => (entry.key, time_ms.saturating_add_signed(offset_ms)),
        });
        let record = KeyRecord::RestoredKeys(saved.collect());
        (record.to_bytes(), Some(KeyPosition { keys: Some((next, end)), ..from }))
    }

    /// The record that restores what the queue lacks of a page, at the log time `time_ms`.
    ///
    /// # Errors
    /// The page is malformed, or the stream has too many publishers.
    pub fn import_keys(
        &mut self,
        page: Bytes,
        time_ms: u64,
        offset_ms: i64,
    ) -> Result<KeyRecord, ErrorBody> {
        match KeyRecord::from_bytes(page) {
            Ok(KeyRecord::RestoredKeys(mut keys)) if keys.len() <= PAGE_ENTRIES_MAX => {
                keys.retain_mut(|(key, stored_ms)| {
                    if *stored_ms == KeyRecord::GIVEN_UP_MS {
                        return true;
                    }
                    *stored_ms = stored_ms.saturating_sub_signed(offset_ms).min(time_ms);
                    self.lacks_key(*key, *stored_ms, time_ms)
                });
                Ok(KeyRecord::RestoredKeys(keys))
            }
            Ok(KeyRecord::RestoredIds(mut ids)) if ids.len() <= PAGE_ENTRIES_MAX => {
                ids.retain(|(name, id)| Some(*id) > self.last_publishing_id(*name));
                if ids.len() > self.publisher_capacity() {
                    let text = format!(
                        "a stream remembers at most {PUBLISHERS_MAX} publishers; restore into a new stream"
                    );
                    return Err(ErrorBody::not_done(ErrorCode::LimitReached, text));
                }
                Ok(KeyRecord::RestoredIds(ids))
            }
            Ok(_) | Err(_) => {
                let text = "a page of keys is malformed, or was saved by a newer version";
                Err(ErrorBody::not_done(ErrorCode::InvalidOption, text))
            }
        }
    }

    /// The records that free the keys of these messages, which an operator removes. Without them,
    /// the queue would drop a message that the operator publishes again within its window.
    #[must_use]
    pub fn give_up_keys(&self, removed: &[OffsetRange]) -> Vec<KeyRecord> {
        let table = self.state.keys.as_ref().filter(|table| table.window().follows_messages);
        let Some(table) = table else { return Vec::new() };
        let mut entries: Vec<_> = removed.iter().flat_map(|run| table.window_at(*run)).collect();
        let messages: u64 = removed.iter().map(|run| run.count()).sum();
        if (entries.len() as u64) < messages {
            entries.extend(self.restored_keys());
        }
        let keys: Vec<_> =
            entries.iter().map(|entry| (entry.key, KeyRecord::GIVEN_UP_MS)).collect();
        keys.chunks(PAGE_ENTRIES_MAX).map(|page| KeyRecord::RestoredKeys(page.to_vec())).collect()
    }

    /// Like [`Queue::give_up_keys`], for a purge. Messages that have left before it keep their keys.
    #[must_use]
    pub fn give_up_purged_keys(&self, below: Offset, held: &[OffsetRange]) -> Vec<KeyRecord> {
        // A removal that is not committed yet, such as an expiry, also precedes the purge (G26).
        let mut spared = held.to_vec();
        if let Some(tail) = self.key_tail() {
            spared.extend(tail.leaving());
        }
        let purged =
            gaps(&merged(spared), below).into_iter().flat_map(|gap| self.state.unsettled.runs(gap));
        self.give_up_keys(&purged.collect::<Vec<_>>())
    }

    /// The keys that may belong to restored messages. A backup lacks the publishers, so nothing
    /// ties a key by message id to its message. Freeing all risks a duplicate, but no loss (G26).
    fn restored_keys(&self) -> impl Iterator<Item = Entry> {
        let backup = &self.state.backup;
        let table = self.state.keys.iter().filter(|_| !backup.restores.is_empty());
        let all = OffsetRange::new(Offset(0), self.state.applied);
        let times = KeyRecord::GIVEN_UP_MS + 1
            ..=backup.last_restored.time_ms.saturating_add(CLOCK_MARGIN_MS);
        let mut found = BTreeMap::new();
        // The newest entry of a key decides.
        for entry in table.flat_map(|table| table.window_at(all)) {
            if !entry.is_queued() && times.contains(&entry.time_ms()) {
                found.insert(entry.key.0, entry);
            } else {
                found.remove(&entry.key.0);
            }
        }
        found.into_values()
    }

    fn export_ids(&self, from: KeyPosition) -> (Bytes, Option<KeyPosition>) {
        let first = PublisherName(u128::from(from.names_from) << u64::BITS);
        let mut ids = self.state.publishers.iter_from(first).map(|(name, id, _)| (name, id));
        let page: Vec<_> = ids.by_ref().take(PAGE_ENTRIES_MAX).collect();
        if page.is_empty() {
            return (Bytes::new(), None);
        }
        let next = ids.next().map(|(name, _)| (name.0 >> u64::BITS) as u64);
        let next = next.filter(|next| *next > from.names_from);
        let next = next.map(|names_from| KeyPosition { names_from, ..from });
        (KeyRecord::RestoredIds(page).to_bytes(), next)
    }

    fn lacks_key(&mut self, key: MessageKey, stored_ms: u64, time_ms: u64) -> bool {
        let counts = |(entry, is_in_window): (Entry, bool)| is_in_window || entry.is_queued();
        self.key_window().covers(stored_ms, time_ms)
            && !self.original(key, time_ms).is_some_and(counts)
    }
}
