//! Lists exchanges and bindings, page by page.

use bellwether_protocol::client::stats::Page;
use bellwether_protocol::client::{
    Binding, Destination, ExchangeDetails, ExchangeSummary, Request, Response, Scanned,
    TopologyQuery,
};
use bellwether_protocol::names::{ExchangeName, QueueName};

use crate::client::Client;
use crate::error::{QueryError, unexpected};

/// # Administration: listing exchanges and bindings
impl Client {
    /// Lists all exchanges in the virtual host, sorted by name.
    ///
    /// # Errors
    /// Returns [`QueryError`].
    pub async fn exchanges(&self) -> Result<Vec<ExchangeSummary>, QueryError> {
        Ok(self.exchange_details(None).await?.into_iter().map(|one| one.summary).collect())
    }

    /// Lists all exchanges with their declarations, sorted by name, or `only` one if it exists.
    ///
    /// # Errors
    /// Returns [`QueryError`].
    pub async fn exchange_details(
        &self,
        only: Option<&ExchangeName>,
    ) -> Result<Vec<ExchangeDetails>, QueryError> {
        let mut query = TopologyQuery::default();
        query.exchange = only.cloned();
        Ok(self.exchange_page(&query).await?.unwrap_or_default().items)
    }

    /// The exchanges that `query` selects, sorted by name. The result is never `None`.
    ///
    /// # Errors
    /// Returns [`QueryError`], with [`InvalidOption`](crate::ErrorCode::InvalidOption) for an invalid filter.
    pub async fn exchange_page(
        &self,
        query: &TopologyQuery,
    ) -> Result<Option<Page<ExchangeDetails>>, QueryError> {
        let request = |query, after| Request::ScanExchanges { query, after };
        self.scan(query, request, |response| match response {
            Response::ScannedExchanges(run) => Ok(*run),
            other => Err(unexpected(&other).into()),
        })
        .await
        .map(Some)
    }

    /// Lists all bindings in the virtual host, or only those of `queue`.
    ///
    /// # Errors
    /// Returns [`QueryError`].
    pub async fn bindings(&self, queue: Option<&str>) -> Result<Vec<Binding>, QueryError> {
        let queue = queue.map(QueueName::new).transpose()?;
        self.bindings_to(queue.map(Destination::Queue)).await
    }

    /// Lists all bindings in the virtual host, or only those to `destination`, in sorted order.
    ///
    /// # Errors
    /// Returns [`QueryError`].
    pub async fn bindings_to(
        &self,
        destination: Option<Destination>,
    ) -> Result<Vec<Binding>, QueryError> {
        self.bindings_between(None, destination).await
    }

    /// Lists the bindings from `source` to `destination`, in sorted order. `None` stands for any.
    ///
    /// # Errors
    /// Returns [`QueryError`].
    pub async fn bindings_between(
        &self,
        source: Option<ExchangeName>,
        destination: Option<Destination>,
    ) -> Result<Vec<Binding>, QueryError> {
        let mut query = TopologyQuery::default();
        (query.exchange, query.destination) = (source, destination);
        Ok(self.binding_page(&query).await?.unwrap_or_default().items)
    }

    /// The bindings that `query` selects, in sorted order. The result is never `None`.
    ///
    /// # Errors
    /// Returns [`QueryError`], with [`InvalidOption`](crate::ErrorCode::InvalidOption) for an invalid filter.
    pub async fn binding_page(
        &self,
        query: &TopologyQuery,
    ) -> Result<Option<Page<Binding>>, QueryError> {
        let request =
            |query, after: Option<_>| Request::ScanBindings { query, after: after.map(Box::new) };
        self.scan(query, request, |response| match response {
            Response::ScannedBindings(run) => Ok(*run),
            other => Err(unexpected(&other).into()),
        })
        .await
        .map(Some)
    }

    /// Joins all runs of a listing. Those after the last wanted row add only their counts.
    async fn scan<Row, Key>(
        &self,
        query: &TopologyQuery,
        request: impl Fn(Box<TopologyQuery>, Option<Key>) -> Request,
        run_of: impl Fn(Response) -> Result<Scanned<Row, Key>, QueryError>,
    ) -> Result<Page<Row>, QueryError> {
        let mut rest = Box::new(query.clone());
        let mut all = Page::default();
        let mut after = None;
        loop {
            let (run, next) = run_of(self.call(request(rest.clone(), after)).await?)?;
            rest.offset = u64::from(rest.offset).saturating_sub(run.filtered) as u32;
            rest.limit = rest.limit.map(|limit| limit.saturating_sub(run.items.len() as u32));
            all.total += run.total;
            all.filtered += run.filtered;
            all.items.extend(run.items);
            if next.is_none() {
                return Ok(all);
            }
            after = next;
        }
    }
}
