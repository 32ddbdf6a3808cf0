//! Lists exchanges and bindings, page by page. Falls back to the unpaged requests for an older
//! broker. Their results are complete, because newer features are unavailable while such a broker
//! is in the cluster.

use std::collections::{BTreeMap, HashMap};

use bellwether_protocol::client::stats::Page;
use bellwether_protocol::client::{
    Binding, Destination, ExchangeDetails, ExchangeKind, ExchangeOptions, ExchangeSummary,
    QueueBinding, Request, Response, Scanned, TopologyQuery,
};
use bellwether_protocol::error::ErrorCode;
use bellwether_protocol::names::{ExchangeName, QueueName};

use crate::client::Client;
use crate::error::{CallError, QueryError, unexpected};

/// # Administration: listing exchanges and bindings
impl Client {
    /// Lists all exchanges in the virtual host, sorted by name.
    ///
    /// # Errors
    /// Returns [`QueryError`].
    pub async fn exchanges(&self) -> Result<Vec<ExchangeSummary>, QueryError> {
        if let Some(page) = self.exchange_page(&TopologyQuery::default()).await? {
            return Ok(page.items.into_iter().map(|one| one.summary).collect());
        }
        match self.call_if_supported(Request::DescribeExchanges).await? {
            Some(Response::ExchangeSummaries(exchanges)) => Ok(exchanges),
            Some(other) => Err(unexpected(&other).into()),
            None => self.legacy_exchanges().await,
        }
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
        if let Some(page) = self.exchange_page(&query).await? {
            return Ok(page.items);
        }
        let mut exchanges = self.exchanges().await?;
        exchanges.retain(|one| only.is_none_or(|name| one.name == *name));
        let mut declarations = match self.amqp_exchange_declarations().await {
            // A user without a tag gets no declarations, as in a page.
            Err(QueryError::Refused { code: ErrorCode::AccessRefused, .. }) => BTreeMap::new(),
            listed => listed?,
        };
        let details = exchanges.into_iter().map(|one| {
            let declaration = declarations.remove(&one.name);
            ExchangeDetails::new(one, declaration)
        });
        Ok(details.collect())
    }

    /// The exchanges that `query` selects, sorted by name. `None` if the broker is too old to page.
    ///
    /// # Errors
    /// Returns [`QueryError`], with [`ErrorCode::InvalidOption`] for an invalid filter.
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
        if let Some(page) = self.binding_page(&query).await? {
            return Ok(page.items);
        }
        let mut bindings = self.unpaged_bindings(query.destination).await?;
        bindings.retain(|one| query.exchange.as_ref().is_none_or(|name| one.exchange == *name));
        Ok(bindings)
    }

    /// The bindings that `query` selects, in sorted order. `None` if the broker is too old to page.
    ///
    /// # Errors
    /// Returns [`QueryError`], with [`ErrorCode::InvalidOption`] for an invalid filter.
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
    }

    /// Joins all runs of a listing. Those after the last wanted row add only their counts.
    async fn scan<Row, Key>(
        &self,
        query: &TopologyQuery,
        request: impl Fn(Box<TopologyQuery>, Option<Key>) -> Request,
        run_of: impl Fn(Response) -> Result<Scanned<Row, Key>, QueryError>,
    ) -> Result<Option<Page<Row>>, QueryError> {
        let mut rest = Box::new(query.clone());
        let mut all = Page::default();
        let mut after = None;
        while let Some(response) = self.call_if_supported(request(rest.clone(), after)).await? {
            let (run, next) = run_of(response)?;
            rest.offset = u64::from(rest.offset).saturating_sub(run.filtered) as u32;
            rest.limit = rest.limit.map(|limit| limit.saturating_sub(run.items.len() as u32));
            all.total += run.total;
            all.filtered += run.filtered;
            all.items.extend(run.items);
            if next.is_none() {
                return Ok(Some(all));
            }
            after = next;
        }
        Ok(None)
    }

    async fn unpaged_bindings(
        &self,
        destination: Option<Destination>,
    ) -> Result<Vec<Binding>, QueryError> {
        let request = Request::ListAllBindings { destination: destination.clone() };
        match self.call_if_supported(request).await? {
            Some(Response::AllBindings(bindings)) => Ok(bindings),
            Some(other) => Err(unexpected(&other).into()),
            None => match destination {
                Some(Destination::Exchange(_)) => Ok(Vec::new()),
                Some(Destination::Queue(queue)) => self.legacy_bindings(Some(queue)).await,
                None => self.legacy_bindings(None).await,
            },
        }
    }

    /// Returns `None` if the broker is too old to support the request.
    pub(crate) async fn call_if_supported(
        &self,
        request: Request,
    ) -> Result<Option<Response>, CallError> {
        match self.call(request).await {
            Ok(response) => Ok(Some(response)),
            Err(CallError::Refused(error)) if error.code == ErrorCode::MalformedFrame => Ok(None),
            Err(trouble) => Err(trouble),
        }
    }

    async fn legacy_exchanges(&self) -> Result<Vec<ExchangeSummary>, QueryError> {
        let exchanges = match self.call(Request::ListExchanges).await? {
            Response::Exchanges(exchanges) => exchanges,
            other => return Err(unexpected(&other).into()),
        };
        let mut bindings: HashMap<ExchangeName, u64> = HashMap::new();
        for binding in self.legacy_bindings(None).await? {
            *bindings.entry(binding.exchange).or_default() += 1;
        }
        let summary = |(name, kind): (ExchangeName, ExchangeKind)| {
            let bindings = bindings.get(&name).copied().unwrap_or_default();
            ExchangeSummary {
                name,
                options: ExchangeOptions::from(kind),
                bindings,
                policy: None,
                given_alternate: None,
            }
        };
        Ok(exchanges.into_iter().map(summary).collect())
    }

    async fn legacy_bindings(&self, queue: Option<QueueName>) -> Result<Vec<Binding>, QueryError> {
        match self.call(Request::ListBindings { queue }).await? {
            Response::Bindings(bindings) => {
                let binding = |QueueBinding { exchange, queue, routing_key }| {
                    Binding::of_queue(exchange, queue, routing_key)
                };
                Ok(bindings.into_iter().map(binding).collect())
            }
            other => Err(unexpected(&other).into()),
        }
    }
}
