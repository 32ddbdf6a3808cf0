//! Removing chosen messages so that each one's outcome is known. A saved copy of a message that was
//! not removed must not be published again.

use bellwether_client::admin::Basis;
use bellwether_client::{Client, Outcome, PurgeError};
use bellwether_protocol::ids::Offset;
use futures::future::join_all;

/// The removals that are under way at once. They share their commits.
const CONCURRENCY: usize = 64;

/// The offsets that a removal has removed, and those that it has left alone.
#[derive(Debug, Default)]
pub struct Removal {
    pub removed: Vec<u64>,
    /// A consumer held these, they were gone, or the removal failed before it reached them.
    pub kept: Vec<u64>,
    /// Why the removal ended early. Offsets in neither list have an unknown outcome.
    pub error: Option<PurgeError>,
}

/// Removes the messages at the ascending `offsets`. A leader only counts what it removes, so each
/// needs a request of its own unless no consumer can take one meanwhile.
pub async fn remove_each(client: &Client, queue: &str, basis: Basis, offsets: &[u64]) -> Removal {
    // A query that fails here fails again below, where it is reported.
    let is_undisturbed = offsets.len() > CONCURRENCY
        && client.describe(queue).await.is_ok_and(|queue| queue.counts.consumers == 0)
        && (client.count_removable(queue, basis, offsets).await)
            .is_ok_and(|count| count == offsets.len() as u64);
    match is_undisturbed {
        true => remove_together(client, queue, basis, offsets).await,
        false => remove_singly(client, queue, basis, offsets).await,
    }
}

async fn remove_together(client: &Client, queue: &str, basis: Basis, offsets: &[u64]) -> Removal {
    let count = match client.remove_messages(queue, basis, offsets).await {
        Ok(count) if count == offsets.len() as u64 => {
            return Removal { removed: offsets.to_vec(), ..Removal::default() };
        }
        Ok(count) => count,
        Err(error) => {
            let is_unknown = error.outcome() == Outcome::Unknown;
            let kept = if is_unknown { Vec::new() } else { offsets.to_vec() };
            return Removal { removed: Vec::new(), kept, error: Some(error) };
        }
    };
    // A consumer has just arrived. The messages that it holds are still there.
    let mut removal = Removal::default();
    for offset in offsets {
        match client.peek(queue, Offset(*offset)).await {
            Ok(Some(_)) => removal.kept.push(*offset),
            Ok(None) | Err(_) => removal.removed.push(*offset),
        }
    }
    if removal.removed.len() as u64 != count {
        removal.removed.clear();
        let text = "a consumer took some of the messages while the others were removed";
        removal.error = Some(PurgeError::Unknown { message: text.to_owned() });
    }
    removal
}

async fn remove_singly(client: &Client, queue: &str, basis: Basis, offsets: &[u64]) -> Removal {
    let mut removal = Removal::default();
    for some in offsets.chunks(CONCURRENCY) {
        if removal.error.is_some() {
            removal.kept.extend(some);
            continue;
        }
        let mut requests = Vec::new();
        for offset in some {
            requests.push(client.remove_messages(queue, basis, std::slice::from_ref(offset)));
        }
        for (offset, answer) in some.iter().zip(join_all(requests).await) {
            match answer {
                Ok(0) => removal.kept.push(*offset),
                Ok(_) => removal.removed.push(*offset),
                Err(error) if error.outcome() == Outcome::Unknown => removal.error = Some(error),
                Err(error) => {
                    removal.kept.push(*offset);
                    removal.error.get_or_insert(error);
                }
            }
        }
    }
    removal
}
