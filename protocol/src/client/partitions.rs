//! Requests about partitioned streams. Any broker answers them.

use bytes::BytesMut;

use super::wire::unknown;
use super::{AmqpDeclaration, QueueOptions};
use crate::frame::FrameError;
use crate::names::ExchangeName;
use crate::partitions::Partition;
use crate::wire::{Items, Reader, Wire, put_variant};

/// The kind of the request, and of the response that lists streams.
pub(super) const PARTITIONS: u8 = 224;

/// A request about partitioned streams.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PartitionsRequest {
    /// Creates a partitioned stream, or the parts that it lacks. Answered with `Done`.
    Declare {
        /// The name of its exchange.
        name: ExchangeName,
        /// Its partitions, in order.
        partitions: Vec<Partition>,
        /// The options of each partition.
        options: Box<QueueOptions>,
        /// The declaration of each partition, which must be that of a stream.
        declaration: AmqpDeclaration,
    },
    /// Deletes the partitions and their exchange. Answered with `Done`.
    Delete(ExchangeName),
    /// Lists this stream alone, if it exists.
    Find(ExchangeName),
    /// Lists a page of the streams that follow this name. An empty page marks the end.
    ListAfter(Option<ExchangeName>),
}

impl Wire for PartitionsRequest {
    fn put(&self, out: &mut BytesMut) {
        match self {
            PartitionsRequest::Declare { name, partitions, options, declaration } => {
                put_variant(out, 1, &[name, partitions, options, declaration]);
            }
            PartitionsRequest::Delete(name) => put_variant(out, 2, &[name]),
            PartitionsRequest::Find(name) => put_variant(out, 3, &[name]),
            PartitionsRequest::ListAfter(name) => put_variant(out, 4, &[name]),
        }
    }

    fn take(reader: &mut Reader) -> Result<Self, FrameError> {
        let mut items = Items::begin(reader)?;
        let kind: u8 = items.next("Partitions.kind")?;
        let request = match kind {
            1 => PartitionsRequest::Declare {
                name: items.next("Partitions.name")?,
                partitions: items.next("Partitions.partitions")?,
                options: items.next("Partitions.options")?,
                declaration: items.next("Partitions.declaration")?,
            },
            2 => PartitionsRequest::Delete(items.next("Partitions.name")?),
            3 => PartitionsRequest::Find(items.next("Partitions.name")?),
            4 => PartitionsRequest::ListAfter(items.next("Partitions.after")?),
            kind => return Err(unknown("request", kind)),
        };
        items.end()?;
        Ok(request)
    }
}
