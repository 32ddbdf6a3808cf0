//! Applies a relayed reader's AMQP 1.0 filters to stored messages, on the replica that serves it.

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use bellwether_amqp10::message::{Stored, metadata};
use bellwether_amqp10::selector::Selector;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::message::{Message, Properties};
use bellwether_shard::shard::input::MessageSelector;
use bytes::Bytes;

/// The work of decoding a message's headers.
const MESSAGE_WORK: u64 = 500;
const WORK_PER_HEADER_BYTE: u64 = 8;

struct StoredSelector(Selector);

pub(super) fn compile(encoded: &[u8]) -> Result<Arc<dyn MessageSelector>, ErrorBody> {
    match Selector::decode(encoded) {
        Ok(selector) => Ok(Arc::new(StoredSelector(selector))),
        Err(invalid) => Err(ErrorBody::not_done(ErrorCode::InvalidOption, invalid.to_string())),
    }
}

impl MessageSelector for StoredSelector {
    fn selects(&self, message: &Message, properties: Properties, work: &mut u64) -> bool {
        let headers = message.headers.as_ref();
        *work += MESSAGE_WORK + WORK_PER_HEADER_BYTE * headers.map_or(0, Bytes::len) as u64;
        let now_ms = UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64);
        self.0.selects(
            &metadata(&Stored { headers, properties, body: &message.body }),
            now_ms,
            work,
        )
    }
}
