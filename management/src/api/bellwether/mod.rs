//! Operations that RabbitMQ's API has no route for, under `/api/bellwether`.

mod access;
mod balance;
mod browse;
mod chosen;
mod cluster;
mod dependents;
mod elections;
mod explain;
mod groups;
mod health;
mod moves;
mod partitions;
mod pause;
mod policy_preview;
mod queue_actions;
mod queue_update;
mod routing;
mod scheduled;
mod search;
mod sessions;
mod streams;

use std::time::Duration;

use bellwether_protocol::ids::POSITION_MAX;
use serde::de::DeserializeOwned;

use super::Route;
use super::input::{Fields, Parameters};
use crate::ApiError;

/// How long a read waits for a queue's leader. A page that polls must not hang on it.
const LEADER_TIMEOUT: Duration = Duration::from_secs(8);

/// The most messages that one request may choose or import.
const CHOSEN_MAX: usize = 1_000;

const BASIS_EXAMPLE: &str = "6f0c1a52-5f0e-4c9c-9a0d-0e4d1c1b7a07.3";

pub(super) fn routes() -> Vec<Route> {
    let modules = [
        access::routes(),
        balance::routes(),
        browse::routes(),
        chosen::routes(),
        cluster::routes(),
        dependents::routes(),
        elections::routes(),
        explain::routes(),
        groups::routes(),
        health::routes(),
        moves::routes(),
        pause::routes(),
        policy_preview::routes(),
        queue_actions::routes(),
        queue_update::routes(),
        partitions::routes(),
        routing::routes(),
        scheduled::routes(),
        search::routes(),
        sessions::routes(),
        streams::routes(),
    ];
    modules.into_iter().flatten().collect()
}

/// Awaits a request that changes nothing and that only the leader of `queue` can answer.
async fn from_leader<T, E: Into<ApiError>>(
    queue: &str,
    request: impl Future<Output = Result<T, E>>,
) -> Result<T, ApiError> {
    match tokio::time::timeout(LEADER_TIMEOUT, request).await {
        Ok(answer) => answer.map_err(Into::into),
        Err(_) => Err(ApiError::unavailable(format!(
            "no leader of queue {queue} answered within {} s",
            LEADER_TIMEOUT.as_secs()
        ))),
    }
}

/// Reads a request body strictly: a misspelt limit must not turn into no limit.
fn parse<T: DeserializeOwned>(body: &Fields) -> Result<T, ApiError> {
    T::deserialize(body.json()).map_err(|error| ApiError::bad_request(error.to_string()))
}

/// The distinct `offsets` of a request for chosen messages, in order.
fn chosen_offsets(offsets: &[u64]) -> Result<Vec<u64>, ApiError> {
    let is_valid = (1..=CHOSEN_MAX).contains(&offsets.len())
        && offsets.iter().all(|offset| *offset < POSITION_MAX);
    if !is_valid {
        let reason = format!("'offsets' must list 1 to {CHOSEN_MAX} offsets from a search");
        return Err(ApiError::bad_request(reason));
    }
    let mut offsets = offsets.to_vec();
    offsets.sort_unstable();
    offsets.dedup();
    Ok(offsets)
}

/// The `limit` parameter.
fn limit(parameters: &Parameters, default: u32, max: u32) -> Result<u32, ApiError> {
    let limit = parameters.number("limit")?.map_or(Ok(default), u32::try_from);
    let valid = limit.ok().filter(|limit| (1..=max).contains(limit));
    valid.ok_or_else(|| ApiError::bad_request(format!("'limit' must be 1 to {max}")))
}
