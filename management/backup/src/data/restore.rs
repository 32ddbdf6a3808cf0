//! Data restore: checks the queues, stores the messages of a validated backup, and verifies the
//! queues against the file. It imports the messages with their state if it can, and otherwise
//! publishes them.

use std::collections::BTreeMap;

use bellwether_client::backup::QueueBackup;
use bellwether_client::{Client, Described, ErrorCode, QueryError};
use bellwether_protocol::client::{RESTORE_HOLDER, RESTORE_LEASE};

use super::contents::Contents;
use super::import::import;
use super::now_ms;
use super::pauses::Pauses;
use super::preflight::{self, Preflight, Target};
use super::progress::Progress;
use super::publish::publish;
use super::verify::{Verdict, verify};
use crate::{Failure, Interrupts, RestoreOptions};

const NOT_KEPT: &str = "the messages are republished, and may move between queues before all \
    are restored. They lose their exchange, routing key, timestamp, priority and requeue \
    count, their TTL restarts, pending dead letters become ordinary messages, and streams lose their \
    offsets and cursors. Deduplication forgets the messages that had left";

/// A restore that has passed its checks.
pub struct Restore<'a> {
    options: RestoreOptions<'a>,
    client: &'a Client,
    found: &'a Contents,
    targets: BTreeMap<String, Target>,
    /// Whether it continues an interrupted restore.
    pub resumed: bool,
    /// How each queue was verified, once the restore has run.
    pub verdicts: BTreeMap<String, Verdict>,
    pub(crate) progress: Progress,
    pub warnings: Vec<String>,
}

impl<'a> Restore<'a> {
    /// Changes nothing, and warns of what the restore cannot keep.
    pub async fn prepare(
        options: RestoreOptions<'a>,
        client: &'a Client,
        found: &'a Contents,
    ) -> Result<Restore<'a>, Failure> {
        let cluster = client.cluster_id().await?.to_string();
        let host = client.virtual_host().as_str();
        let (mut progress, resumed) =
            Progress::load_or_new(&found.file, found.begin.backup, &cluster, host, now_ms())?;
        let there = preflight::describe(client, found).await?;
        let mut warnings = Vec::new();
        match (why_not_import(client, found, &there).await?, resumed, progress.imports) {
            (None, false, _) | (None, _, true) => progress.use_imports(),
            (Some(why), _, true) => {
                return Err(Failure::NotDone(format!("the restore cannot resume, because {why}")));
            }
            (why, ..) => {
                let why = why.as_deref().unwrap_or("the interrupted restore began this way");
                warnings.push(format!("{NOT_KEPT}. The reason is that {why}"));
            }
        }
        if resumed && progress.imports && has_lapsed(client, &there, &progress).await? {
            warnings.push(
                "the interrupted restore has left queues unpaused, so messages may have moved \
                 between them"
                    .to_owned(),
            );
        }
        let mut preflight = Preflight {
            client,
            progress: &mut progress,
            append: options.append,
            warnings: &mut warnings,
        };
        let targets = preflight.check(found, there).await?;
        if !resumed {
            warnings.extend(beyond_byte_limit(client, found).await);
        }
        warnings.iter().for_each(|warning| options.console.warning(warning));
        Ok(Restore {
            options,
            client,
            found,
            targets,
            resumed,
            verdicts: BTreeMap::new(),
            progress,
            warnings,
        })
    }

    /// Restores the queues, and marks them as finished in the progress file.
    pub async fn run(&mut self, interrupts: &mut dyn Interrupts) -> Result<(), Failure> {
        // Deduplication on resume depends on the restore's id, so persist that first.
        self.progress.save()?;
        let result = interrupts.interruptible(self.store()).await;
        if result.is_err() {
            self.options.console.notice("Run the same command again to resume.");
            if self.progress.imports {
                self.options.console.notice(&format!(
                    "The queues stay paused for {} minutes.",
                    RESTORE_LEASE.as_secs() / 60
                ));
            }
        }
        result
    }

    /// Whether the messages keep their state. A message that is republished starts its TTL again.
    #[must_use]
    pub fn keeps_state(&self) -> bool {
        self.progress.imports
    }

    /// Deletes the progress file, unless an interrupted restore has left other queues unfinished.
    /// Returns those queues.
    pub fn finish(&self) -> Result<Vec<String>, Failure> {
        self.progress.finish()
    }

    async fn store(&mut self) -> Result<(), Failure> {
        let Restore { options, client, found, targets, progress, .. } = self;
        targets.retain(|name, _| !progress.queues[name].finished);
        let pauses = Pauses::for_restore();
        if progress.imports {
            pauses
                .add(targets.values().map(|it| QueueBackup::new(client, &it.queue)).collect())
                .await?;
            import(client, found, targets, progress, options.console).await?;
            pauses.check().await?;
        } else {
            publish(*options, client, found, targets, progress).await?;
        }
        self.verdicts = verify(client, found, progress, options.console).await?;
        pauses.end().await?;
        progress.mark_finished(targets.keys());
        progress.save()
    }
}

/// An administrator's restore is not refused at `max-bytes`, but the tenant's publishes then are.
async fn beyond_byte_limit(client: &Client, found: &Contents) -> Option<String> {
    let limits = match client.limit_use(Some(client.virtual_host().clone())).await {
        Ok(limits) => limits,
        Err(error) => return Some(format!("it is unknown whether max-bytes has room: {error}")),
    };
    let of_host = limits.iter().find(|it| it.limit == bellwether_client::admin::limit::BYTES)?;
    let total = of_host.used + found.queues.values().map(|queue| queue.end.bytes).sum::<u64>();
    (total >= of_host.max).then(|| {
        format!(
            "virtual host {} will store at least {total} bytes, and its max-bytes is {}. Its \
             publishes are refused or blocked until it has drained, or the limit is raised",
            of_host.name, of_host.max
        )
    })
}

async fn why_not_import(
    client: &Client,
    found: &Contents,
    there: &BTreeMap<String, Described>,
) -> Result<Option<String>, Failure> {
    if found.queues.values().any(|queue| queue.outline.is_none()) {
        return Ok(Some("the backup has an older format".to_owned()));
    }
    let Some(any) = there.values().next() else { return Ok(None) };
    match QueueBackup::new(client, &any.queue).imported(0).await {
        Ok(_) => Ok(None),
        Err(QueryError::Refused { code: ErrorCode::AccessRefused, .. }) => {
            Ok(Some("only an administrator may restore the state of messages".to_owned()))
        }
        Err(error) => Err(error.into()),
    }
}

/// Whether a queue that has messages from an interrupted restore is no longer paused.
async fn has_lapsed(
    client: &Client,
    there: &BTreeMap<String, Described>,
    progress: &Progress,
) -> Result<bool, Failure> {
    for (name, Described { queue, counts }) in there {
        if progress
            .queues
            .get(name)
            .is_some_and(|it| !it.finished && counts.enqueued > it.enqueued_before)
        {
            match QueueBackup::new(client, queue).renew(RESTORE_HOLDER).await {
                Err(QueryError::Refused { code: ErrorCode::Stale, .. }) => return Ok(true),
                renewed => renewed?,
            }
        }
    }
    Ok(false)
}
