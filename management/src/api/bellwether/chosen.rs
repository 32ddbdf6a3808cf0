//! Exporting and removing the messages that a search has found, and publishing an export again.

use std::sync::Arc;

use axum::Json;
use bellwether_client::admin::Basis;
use bellwether_client::{Message, MessageFilter, Outcome, Producer, PublishError};
use serde::Deserialize;
use serde_json::json;
use tokio::sync::Semaphore;

use super::{BASIS_EXAMPLE, CHOSEN_MAX, chosen_offsets, from_leader, parse};
use crate::api::input::{Fields, Segments};
use crate::api::{Answer, Route, scope};
use crate::operations::export::{ADDRESS_WARNING, Keeps, from_line, producer_into, to_line};
use crate::operations::removal::{Removal, remove_each};
use crate::{ApiError, Caller};

/// An export reads no further page once it has this many bytes.
const EXPORT_BYTES_MAX: usize = 4 * 1024 * 1024;

/// How many exports may collect messages at once. The others wait.
const EXPORTS_MAX: usize = 2;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Choice {
    basis: String,
    offsets: Vec<u64>,
    #[serde(default)]
    dry_run: bool,
    #[serde(default)]
    list_removed: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Import {
    lines: String,
    /// The number of the first line in its file, for errors.
    first_line: Option<u32>,
    #[serde(default)]
    dry_run: bool,
}

/// What became of the messages of an import.
#[derive(Default)]
struct Sent {
    stored: u64,
    /// Confirmed, but dropped for their deduplication key.
    duplicates: u64,
    failures: Vec<PublishError>,
}

pub(super) fn routes() -> Vec<Route> {
    let turns = Arc::new(Semaphore::new(EXPORTS_MAX));
    let export = move |caller, path, body| export(caller, path, body, Arc::clone(&turns));
    let lines = "{\"format\":1,\"exchange\":\"\",\"routing_key\":\"orders\",\"body\":\"a\"}\n";
    let exporting = "Read chosen messages in full; repeat with the offsets from `next` on";
    let importing =
        "Publish up to 1,000 lines of an export to this queue, or check them with `dry_run`";
    let removing = "Remove chosen messages that no consumer holds, or count them with `dry_run`";
    let required = &["basis", "offsets"];
    vec![
        Route::post("/api/bellwether/queues/{vhost}/{name}/export", export, exporting)
            .body(json!({ "basis": BASIS_EXAMPLE, "offsets": [7, 9] }), required)
            .returns(json!({ "lines": lines, "exported": 1, "next": 9 })),
        Route::post("/api/bellwether/queues/{vhost}/{name}/import", import, importing)
            .body(json!({ "lines": lines, "first_line": 1001, "dry_run": false }), &["lines"])
            .returns(json!({ "published": 1, "duplicates": 0, "unknown": 0, "error": "text", "warning": "text" })),
        Route::post("/api/bellwether/queues/{vhost}/{name}/remove", remove, removing)
            .body(json!({ "basis": BASIS_EXAMPLE, "offsets": [7, 9], "dry_run": true, "list_removed": true }), required)
            .returns(json!({ "removed": 1, "skipped": 1, "dry_run": true, "removed_offsets": [7] })),
    ]
}

async fn export(caller: Caller, path: Segments, body: Fields, turns: Arc<Semaphore>) -> Answer {
    let name = path.get("name");
    let choice: Choice = parse(&body)?;
    let basis: Basis = choice.basis.parse()?;
    let mut filter = MessageFilter::default();
    filter.offsets = Some(chosen_offsets(&choice.offsets)?.into_iter().collect());
    let client = scope::client(&caller, &path).await?;
    let mut search = client.search(name, filter)?.strictly_based_on(basis);
    let _turn = turns.acquire().await.expect("the semaphore is never closed");
    let mut lines = String::new();
    let mut exported = 0;
    while lines.len() < EXPORT_BYTES_MAX {
        let Some(page) = from_leader(name, search.next_page(u64::MAX)).await? else { break };
        exported += page.matches.len();
        lines.extend(page.matches.iter().map(|message| to_line(name, message)));
    }
    let next = search.remaining().map(|remaining| remaining.start);
    let mut answer = json!({ "exported": exported, "next": next });
    answer["lines"] = lines.into();
    Ok(Json(answer))
}

async fn remove(caller: Caller, path: Segments, body: Fields) -> Answer {
    let name = path.get("name");
    let choice: Choice = parse(&body)?;
    let basis: Basis = choice.basis.parse()?;
    let offsets = chosen_offsets(&choice.offsets)?;
    let client = scope::client(&caller, &path).await?;
    if choice.list_removed && !choice.dry_run {
        let Removal { removed, kept, error } = remove_each(&client, name, basis, &offsets).await;
        return match error {
            Some(error) if kept.len() == offsets.len() => Err(error.into()),
            Some(error) => Err(ApiError::outcome_unknown(format!("some may be removed: {error}"))),
            None => Ok(Json(json!({
                "removed": removed.len(), "skipped": kept.len(), "dry_run": false,
                "removed_offsets": removed,
            }))),
        };
    }
    let removed = match choice.dry_run {
        true => from_leader(name, client.count_removable(name, basis, &offsets)).await?,
        false => client.remove_messages(name, basis, &offsets).await?,
    };
    let skipped = (offsets.len() as u64).saturating_sub(removed);
    Ok(Json(json!({ "removed": removed, "skipped": skipped, "dry_run": choice.dry_run })))
}

async fn import(caller: Caller, path: Segments, body: Fields) -> Answer {
    let client = scope::client(&caller, &path).await?;
    let (builder, keeps) = producer_into(&client, path.get("name")).await?;
    let Import { lines, first_line, dry_run } = parse(&body)?;
    let messages = read_lines(&lines, first_line.unwrap_or(1), keeps)?;
    let Sent { stored, duplicates, failures } = match dry_run {
        true => Sent::default(),
        false => send_all(&builder.fail_fast().start().await?, messages).await,
    };
    let unknown = failures.iter().filter(|error| error.outcome() == Outcome::Unknown).count();
    let error = match failures.into_iter().next() {
        Some(error) if stored + duplicates == 0 && unknown == 0 => return Err(error.into()),
        // An error status would claim that nothing was done (G11).
        first => first.map(|error| error.to_string()),
    };
    let warning = (keeps == Keeps::Nothing).then_some(ADDRESS_WARNING);
    Ok(Json(json!({
        "published": stored, "duplicates": duplicates, "unknown": unknown, "error": error,
        "warning": warning,
    })))
}

fn read_lines(text: &str, first_line: u32, keeps: Keeps) -> Result<Vec<Message>, ApiError> {
    if text.lines().nth(CHOSEN_MAX).is_some() {
        let reason = format!("one request imports at most {CHOSEN_MAX} lines; split the file");
        return Err(ApiError::bad_request(reason));
    }
    let mut messages = Vec::new();
    for (number, line) in (u64::from(first_line)..).zip(text.lines()) {
        messages.extend(from_line(number, line.as_bytes(), keeps).map_err(ApiError::bad_request)?);
    }
    Ok(messages)
}

/// Sends until the producer refuses a message.
async fn send_all(producer: &Producer, messages: Vec<Message>) -> Sent {
    let mut receipts = Vec::new();
    let mut refusal = None;
    for message in messages {
        match producer.send(message).await {
            Ok(receipt) => receipts.push(receipt),
            Err(error) => {
                refusal = Some(error);
                break;
            }
        }
    }
    let mut sent = Sent::default();
    for receipt in receipts {
        match receipt.confirmation().await {
            Ok(confirmation) if confirmation.is_duplicate => sent.duplicates += 1,
            Ok(_) => sent.stored += 1,
            Err(error) => sent.failures.push(error),
        }
    }
    sent.failures.extend(refusal);
    sent
}
