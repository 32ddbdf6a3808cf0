//! The arguments of `basic.consume` on a stream.

use bellwether_protocol::stream::{ReadTerms, StreamFilter, StreamPosition};

use super::Lookup;
use crate::{Exception, Field, Table};

/// The consumer argument that says where to start, and the header that holds a message's offset.
pub(crate) const OFFSET: &str = "x-stream-offset";
const FILTER: &str = "x-stream-filter";
const CURSOR: &str = "x-stream-cursor";

/// What a reader with the id `reader` asks for.
pub fn read_terms(arguments: &Table, reader: u64) -> Result<ReadTerms, Exception> {
    let arguments = Lookup { table: arguments, subject: &"consumer" };
    let expected = "first, last, next, an offset, a timestamp or an interval such as 7D";
    let filter = StreamFilter {
        values: arguments
            .typed(FILTER, "a string or an array of strings", strings)?
            .unwrap_or_default(),
        match_unfiltered: arguments.boolean("x-stream-match-unfiltered")?.unwrap_or(false),
    };
    Ok(ReadTerms {
        reader,
        start: arguments.typed(OFFSET, expected, position)?.unwrap_or_default(),
        filter,
        cursor: arguments.parsed(CURSOR)?,
        progress: None,
        selector: None,
        member: None,
    })
}

/// Refuses the arguments that only a stream can honour.
pub fn check_not_reading(arguments: &Table) -> Result<(), Exception> {
    let arguments = Lookup { table: arguments, subject: &"consumer" };
    let found = [OFFSET, CURSOR].into_iter().find(|name| arguments.table.get(name).is_some());
    found.map_or(Ok(()), |name| Err(arguments.invalid(name, "the queue is not a stream")))
}

fn position(field: &Field) -> Option<StreamPosition> {
    if let Field::Timestamp(seconds) = field {
        return Some(StreamPosition::Time(seconds.saturating_mul(1_000)));
    }
    // A negative number means the first message. As in RabbitMQ, a string is never a number.
    let number =
        field.as_integer().map(|offset| StreamPosition::Offset(offset.max(0).cast_unsigned()));
    let text =
        || field.as_str()?.parse().ok().filter(|it| !matches!(it, StreamPosition::Offset(_)));
    number.or_else(text)
}

fn strings(field: &Field) -> Option<Vec<String>> {
    let values = match field {
        Field::Array(values) => values.as_slice(),
        one => std::slice::from_ref(one),
    };
    values.iter().map(|value| value.as_str().map(str::to_owned)).collect()
}
