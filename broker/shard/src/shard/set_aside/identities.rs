//! Identities, by which a republish recognizes the set-aside messages that their queue has stored
//! again: a producer, a link or a source of dead letters has resent them, or a client their key.
//!
//! Only a match skips a message. A later sequence number would prove nothing, because a producer
//! also goes on after a message that was confirmed and lost (guarantee G23).

use std::io;

use bellwether_journal::ReadResult;
use bellwether_log::{BackupRecord, Batch, Enqueue, Record};
use bellwether_protocol::client::{IDENTITY_BYTES, IdentityPage, key_identity, origin_identity};
use bellwether_protocol::ids::{Offset, Seq};

/// The messages after which a page of identities ends.
const PAGE_MESSAGES: usize = 16_384;

/// A message's identities by origin and by key.
pub(super) type Identities = [[u8; IDENTITY_BYTES]; 2];

/// Stands for an identity that a message does not have.
const NONE: [u8; IDENTITY_BYTES] = [0; IDENTITY_BYTES];

/// A leader's part of one page of identities: the records from `first` on. Those below `committed`
/// count.
pub struct IdentitySource {
    pub read: ReadResult,
    pub first: Offset,
    pub committed: Offset,
}

impl IdentitySource {
    /// Builds the page, which may begin with `restored` enqueues of an import. Blocks.
    pub fn page(self, restored: u64) -> io::Result<IdentityPage> {
        let mut batches = match self.read {
            ReadResult::Ready(batches) => batches,
            ReadResult::OnDisk(request) => request.run().map_err(io::Error::other)?,
            ReadResult::Gone => return Err(io::Error::other("the log is unreadable")),
        };
        batches.retain(|batch| batch.end() > self.first && batch.end() <= self.committed);
        page_of(&batches, restored)
    }
}

/// Leaves out imports, so that a repeated republish skips the same messages as the first.
fn page_of(batches: &[Batch], mut restored: u64) -> io::Result<IdentityPage> {
    let mut found = Vec::new();
    let mut page = IdentityPage::default();
    for batch in batches {
        match batch.record().map_err(io::Error::other)? {
            Record::Backup(BackupRecord::Import(import)) => restored = import.states.len() as u64,
            Record::Enqueue(_) if restored > 0 => restored -= 1,
            Record::Enqueue(enqueue) => {
                found.extend(of_messages(&enqueue).into_iter().flatten().filter(|id| *id != NONE));
            }
            _ => restored = 0,
        }
        page.next = Some((batch.end(), restored));
        if found.len() >= PAGE_MESSAGES {
            break;
        }
    }
    page.identities = found.into_flattened().into();
    Ok(page)
}

pub(super) fn of_messages(enqueue: &Enqueue) -> Vec<Identities> {
    let mut all = vec![[NONE; 2]; enqueue.messages.count() as usize];
    if let Some(producer) = &enqueue.producer {
        let numbered = (producer.first.0..).map(Seq).zip(enqueue.messages.iter());
        for ([by_origin, _], (seq, message)) in all.iter_mut().zip(numbered) {
            *by_origin = origin_identity(&producer.name, seq, &message.body);
        }
        // Several transferred messages may share a key, and all of them arrive (guarantee G26).
        if producer.name.is_of_transfers() {
            return all;
        }
    }
    let messages = Vec::from_iter(enqueue.messages.iter());
    for (position, key) in enqueue.screening.iter().flat_map(|screening| screening.keys()) {
        let position = position as usize;
        if let Some(([_, by_key], message)) = all.get_mut(position).zip(messages.get(position)) {
            *by_key = key_identity(key.0, &message.body);
        }
    }
    all
}
