//! Moving messages to another queue, and redriving dead letters to the queues that they came from.
//!
//! One request works for a bounded time and says where to continue, so a caller can show progress
//! and stop. Each message arrives exactly once, whatever happens between the requests.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::Json;
use bellwether_client::admin::{Basis, BrowsedMessage};
use bellwether_client::{Client, Described, MessageFilter, QueryError, QueueName};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::Instant;

use super::{BASIS_EXAMPLE, chosen_offsets, from_leader, parse};
use crate::api::input::{Fields, Segments};
use crate::api::{Route, scope};
use crate::operations::moving::{
    BATCH_MAX, Chosen, Death, KeptChoice, REASONS, Supervisor, Terms, Transfer,
};
use crate::{ApiError, Caller};

/// A request starts no further batch after this time.
const WORK_TIME: Duration = Duration::from_secs(2);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Order {
    /// For a move.
    destination: Option<String>,
    /// For a redrive.
    reason: Option<String>,
    /// As in a search.
    failure_reason: Option<String>,
    failure_contains: Option<String>,
    /// For a redrive: return the kept messages even to a dead-letter queue.
    #[serde(default)]
    kept: bool,
    /// Lets a full destination drop its oldest messages.
    #[serde(default)]
    displace: bool,
    max: Option<u64>,
    #[serde(default)]
    from: u64,
    until: Option<u64>,
    /// For chosen messages.
    basis: Option<String>,
    offsets: Option<Vec<u64>>,
}

impl Order {
    fn filter(&self) -> MessageFilter {
        let mut filter = MessageFilter::default();
        filter.failure_reason.clone_from(&self.failure_reason);
        filter.failure_contains.clone_from(&self.failure_contains);
        filter
    }

    /// The chosen messages, if the order names any.
    fn choice(&self) -> Result<Option<Choice>, ApiError> {
        let has_range = self.from > 0 || self.until.is_some();
        match (&self.basis, &self.offsets) {
            (None, None) => Ok(None),
            (Some(basis), Some(offsets)) if !has_range => {
                let offsets = chosen_offsets(offsets)?.into_iter().collect();
                Ok(Some(Choice { basis: basis.parse()?, offsets }))
            }
            _ => Err(ApiError::bad_request(
                "chosen messages need 'basis' and 'offsets', and take no range",
            )),
        }
    }
}

struct Choice {
    basis: Basis,
    offsets: BTreeSet<u64>,
}

#[derive(Default, Serialize)]
struct Report {
    /// By destination.
    moved: BTreeMap<String, u64>,
    /// Left in place because their destination does not exist, by destination.
    missing: BTreeMap<String, u64>,
    /// Messages that were either moved or given to a consumer when the leader was lost.
    unknown: u64,
    /// The kept messages that a redrive has left in a dead-letter queue.
    kept_left: u64,
    /// Why the move stopped early.
    error: Option<String>,
    /// The `from` of the next request, unless the move is over.
    next: Option<u64>,
    /// The `until` of the next request. It excludes messages that arrive meanwhile.
    until: Option<u64>,
}

pub(super) fn routes() -> Vec<Route> {
    let report = json!({
        "moved": { "orders": 1000 }, "missing": {}, "unknown": 0, "error": "queue orders is full",
        "kept_left": 0, "next": 1001, "until": 5000,
    });
    let moves = "Move ready messages to another queue: either the chosen `offsets`, or a range. \
                 Repeat a range with `from` = `next` until that is null";
    let redrives = "Return dead letters to the queues that they came from; repeat like a move";
    vec![
        Route::post("/api/bellwether/queues/{vhost}/{name}/move", move_to, moves)
            .body(
                json!({
                    "destination": "orders", "max": 10, "from": 0, "until": 5000,
                    "failure_reason": "the carrier is down", "failure_contains": "carrier",
                    "basis": BASIS_EXAMPLE, "offsets": [7], "displace": false,
                }),
                &["destination"],
            )
            .returns(report.clone()),
        Route::post("/api/bellwether/queues/{vhost}/{name}/redrive", redrive, redrives)
            .body(
                json!({
                    "reason": "rejected", "kept": false, "max": 10, "from": 0, "until": 5000,
                    "failure_reason": "the carrier is down", "failure_contains": "carrier",
                    "basis": BASIS_EXAMPLE, "offsets": [7], "displace": false,
                }),
                &[],
            )
            .returns(report),
    ]
}

