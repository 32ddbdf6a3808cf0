//! The message store. It holds a message once, for as long as a session waits for it or it is
//! retained.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{Content, Message};

/// Ascends with the order of publication.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct MessageId(pub u64);

/// A message with its id. It need not be stored.
#[derive(Clone)]
pub(crate) struct Published {
    pub id: MessageId,
    pub message: Arc<Message>,
}

#[derive(Default)]
pub(crate) struct Store {
    /// Each with the number of its holders.
    messages: BTreeMap<MessageId, (Arc<Message>, u64)>,
    bytes: u64,
    /// Also counts the messages that only this node's connections hold.
    live_bytes: Arc<AtomicU64>,
}

impl Store {
    pub fn share(&self, id: MessageId, message: Message) -> Published {
        Published { id, message: message.share(&self.live_bytes) }
    }

    /// Adds a holder.
    pub fn hold(&mut self, Published { id, message }: &Published) {
        let (_, holders) = self.messages.entry(*id).or_insert_with(|| (Arc::clone(message), 0));
        if *holders == 0 {
            self.bytes += message.content.bytes();
        }
        *holders += 1;
    }

    /// Removes a holder, and returns the message.
    pub fn release(&mut self, id: MessageId) -> Published {
        let (message, holders) = self.messages.get_mut(&id).expect("a held message is stored");
        let message = Arc::clone(message);
        *holders -= 1;
        if *holders == 0 {
            self.bytes -= message.content.bytes();
            self.messages.remove(&id);
        }
        Published { id, message }
    }

    /// A message that has a holder.
    pub fn get(&self, id: MessageId) -> &Arc<Message> {
        &self.messages[&id].0
    }

    pub fn find(&self, id: MessageId) -> Option<Published> {
        self.messages.get(&id).map(|(message, _)| Published { id, message: Arc::clone(message) })
    }

    /// The bytes that holding this message would add.
    pub fn cost(&self, Published { id, message }: &Published) -> u64 {
        if self.messages.contains_key(id) { 0 } else { message.content.bytes() }
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The bytes of the messages that only connections hold.
    pub fn unstored_bytes(&self) -> u64 {
        self.live_bytes.load(Ordering::Relaxed).saturating_sub(self.bytes)
    }
}

impl Serialize for Store {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let messages = self.messages.iter();
        serializer.collect_seq(messages.map(|(id, (it, _))| (id, &it.content, it.expires_ms)))
    }
}

/// The messages have no holders yet.
impl<'de> Deserialize<'de> for Store {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Store, D::Error> {
        let saved = Vec::<(MessageId, Content, Option<u64>)>::deserialize(deserializer)?;
        let mut store = Store::default();
        for (id, content, expires_ms) in saved {
            let message = Message::expiring(content, expires_ms).share(&store.live_bytes);
            store.messages.insert(id, (message, 0));
        }
        Ok(store)
    }
}
