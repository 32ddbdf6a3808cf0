//! Filtered pages of exchanges and bindings. Each request copies a run of keys from the catalog, so
//! that no user's pattern runs under the catalog's lock.

use bellwether_protocol::client::stats::Page;
use bellwether_protocol::client::{
    AmqpDeclaration, Binding, ExchangeDetails, Scanned, TopologyQuery,
};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::names::{ExchangeName, VirtualHost};

use super::filter::Matcher;
use super::size::{PAGE_BYTES_MAX, Size};
use crate::auth::Rights;
use crate::metadata::Catalog;

/// The keys copied per acquisition of the catalog's lock: a fraction of a millisecond.
const RUN_KEYS: usize = 2_000;

/// One request for a run of exchanges or bindings.
pub struct Scan<'a> {
    catalog: &'a Catalog,
    host: &'a VirtualHost,
    rights: &'a Rights,
    query: &'a TopologyQuery,
    matcher: Matcher,
}

/// Consecutive keys that the user may see.
struct Run<Key> {
    keys: Vec<Key>,
    is_last: bool,
}

impl<'a> Scan<'a> {
    /// # Errors
    /// The name filter is invalid.
    pub fn new(
        catalog: &'a Catalog,
        host: &'a VirtualHost,
        rights: &'a Rights,
        query: &'a TopologyQuery,
    ) -> Result<Scan<'a>, ErrorBody> {
        Ok(Scan { catalog, host, rights, query, matcher: Matcher::new(&query.name)? })
    }

    /// The next bindings whose source and destination the user may both see.
    pub async fn bindings(&self, after: Option<Binding>) -> Scanned<Binding, Binding> {
        let read = |after: Option<&Binding>| {
            self.catalog.bindings_after(self.host, self.query, after, RUN_KEYS)
        };
        let is_visible =
            |one: &Binding| self.sees(&one.exchange) && self.rights.can_see(one.destination.name());
        let matches = |one: &Binding| {
            let names = [one.exchange.as_str(), one.destination.name(), one.routing_key.as_str()];
            names.into_iter().any(|name| self.matcher.matches(name))
        };
        let run = Run::read(after, read, is_visible).await;
        run.select(self.query, matches, |one| Some(one.clone()))
    }

    /// The next exchanges that the user may see.
    pub async fn exchanges(
        &self,
        after: Option<ExchangeName>,
    ) -> Scanned<ExchangeDetails, ExchangeName> {
        let read = |after: Option<&ExchangeName>| {
            self.catalog.exchange_names(self.host, self.query, after, RUN_KEYS)
        };
        let run = Run::read(after, read, |name| self.sees(name)).await;
        run.select(
            self.query,
            |name| self.matcher.matches(name.as_str()),
            |name| self.details(name),
        )
    }

    fn sees(&self, exchange: &ExchangeName) -> bool {
        exchange.is_default() || self.rights.can_see(exchange.as_str())
    }

    /// `None` if the exchange has just been deleted.
    fn details(&self, name: &ExchangeName) -> Option<ExchangeDetails> {
        let declared = self.catalog.find_exchange(self.host, name).and_then(|(_, amqp)| amqp);
        let amqp = declared.filter(|_| self.rights.sees_declarations()).map(|amqp| {
            let arguments = serde_json::Value::Object(amqp.arguments).to_string();
            AmqpDeclaration { durable: amqp.durable, arguments }
        });
        Some(ExchangeDetails::new(self.catalog.exchange_summary(self.host, name)?, amqp))
    }
}

impl<Key: Clone> Run<Key> {
    /// Reads on until a key is visible, because the client is told the key to continue after.
    async fn read(
        mut after: Option<Key>,
        read: impl Fn(Option<&Key>) -> Vec<Key>,
        is_visible: impl Fn(&Key) -> bool,
    ) -> Run<Key> {
        loop {
            let mut keys = read(after.as_ref());
            let is_last = keys.len() < RUN_KEYS;
            after = keys.last().cloned();
            keys.retain(&is_visible);
            if is_last || !keys.is_empty() {
                return Run { keys, is_last };
            }
            tokio::task::yield_now().await;
        }
    }

    /// Counts the keys, and builds the rows within the query's offset and limit.
    fn select<Row: Size>(
        mut self,
        query: &TopologyQuery,
        matches: impl Fn(&Key) -> bool,
        row_of: impl Fn(&Key) -> Option<Row>,
    ) -> Scanned<Row, Key> {
        let limit = query.limit.unwrap_or(u32::MAX) as usize;
        let mut page = Page::default();
        let mut bytes = 0;
        for key in &self.keys {
            page.total += 1;
            if !matches(key) {
                continue;
            }
            page.filtered += 1;
            let is_wanted = page.filtered > u64::from(query.offset) && page.items.len() < limit;
            if is_wanted && let Some(row) = row_of(key) {
                bytes += row.size();
                page.items.push(row);
            }
            if bytes >= PAGE_BYTES_MAX {
                return (page, Some(key.clone()));
            }
        }
        (page, self.keys.pop().filter(|_| !self.is_last))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: usize = 3 * RUN_KEYS;

    async fn run(after: Option<usize>, is_visible: fn(&usize) -> bool) -> Run<usize> {
        let read =
            |after: Option<&usize>| (after.map_or(0, |key| key + 1)..KEYS).take(RUN_KEYS).collect();
        Run::read(after, read, is_visible).await
    }

    #[tokio::test]
    async fn the_key_to_continue_after_is_never_a_hidden_one() {
        const VISIBLE: usize = RUN_KEYS + 7;
        for (after, expected) in [(None, Some(VISIBLE)), (Some(VISIBLE), None)] {
            let run = run(after, |key| *key == VISIBLE).await;
            let (page, next) = run.select(&TopologyQuery::default(), |_| true, |key| Some(*key));
            assert_eq!(page.total, u64::from(expected.is_some()));
            assert_eq!((page.items, next), (Vec::from_iter(expected), expected));
        }
    }

    #[tokio::test]
    async fn large_rows_end_a_run_early_even_if_it_is_the_last() {
        let run = run(Some(KEYS - 10), |_| true).await;
        let large = |_: &usize| Some(PAGE_BYTES_MAX / 2);
        let (page, next) = run.select(&TopologyQuery::default(), |_| true, large);
        assert_eq!((page.items.len(), page.total, next), (2, 2, Some(KEYS - 8)));
    }
}