async fn move_to(caller: Caller, path: Segments, body: Fields) -> Result<Json<Report>, ApiError> {
    let (name, order): (_, Order) = (path.get("name"), parse(&body)?);
    let (Some(to), None, false) = (&order.destination, &order.reason, order.kept) else {
        return Err(ApiError::bad_request(
            "a move needs a destination, and takes no reason or kept",
        ));
    };
    if *to == name {
        return Err(ApiError::bad_request("the destination must differ from the source queue"));
    }
    let (client, to) = (scope::client(&caller, &path).await?, QueueName::new(to)?);
    from_leader(to.as_str(), client.describe(&to)).await?;
    run(&client, name, &order, KeptChoice::Leave, |_| Some(to.clone())).await
}

async fn redrive(caller: Caller, path: Segments, body: Fields) -> Result<Json<Report>, ApiError> {
    let (name, order): (_, Order) = (path.get("name"), parse(&body)?);
    let reason = order.reason.as_deref();
    if order.destination.is_some() || reason.is_some_and(|reason| !REASONS.contains(&reason)) {
        return Err(ApiError::bad_request(format!(
            "a redrive takes no destination, and its reason is one of {}",
            REASONS.join(", ")
        )));
    }
    let origin = |message: &BrowsedMessage| {
        let death = Death::of(&message.headers().ok()?, false)?;
        let is_wanted = reason.is_none_or(|reason| reason == death.reason);
        (is_wanted && death.queue.as_str() != name).then_some(death.queue)
    };
    // A range names chosen messages, or continues a request that has taken the kept ones.
    let is_whole_queue = order.from == 0 && order.until.is_none() && order.offsets.is_none();
    let is_filtered = reason.is_some() || order.filter() != MessageFilter::default();
    let with_kept = !is_filtered && is_whole_queue;
    let kept = match (with_kept, order.kept) {
        (true, true) => KeptChoice::Return,
        (true, false) => KeptChoice::ReturnUnlessGivenUp,
        (false, false) => KeptChoice::Leave,
        (false, true) => return Err(ApiError::bad_request("'kept' takes no reason and no range")),
    };
    run(&scope::client(&caller, &path).await?, name, &order, kept, origin).await
}

async fn run(
    client: &Client,
    source: &str,
    order: &Order,
    kept: KeptChoice,
    destination: impl Fn(&BrowsedMessage) -> Option<QueueName>,
) -> Result<Json<Report>, ApiError> {
    let filter = order.filter();
    let destination = |one: &BrowsedMessage| destination(one).filter(|_| filter.matches(one));
    let choice = order.choice()?;
    if let Some(Choice { basis, .. }) = &choice {
        // Refuses an outdated basis before any message has moved.
        let offsets = order.offsets.as_deref().unwrap_or_default();
        from_leader(source, client.count_removable(source, *basis, offsets)).await?;
    }
    let mover = from_leader(source, client.consumer(source).mover()).await?;
    let has_one_destination = order.destination.is_some();
    let terms = Terms { max: order.max, displace: order.displace, has_one_destination };
    let source_name = QueueName::new(source)?;
    let mut transfer = Transfer::new(client, &source_name, mover, terms, Request);
    let mut report = Report::default();
    let mut outcome = match choice {
        Some(choice) => move_choice(client, &mut transfer, source, choice, destination).await,
        None => scan(client, &mut transfer, source, order, destination, &mut report).await,
    };
    if outcome.is_ok() {
        outcome = transfer.finish(kept).await;
    }
    let Transfer { mover, tally, .. } = transfer;
    mover.close().await;
    match outcome {
        Err(error) if tally.moved.is_empty() && tally.unknown == 0 && report.next.is_none() => {
            return Err(error);
        }
        // An error status would claim that nothing was done (G11).
        Err(error) => report.error = Some(error.reason),
        Ok(()) => {}
    }
    report.moved = by_name(tally.moved);
    report.missing = by_name(tally.missing);
    report.unknown = tally.unknown;
    report.kept_left = tally.kept_left;
    Ok(Json(report))
}

