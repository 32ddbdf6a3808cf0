//! Data backup creation: pauses the transfers of the selected queues, takes a consistent cut of
//! them, and saves the queues in turn.

use std::collections::HashSet;
use std::path::Path;
use std::time::Duration;

use bellwether_client::backup::QueueBackup;
use bellwether_client::{Client, QueryError, QueueName, QueueSummary};
use bellwether_protocol::client::BACKUP_LEASE;
use bellwether_protocol::delayed_exchange::exchange_of_delay_queue;
use bellwether_shard::names::QueueKind;
use futures::future::join_all;
use uuid::Uuid;

use super::cut::{Cut, QueueCut};
use super::early_pause::EarlyPause;
use super::format::{Begin, QueueEnd};
use super::link_cursors::LinkCursors;
use super::pauses::{CONCURRENCY, Pauses};
use super::unreadable::{Unreadable, is_silence};
use super::write::{BackupWriter, Turn};
use super::{export, now_ms};
use crate::{Console, Failure, Interrupts, Meter, Selection};

/// How often the queues are listed again to find those that were declared meanwhile.
const RELISTINGS_MAX: usize = 3;
/// How often a backup begins if a leader has lost its part of the cut. A rolling restart can cost
/// one attempt per broker.
const ATTEMPTS_MAX: usize = 10;
/// How long a backup that has failed or was interrupted tries to end its pauses.
pub(super) const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);

/// What a backup has written. Without any `kept` queue, it has left no file.
#[derive(Default)]
pub struct Saved {
    pub kept: Vec<(QueueName, QueueEnd)>,
    /// The queues that were deleted before the end of their turn.
    pub left_out: Vec<String>,
    /// The queues that had stopped, or for which no leader answered.
    pub stopped: Vec<String>,
    pub warnings: Vec<String>,
}

impl Saved {
    pub fn messages(&self) -> u64 {
        self.kept.iter().map(|(_, end)| end.messages).sum()
    }
}

enum Attempt {
    Saved(Saved),
    /// A leader has lost its part of the cut, for this reason.
    CutLost(String),
}

struct BackupPauses {
    /// Of all queues, for the whole backup.
    transfers: Pauses,
    /// Of each queue, until it is saved.
    cut: Pauses,
    /// Of an exchange's queue, while it is read.
    routing: Pauses,
}

impl BackupPauses {
    fn new() -> BackupPauses {
        BackupPauses {
            transfers: Pauses::for_backup(),
            cut: Pauses::for_cut(),
            routing: Pauses::for_export(),
        }
    }

    /// Stops asking these queues.
    async fn forget(&self, is_lost: impl Fn(&QueueName) -> bool) {
        self.transfers.forget(&is_lost).await;
        self.cut.forget(&is_lost).await;
    }

    /// Returns the queues that have not answered.
    async fn end(&self) -> Result<Vec<QueueName>, Failure> {
        let (routing, cut, transfers) =
            tokio::join!(self.routing.end(), self.cut.end(), self.transfers.end());
        Ok([routing?, cut?, transfers?].concat())
    }
}

/// Writes the selected queues to `file`. Each pattern must match some queue.
pub async fn save(
    client: &Client,
    file: &Path,
    selection: &Selection,
    console: &dyn Console,
    interrupts: &mut dyn Interrupts,
) -> Result<Saved, Failure> {
    save_after(None, client, file, selection, console, interrupts).await
}

/// Like [`save`]. It fails unless `early` has lasted until its own pause began.
pub(crate) async fn save_after(
    early: Option<&EarlyPause>,
    client: &Client,
    file: &Path,
    selection: &Selection,
    console: &dyn Console,
    interrupts: &mut dyn Interrupts,
) -> Result<Saved, Failure> {
    let mut attempts = 1;
    loop {
        match attempt(early, client, file, selection, console, interrupts).await? {
            Attempt::Saved(saved) => return Ok(saved),
            Attempt::CutLost(why) if attempts == ATTEMPTS_MAX => {
                return Err(Failure::NotDone(format!(
                    "{why}. The backup gave up after {ATTEMPTS_MAX} attempts; run the command \
                     again once no broker is restarting"
                )));
            }
            Attempt::CutLost(why) => console.notice(&format!("{why}; beginning again")),
        }
        attempts += 1;
    }
}

