//! What a native connection tells the deduplicating queues that it publishes to.

use std::sync::Arc;

use bellwether_admission::Admission;
use bellwether_cluster::metadata::Catalog;
use bellwether_protocol::deduplication::{RESTORE_PRODUCER_PREFIX, Role, Sender};
use bellwether_protocol::names::ProducerName;
use bellwether_shard::publish::{Dispatch, Publisher};

/// The sender of an attempt, if its queue deduplicates by key.
pub(super) fn sender_of(
    attempt: &Dispatch,
    publisher: &Publisher,
    admission: &Admission,
    catalog: &Catalog,
) -> Option<Arc<Sender>> {
    if catalog.deduplicating(&[attempt.queue]).is_empty() {
        return None;
    }
    let restores = |name: &ProducerName| {
        let own = &name.as_str()[name.owner().len()..];
        let is_of_restore =
            own.starts_with(RESTORE_PRODUCER_PREFIX) && own.ends_with(&attempt.queue.to_string());
        is_of_restore || publisher.has_importer(name)
    };
    let role = match attempt.is_retry {
        _ if attempt.producer.as_ref().is_some_and(restores) => Role::Restore,
        Some(_) => Role::Client,
        None => Role::NativeClient,
    };
    let user = admission.user().map(|user| user.name.clone());
    let sender =
        Sender { role, user, wants_duplicates: attempt.is_retry.is_some(), ..Sender::default() };
    Some(Arc::new(if attempt.is_retry == Some(true) { sender.retrying() } else { sender }))
}