/// Reads the chosen messages first, because their sizes decide how many fit.
async fn move_choice(
    client: &Client,
    transfer: &mut Transfer<'_, Request>,
    source: &str,
    choice: Choice,
    destination: impl Fn(&BrowsedMessage) -> Option<QueueName>,
) -> Result<(), ApiError> {
    let mut filter = MessageFilter::default();
    filter.offsets = Some(choice.offsets);
    let mut search = client.search(source, filter)?.based_on(choice.basis);
    let mut chosen = Vec::new();
    while let Some(page) = from_leader(source, search.next_page(u64::MAX)).await? {
        chosen.extend(
            page.matches.iter().filter_map(|one| Some(Chosen::new(one, destination(one)?))),
        );
    }
    transfer.mover.set_basis(choice.basis);
    transfer.move_chosen(chosen).await
}

/// Moves messages oldest first. If time runs out, it notes in `report` where to continue.
async fn scan(
    client: &Client,
    transfer: &mut Transfer<'_, Request>,
    source: &str,
    order: &Order,
    destination: impl Fn(&BrowsedMessage) -> Option<QueueName>,
    report: &mut Report,
) -> Result<(), ApiError> {
    let stop_at = Instant::now() + WORK_TIME;
    let browser = client.browse(source)?.starting_at(order.from);
    let mut browser = browser.page_messages(BATCH_MAX as u32);
    while let Some(page) = from_leader(source, browser.next_page()).await? {
        let until = order.until.or(browser.until()).unwrap_or(u64::MAX);
        report.until = Some(until);
        if let Some(basis) = browser.basis() {
            transfer.mover.set_basis(basis);
        }
        let wanted = page.iter().filter(|message| message.offset() < until);
        let chosen = wanted.filter_map(|one| Some(Chosen::new(one, destination(one)?)));
        transfer.move_chosen(chosen.collect()).await?;
        if transfer.has_reached_max() || browser.next_offset() >= until {
            break;
        }
        if Instant::now() >= stop_at {
            report.next = Some(browser.next_offset());
            break;
        }
    }
    Ok(())
}

fn by_name(counts: BTreeMap<QueueName, u64>) -> BTreeMap<String, u64> {
    counts.into_iter().map(|(queue, messages)| (queue.to_string(), messages)).collect()
}

/// An HTTP request moves at full speed, and never abandons a batch.
struct Request;

impl Supervisor for Request {
    type Error = ApiError;

    async fn ask<T>(
        &mut self,
        queue: &QueueName,
        question: impl Future<Output = Result<T, QueryError>>,
    ) -> Result<T, ApiError> {
        from_leader(queue.as_str(), question).await
    }

    async fn commit<T>(&mut self, request: impl Future<Output = T>) -> Result<T, ApiError> {
        Ok(request.await)
    }

    async fn after_batch(&mut self, _moved: u64) -> Result<(), ApiError> {
        Ok(())
    }

    fn batch_size(&self) -> usize {
        BATCH_MAX
    }

    fn full(destination: &Described) -> ApiError {
        let name = &destination.queue.name;
        ApiError::bad_request(format!(
            "queue {name} is full, so the other messages were left in place"
        ))
    }

    fn stopped(why: String) -> ApiError {
        ApiError::bad_request(why)
    }
}
