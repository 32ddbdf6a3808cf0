//! Paged listings of exchanges and bindings. A response has the kind of its request.
//!
//! A broker examines a bounded run of rows for each request, and names the row to continue after.
//! A row that exists throughout a listing is therefore listed once, whatever else changes.

use super::stats::{NameFilter, Page, record};
use super::{AmqpDeclaration, Destination, ExchangeSummary};
use crate::names::ExchangeName;

record! {
    /// Selects exchanges or bindings. The default selects all that the user may see in the
    /// connection's virtual host.
    #[derive(Default)]
    TopologyQuery {
        /// Only this exchange, or the bindings whose source it is.
        exchange: Option<ExchangeName>,
        /// Only the bindings to this destination. A listing of exchanges ignores it.
        destination: Option<Destination>,
        /// Only rows that match in an exchange's name, or in a binding's ends or routing key.
        name: NameFilter,
        /// Adds what exists without being stored: the bindings of the default exchange, or the
        /// standard `amq.*` exchanges that nobody has used yet.
        implicit: bool,
        /// The number of rows to skip.
        offset: u32,
        /// The maximum number of rows; `None` for all.
        limit: Option<u32>,
    }
}

record! {
    /// An exchange with its declaration.
    ExchangeDetails {
        /// The name, the options and the policy.
        summary: ExchangeSummary,
        /// Set if it was declared over AMQP and the user has a tag that allows the HTTP API.
        amqp: Option<AmqpDeclaration>,
    }
    with_defaults {}
}

/// The selected rows of one run, with the counts of that run alone, and the key to continue after.
/// The last run has no key.
pub type Scanned<Row, Key> = (Page<Row>, Option<Key>);