async fn attempt(
    early: Option<&EarlyPause>,
    client: &Client,
    file: &Path,
    selection: &Selection,
    console: &dyn Console,
    interrupts: &mut dyn Interrupts,
) -> Result<Attempt, Failure> {
    let pauses = BackupPauses::new();
    // Dropping the writer deletes the partial file.
    let written = write(client, file, selection, (&pauses, early), console);
    let saved = interrupts.interruptible(written).await;
    let timeout = if saved.is_ok() { BACKUP_LEASE } else { CLEANUP_TIMEOUT };
    if !matches!(
        tokio::time::timeout(timeout, interrupts.interruptible(pauses.end())).await,
        Ok(Ok(silent)) if silent.is_empty()
    ) {
        warn_of_lasting_pause(console);
    }
    saved
}

pub(super) fn warn_of_lasting_pause(console: &dyn Console) {
    console.warning(&format!(
        "not every queue confirmed the end of its pause; its transfers resume within \
         {BACKUP_LEASE:?}"
    ));
}

async fn write(
    client: &Client,
    file: &Path,
    selection: &Selection,
    (pauses, early): (&BackupPauses, Option<&EarlyPause>),
    console: &dyn Console,
) -> Result<Attempt, Failure> {
    let mut queues = selected_queues(client, selection).await?;
    let names = Vec::from_iter(queues.iter().map(|queue| queue.name.as_str()));
    selection.check_matched(&names, &format!("virtual host {}", client.virtual_host()))?;
    let mut saved = Saved::default();
    let begin = Begin {
        backup: Uuid::new_v4(),
        cluster: client.cluster_id().await?.to_string(),
        virtual_host: client.virtual_host().to_string(),
        made_at_ms: now_ms(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
    };
    let mut part = BackupWriter::begin(file, begin)?;
    let mut unreadable = Unreadable::default();
    let mut link_cursors = early.map(|early| early.link_cursors.clone()).unwrap_or_default();
    probe(client, &queues, &mut unreadable, &mut link_cursors).await?;
    queues = pause_all(client, selection, queues, &pauses.transfers, &mut unreadable).await?;
    let mut cut = take_cut(client, selection, &mut queues, pauses, &mut unreadable).await?;
    if let Some(early) = early {
        saved.warnings.extend(early.check(&queues, &unreadable).await?);
    }
    saved.warnings.iter().for_each(|warning| console.warning(warning));
    let mut meter = console.meter("read", None);
    for queue in queues {
        let turn = match cut.take(&queue).filter(|_| !unreadable.contains(&queue.name)) {
            None => Turn::Stopped,
            Some(Err(error)) => part.leave_out(&queue.name, &error)?,
            Some(Ok(of_cut)) if exchange_of_delay_queue(queue.name.as_str()).is_some() => {
                save_exchange(client, &queue, of_cut, &pauses.routing, &mut part, &mut *meter)
                    .await?
            }
            Some(Ok(of_cut)) => {
                export::save(client, &queue, of_cut, &link_cursors, &mut part, &mut *meter).await?
            }
        };
        match turn {
            Turn::Saved(end) => {
                cut.release(&queue);
                saved.kept.push((queue.name, end));
            }
            Turn::CutLost(why) => return Ok(Attempt::CutLost(why)),
            Turn::Stopped => saved.stopped.push(queue.name.to_string()),
            Turn::Silent => {
                saved.stopped.push(queue.name.to_string());
                unreadable.add(client, vec![queue.name]).await?;
                pauses.forget(|name| unreadable.contains(name)).await;
            }
            Turn::Deleted if selection.names(queue.name.as_str()) => {
                return Err(Failure::NotDone(format!(
                    "queue {} was deleted during the backup",
                    queue.name
                )));
            }
            Turn::Deleted => saved.left_out.push(queue.name.to_string()),
        }
    }
    let silent = pauses.transfers.check().await?;
    pauses.forget(|name| silent.contains(name)).await;
    for (name, _) in &saved.kept {
        if silent.contains(name) || unreadable.contains(name) {
            let warning = format!(
                "queue {name} became unavailable after it was saved, so it could not confirm that \
                 its transfers stayed paused"
            );
            console.warning(&warning);
            saved.warnings.push(warning);
        }
    }
    if !saved.kept.is_empty() {
        tokio::task::block_in_place(|| part.finish())?;
    }
    Ok(Attempt::Saved(saved))
}

/// Takes the cut of the paused `queues`, and adds any new queue that an application may have moved
/// messages to before the cut began.
async fn take_cut<'a>(
    client: &'a Client,
    selection: &Selection,
    queues: &mut Vec<QueueSummary>,
    pauses: &'a BackupPauses,
    unreadable: &mut Unreadable,
) -> Result<Cut<'a>, Failure> {
    let mut cut = Cut::new(client, &pauses.cut);
    let mut begun = HashSet::new();
    for round in 0..=RELISTINGS_MAX {
        if round > 0 {
            *queues = selected_queues(client, selection).await?;
        }
        let mut new = Vec::from_iter(queues.iter().filter(|queue| begun.insert(queue.id)));
        new.retain(|queue| !unreadable.contains(&queue.name));
        if new.is_empty() {
            break;
        }
        if round > 0 {
            let unpaused = new.iter().map(|queue| QueueBackup::new(client, queue)).collect();
            unreadable.add(client, pauses.transfers.add(unpaused).await?).await?;
            new.retain(|queue| !unreadable.contains(&queue.name));
        }
        cut.begin(&new, unreadable).await?;
        pauses.forget(|name| unreadable.contains(name)).await;
    }
    cut.end(queues, unreadable).await?;
    pauses.forget(|name| unreadable.contains(name)).await;
    Ok(cut)
}

