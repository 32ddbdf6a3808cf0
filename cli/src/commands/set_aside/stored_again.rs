//! Finds the set-aside messages that their queue has stored again since the logs diverged, because
//! a client or a source of dead letters has resent them. A message without such proof is
//! republished.

use std::collections::HashMap;

use bellwether_client::recovery::BrokerRecovery;
use bellwether_protocol::client::{IDENTITY_BYTES, SetAsidePage};
use bellwether_protocol::ids::{Epoch, Offset, OffsetRange, QueueId};
use bellwether_queue::OffsetSet;

use crate::outcome::Failure;

/// Resends follow a failover closely, so the search ends after this many pages. They cover up to
/// 1 GiB of the log, or about two million identities.
const PAGES_MAX: usize = 128;

/// Each stored identity, with the offset of the one set-aside message that it stands for. Others
/// with that identity are retries or redrives, which the queue has stored on purpose.
type Stored = HashMap<[u8; IDENTITY_BYTES], Option<Offset>>;

/// What a queue's leader has stored after an epoch.
pub struct StoredAgain {
    leader: BrokerRecovery,
    queue: QueueId,
    /// The identities after the epoch that was asked for last.
    known: Option<(Epoch, Stored)>,
}

impl StoredAgain {
    pub fn new(leader: BrokerRecovery, queue: QueueId) -> StoredAgain {
        StoredAgain { leader, queue, known: None }
    }

    /// The offsets of the messages in `read` that the queue has stored again. Keys count only if
    /// the messages `were_unconfirmed`: after a confirm, a client's next use of a key is no resend.
    pub async fn among(
        &mut self,
        read: &SetAsidePage,
        were_unconfirmed: bool,
    ) -> Result<OffsetSet, Failure> {
        // Nothing says where a log of this epoch has diverged.
        if read.epoch == Epoch(0) {
            return Ok(OffsetSet::default());
        }
        let mut stored = match self.known.take() {
            Some((epoch, stored)) if epoch == read.epoch => stored,
            Some(_) | None => self.stored_after(read.epoch).await?,
        };
        let found = matching(read, &mut stored, were_unconfirmed);
        self.known = Some((read.epoch, stored));
        Ok(found)
    }

    async fn stored_after(&self, epoch: Epoch) -> Result<Stored, Failure> {
        let mut stored = Stored::new();
        let mut from = (Offset(0), 0);
        for _ in 0..PAGES_MAX {
            let page = self.leader.identities(self.queue, epoch, from).await?;
            let (identities, _) = page.identities.as_chunks::<IDENTITY_BYTES>();
            stored.extend(identities.iter().map(|identity| (*identity, None)));
            let Some(next) = page.next else { break };
            from = next;
        }
        Ok(stored)
    }
}

fn matching(read: &SetAsidePage, stored: &mut Stored, counts_keys: bool) -> OffsetSet {
    let offsets = read.page.0.iter().flat_map(|run| (0..run.count()).map(|at| run.first.plus(at)));
    let (identities, _) = read.identities.as_chunks::<IDENTITY_BYTES>();
    let mut found = OffsetSet::default();
    for (offset, [by_origin, by_key]) in offsets.zip(identities.as_chunks::<2>().0) {
        let mut is_stored = false;
        for identity in std::iter::once(by_origin).chain(counts_keys.then_some(by_key)) {
            if let Some(stands_for) = stored.get_mut(identity) {
                is_stored |= *stands_for.get_or_insert(offset) == offset;
            }
        }
        if is_stored {
            found.insert(OffsetRange::new(offset, offset.plus(1)));
        }
    }
    found
}
