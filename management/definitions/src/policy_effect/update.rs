//! What an update of one queue's declaration would destroy.

use bellwether_client::Client;
use bellwether_options::{Update, key};

use super::{Additions, DeclaredQueue, DropLimits, Loss, ReadError, Situation};

impl Loss {
    /// `after` is the result of applying `update` to `before`. If the cluster does not answer, the
    /// loss is unknown, because the update may be what an incident needs.
    pub async fn of_update(
        client: &Client,
        update: &Update,
        before: DeclaredQueue<'_>,
        after: DeclaredQueue<'_>,
    ) -> Loss {
        // These two can also turn on a limit that a policy sets.
        let may_tighten = update.has(key::OVERFLOW)
            || update.has(key::DEAD_LETTER_EXCHANGE)
            || DropLimits::of(after, &[]).is_tighter_than(&DropLimits::of(before, &[]))
            || lowers_a_length(update, before, after);
        if !may_tighten {
            return Loss::default();
        }
        estimate(client, after).await.unwrap_or_else(|error| Loss {
            is_unknown: true,
            warnings: vec![format!("it is unknown whether this drops messages: {error}")],
            ..Loss::default()
        })
    }
}

/// Whether a length limit becomes lower. On a quorum queue that refuses publishes, a policy's
/// `overflow` can make it drop messages.
fn lowers_a_length(update: &Update, before: DeclaredQueue<'_>, after: DeclaredQueue<'_>) -> bool {
    let limit =
        |queue: DeclaredQueue<'_>, key| queue.declaration().settings.count(key).unwrap_or(u64::MAX);
    let mut lengths = [key::MAX_LENGTH, key::MAX_BYTES].into_iter();
    lengths.any(|key| update.has(key) && limit(after, key) < limit(before, key))
}

async fn estimate(client: &Client, updated: DeclaredQueue<'_>) -> Result<Loss, ReadError> {
    let situation = Situation::read(client).await?;
    let mut changes = situation.changes(&situation.rules, |_| false);
    for change in changes.iter_mut().filter(|it| it.queue.summary.name == *updated.name) {
        change.after = DropLimits::of(updated, &situation.rules);
    }
    Ok(Loss::estimate(client, &changes, &Additions::default()).await?)
}
