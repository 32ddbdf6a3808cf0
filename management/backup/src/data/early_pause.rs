//! An early pause: that of a whole virtual host, which begins before its turn in a cluster backup,
//! because a link moves its messages to one that is saved earlier.

use bellwether_client::{Client, QueueName, QueueSummary};

use super::link_cursors::LinkCursors;
use super::pauses::Pauses;
use super::save::{CLEANUP_TIMEOUT, pause_all, probe, selected_queues, warn_of_lasting_pause};
use super::unreadable::Unreadable;
use crate::{Console, Failure, Selection};

pub(crate) struct EarlyPause {
    pauses: Pauses,
    pub(super) link_cursors: LinkCursors,
    /// The queues that could not be paused.
    unreadable: Unreadable,
}

impl EarlyPause {
    pub fn new() -> EarlyPause {
        EarlyPause {
            pauses: Pauses::for_backup(),
            link_cursors: LinkCursors::default(),
            unreadable: Unreadable::default(),
        }
    }

    pub async fn begin(&mut self, client: &Client) -> Result<(), Failure> {
        let all = Selection::default();
        let queues = selected_queues(client, &all).await?;
        probe(client, &queues, &mut self.unreadable, &mut self.link_cursors).await?;
        pause_all(client, &all, queues, &self.pauses, &mut self.unreadable).await?;
        Ok(())
    }

    /// Fails if a pause has ended. Warns of each of `queues` that may not have had one.
    pub(super) async fn check(
        &self,
        queues: &[QueueSummary],
        unreadable: &Unreadable,
    ) -> Result<Vec<String>, Failure> {
        self.pauses.forget(|name| unreadable.contains(name)).await;
        let silent = self.pauses.check().await?;
        let was_silent = |name: &QueueName| self.unreadable.contains(name) || silent.contains(name);
        let readable = queues.iter().map(|queue| &queue.name).filter(|it| !unreadable.contains(it));
        let warning = |name| {
            format!(
                "queue {name} was unavailable earlier in the backup, so the backup may lack \
                 messages that a link moved from it to another virtual host"
            )
        };
        Ok(readable.filter(|name| was_silent(name)).map(warning).collect())
    }

    pub async fn end(self, console: &dyn Console) {
        let ended = tokio::time::timeout(CLEANUP_TIMEOUT, self.pauses.end()).await;
        if !matches!(ended, Ok(Ok(silent)) if silent.is_empty()) {
            warn_of_lasting_pause(console);
        }
    }
}