/// Saves an exchange's queue. A message that was routed between two of its pages would be in neither.
async fn save_exchange(
    client: &Client,
    queue: &QueueSummary,
    cut: QueueCut,
    routing: &Pauses,
    part: &mut BackupWriter,
    meter: &mut dyn Meter,
) -> Result<Turn, Failure> {
    if !routing.add(vec![QueueBackup::new(client, queue)]).await?.is_empty() {
        return Ok(Turn::Silent);
    }
    let turn = export::save(client, queue, cut, &LinkCursors::default(), part, meter).await?;
    if matches!(turn, Turn::Saved(_)) {
        // The check of the other pause reports a queue that no longer answers.
        routing.check().await?;
        routing.end().await?;
    }
    routing.forget(|name| *name == queue.name).await;
    Ok(turn)
}

/// The selected queues, except ephemeral queues, which end with their connection and
/// so cannot be restored into.
pub(super) async fn selected_queues(
    client: &Client,
    selection: &Selection,
) -> Result<Vec<QueueSummary>, Failure> {
    let mut queues = client.queues().await?;
    queues
        .retain(|it| QueueKind::of(it.id).is_replicated() && selection.contains(it.name.as_str()));
    Ok(queues)
}

/// Finds the unreadable queues, so that no pause lasts while the backup waits for them, and the
/// cursors of links.
pub(super) async fn probe(
    client: &Client,
    queues: &[QueueSummary],
    unreadable: &mut Unreadable,
    link_cursors: &mut LinkCursors,
) -> Result<(), Failure> {
    for some in queues.chunks(CONCURRENCY) {
        let mut asked = Vec::new();
        for queue in some.iter().filter(|queue| !unreadable.contains(&queue.name)) {
            asked.push(async move { (queue, QueueBackup::new(client, queue).outline().await) });
        }
        let mut silent = Vec::new();
        for (queue, answer) in join_all(asked).await {
            match answer {
                Ok(outline) => link_cursors.record(queue.id, outline),
                Err(QueryError::NoSuchQueue { .. } | QueryError::QueueStopped { .. }) => {}
                Err(error) if is_silence(&error) => silent.push(queue.name.clone()),
                Err(error) => {
                    return Err(Failure::NotDone(format!("queue {}: {error}", queue.name)));
                }
            }
        }
        unreadable.add(client, silent).await?;
    }
    Ok(())
}

/// Pauses `queues`, and any new queue that they may have transferred messages to until then.
pub(super) async fn pause_all(
    client: &Client,
    selection: &Selection,
    mut queues: Vec<QueueSummary>,
    pauses: &Pauses,
    unreadable: &mut Unreadable,
) -> Result<Vec<QueueSummary>, Failure> {
    let mut paused = HashSet::new();
    for round in 0..=RELISTINGS_MAX {
        if round > 0 {
            queues = selected_queues(client, selection).await?;
        }
        let new = queues.iter().filter(|it| !unreadable.contains(&it.name) && paused.insert(it.id));
        let new: Vec<_> = new.map(|queue| QueueBackup::new(client, queue)).collect();
        if new.is_empty() {
            break;
        }
        unreadable.add(client, pauses.add(new).await?).await?;
    }
    Ok(queues)
}
