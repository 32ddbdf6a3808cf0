//! The basis of a batch of commands: how far its broker had read the log when it sent the batch.
//! The stream's leader refuses the batch if it lacks any of those records (guarantee G24).
//!
//! The basis is a header of the batch's message, so every release can apply the batch.

use bellwether_protocol::headers::{HeaderValue, Headers, find_header};
use bellwether_protocol::ids::{Epoch, Offset};
use bytes::Bytes;

use crate::Content;

/// Its value is the list `[epoch, end]`.
const HEADER: &str = "basis";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Basis {
    /// The epoch in which the broker's reader last attached.
    pub epoch: Epoch,
    /// The stream offset below which it has received every record.
    pub end: Offset,
}

impl Basis {
    /// A batch from a [`crate::CommandWriter`], with this basis.
    #[must_use]
    pub fn added_to(self, batch: &Content) -> Content {
        let decoded = batch.headers.as_ref().map(Headers::decode).transpose();
        let mut headers = decoded.expect("the writer has encoded them").unwrap_or_default();
        let value = vec![HeaderValue::UInt(self.epoch.0), HeaderValue::UInt(self.end.0)];
        headers.0.insert(HEADER.to_owned(), HeaderValue::List(value));
        let encoded = headers.encode().expect("two short headers are within the limits");
        Content { headers: Some(encoded), ..batch.clone() }
    }

    /// `None` if the batch's broker had read nothing yet, or runs a release before 0.1.5.
    #[must_use]
    pub fn of(headers: &Bytes) -> Option<Basis> {
        let HeaderValue::List(value) = find_header(headers, HEADER)? else { return None };
        let [HeaderValue::UInt(epoch), HeaderValue::UInt(end)] = value[..] else { return None };
        Some(Basis { epoch: Epoch(epoch), end: Offset(end) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Command, CommandWriter, Loader, NodeId};

    #[test]
    fn basis_is_read_back_and_loaders_select_the_same_batches() {
        let basis = Basis { epoch: Epoch(3), end: Offset(70_000) };
        let mut writer = CommandWriter::new(NodeId(1), Epoch(0));
        for (command, is_for_loaders) in
            [(Command::Join { broker: 1 }, true), (Command::Tick, false)]
        {
            writer.push(&command);
            let headers = basis.added_to(&writer.take()[0]).headers.unwrap();
            assert_eq!(Basis::of(&headers), Some(basis));
            assert_eq!(Loader::filter().selects(Some(&headers)), is_for_loaders);
        }
    }
}
