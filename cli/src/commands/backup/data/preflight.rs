//! The checks before a data restore that depend on the messages, so that a refused restore
//! publishes nothing and a dry run refuses the same.

use std::collections::BTreeMap;

use bellwether_client::{Backlog, Client, Described, DryRun, DryRunAnswer, QueueName};
use bellwether_protocol::message::size_limit_needed;

use super::format::BackupMessage;
use super::now_ms;
use super::progress::Progress;
use super::republish::Route;
use crate::commands::backup::warn_unchecked;
use crate::outcome::Failure;

/// What a broker needs to know about one queue's messages, beyond the queue's trailer.
#[derive(Debug, Default)]
pub struct Totals {
    messages: u64,
    bytes: u64,
    body_bytes: u64,
    size_limit_needed: u64,
    /// Why the first message that cannot be published is invalid.
    invalid: Option<String>,
}

impl Totals {
    pub fn add(&mut self, message: &BackupMessage) {
        let (bytes, body_bytes) = (message.size(), message.body.len());
        // Scheduled messages do not count toward length limits.
        if message.due_ms.is_none_or(|due_ms| due_ms <= now_ms()) {
            self.messages += 1;
            self.bytes += bytes;
            self.body_bytes += body_bytes as u64;
        }
        let needed = size_limit_needed(bytes as usize, body_bytes) as u64;
        self.size_limit_needed = self.size_limit_needed.max(needed);
        if let Err(error) = Route::Publish.message(message) {
            self.invalid.get_or_insert(format!("offset {}: {error}", message.offset));
        }
    }

    /// With `is_begun`, part of the messages is in the queue already, and their space was checked
    /// when the restore began.
    fn backlog(&self, queue: QueueName, is_begun: bool) -> Backlog {
        let Totals { messages, bytes, body_bytes, size_limit_needed, .. } = *self;
        match is_begun {
            true => Backlog { queue, messages: 0, bytes: 0, body_bytes: 0, size_limit_needed },
            false => Backlog { queue, messages, bytes, body_bytes, size_limit_needed },
        }
    }
}

/// Fails if a target queue would refuse or drop any of its messages. Returns the route to each
/// queue that has messages.
pub async fn check(
    client: &Client,
    totals: &BTreeMap<String, Totals>,
    targets: &BTreeMap<String, Described>,
    progress: &Progress,
) -> Result<BTreeMap<String, Route>, Failure> {
    progress.check_writable()?;
    let (mut routes, mut is_supported) = (BTreeMap::new(), true);
    for (name, Described { queue, .. }) in targets {
        let refused =
            |why: &str| Failure::NotDone(format!("nothing was published: queue {name}: {why}"));
        let Some(totals) = totals.get(name) else { continue };
        if let Some(why) = &totals.invalid {
            return Err(refused(why));
        }
        let (in_sync, min_isr) = (queue.in_sync.len(), queue.min_isr);
        if in_sync < usize::from(min_isr) {
            return Err(refused(&format!(
                "it cannot confirm messages with {in_sync} in-sync replicas and min_isr {min_isr}"
            )));
        }
        let route = Route::of(client, &queue.name).await?;
        if route == Route::Import {
            let importer = route.producer(client, name).start().await.map_err(|error| {
                refused(&format!("its messages must be imported with their routing keys: {error}"))
            })?;
            importer.close().await?;
        }
        routes.insert(name.clone(), route);
        let backlog = totals.backlog(queue.name.clone(), progress.queues.contains_key(name));
        match client.dry_run(DryRun::Publish(backlog)).await? {
            DryRunAnswer::Accepted(_) => {}
            DryRunAnswer::Refused(why) => return Err(refused(&why)),
            _ => is_supported = false,
        }
    }
    if !is_supported {
        warn_unchecked();
    }
    Ok(routes)
}
