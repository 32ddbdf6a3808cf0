//! Requests about partitioned streams. Any broker answers them.

use super::{AmqpDeclaration, QueueOptions};
use crate::names::ExchangeName;
use crate::partitions::Partition;
use crate::wire::wire_table;

wire_table! {
    /// A request about partitioned streams.
    pub enum PartitionsRequest("partitions step") {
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
        } = 1;
        /// Deletes the partitions and their exchange. Answered with `Done`.
        Delete(name: ExchangeName) = 2;
        /// Lists this stream alone, if it exists.
        Find(name: ExchangeName) = 3;
        /// Lists a page of the streams that follow this name. An empty page marks the end.
        ListAfter(after: Option<ExchangeName>) = 4;
    }
}
