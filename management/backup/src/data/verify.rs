//! Restore verification: checks that every message of the backup is in its queue, byte for byte and
//! in order, after the offset where the restore started.

use std::collections::BTreeMap;

use bellwether_client::Client;
use bellwether_client::admin::{BrowsedMessage, Browser};
use bellwether_management::operations::text::grouped;
use bellwether_protocol::deduplication::MARKS_HEADER;
use bellwether_protocol::headers::Headers;
use bellwether_protocol::message::Message;
use bellwether_protocol::saved::SavedRun;
use bytes::Bytes;

use super::contents::Contents;
use super::format::QueueEnd;
use super::now_ms;
use super::progress::{Progress, QueueProgress};
use super::read::Part;
use crate::{Console, Failure};

/// How a restored queue was verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Every message was found in order, possibly interleaved with other producers' messages.
    Content,
    /// Enough messages were enqueued, but some have since been consumed and cannot be compared.
    Count,
}

impl Verdict {
    /// The value for `--json` output.
    pub fn name(&self) -> &'static str {
        match self {
            Verdict::Content => "content",
            Verdict::Count => "count",
        }
    }

    /// The text for human-readable output.
    pub fn description(&self) -> &'static str {
        match self {
            Verdict::Content => "verified against the backup",
            Verdict::Count => {
                "verified by count only; some have left the queue and could not be compared"
            }
        }
    }
}

/// Verifies every restored queue.
///
/// # Errors
/// A queue lacks messages from the backup.
pub async fn verify(
    client: &Client,
    found: &Contents,
    progress: &Progress,
    console: &dyn Console,
) -> Result<BTreeMap<String, Verdict>, Failure> {
    let mut reader = found.reader()?;
    let (mut verdicts, mut comparing) = (BTreeMap::new(), None);
    let mut meter = console.meter("verified", Some(found.messages()));
    while let Some(part) =
        tokio::task::block_in_place(|| reader.next()).map_err(Failure::NotDone)?
    {
        match part {
            Part::Queue(begin) => {
                if let Some(known) = progress
                    .queues
                    .get(&begin.name)
                    .filter(|it| !it.finished && found.queues.contains_key(&begin.name))
                {
                    let browser = client.browse(&begin.name)?.starting_at(known.from);
                    comparing = Some((begin.name, known, QueueComparer::new(browser)));
                }
            }
            Part::Messages(messages) => {
                let Some((_, _, comparing)) = &mut comparing else { continue };
                meter.add(messages.len() as u64);
                for kept in messages {
                    comparing.find(&Message { headers: kept.headers, body: kept.body }).await?;
                }
            }
            Part::Saved(page) => {
                let Some((_, _, comparing)) = &mut comparing else { continue };
                meter.add(page.count());
                let runs = page.0.iter().filter(|run| !progress.imports || can_be_browsed(run));
                for message in runs.flat_map(|run| run.messages.iter()) {
                    comparing.find(&message).await?;
                }
            }
            Part::Keys(_) => {}
            Part::QueueEnd(end) => {
                if let Some((name, known, comparing)) = comparing.take() {
                    let verdict = match comparing.missing {
                        0 => Verdict::Content,
                        missing => {
                            let leaving = if progress.imports {
                                found.queues[&name].leaving.messages
                            } else {
                                0
                            };
                            count(client, &name, known, &end, missing, leaving).await?
                        }
                    };
                    verdicts.insert(name, verdict);
                }
            }
        }
    }
    Ok(verdicts)
}

fn can_be_browsed(run: &SavedRun) -> bool {
    run.state.departure.is_none() && run.state.expires_ms.is_none_or(|at| at > now_ms())
}

/// Matches the backup's messages against the contents of one queue.
struct QueueComparer {
    browser: Browser,
    page: std::vec::IntoIter<BrowsedMessage>,
    /// Number of backup messages that were not found.
    missing: u64,
}

impl QueueComparer {
    fn new(browser: Browser) -> QueueComparer {
        QueueComparer { browser, page: Vec::new().into_iter(), missing: 0 }
    }

    /// Advances through the queue until `wanted` is found, skipping other producers' messages.
    async fn find(&mut self, wanted: &Message) -> Result<(), Failure> {
        while self.missing == 0 {
            if self.page.any(|message| is_same(&message, wanted)) {
                return Ok(());
            }
            match self.browser.next_page().await? {
                Some(page) => self.page = page.into_iter(),
                None => break,
            }
        }
        self.missing += 1;
        Ok(())
    }
}

fn is_same(message: &BrowsedMessage, wanted: &Message) -> bool {
    let (found, saved) = (message.encoded_headers(), wanted.headers.as_ref());
    let differs_in_marks = || unmarked(found).is_some_and(|found| Some(found) == unmarked(saved));
    message.body() == &wanted.body && (found == saved || differs_in_marks())
}

/// A deduplicating queue adds its mark to what is browsed.
fn unmarked(encoded: Option<&Bytes>) -> Option<Bytes> {
    let mut headers = Headers::decode(encoded?).ok()?;
    headers.0.retain(|name, _| name != MARKS_HEADER);
    headers.encode().ok()
}

/// Falls back to comparing counts, and fails unless consumption can explain the missing messages.
/// `leaving` messages were restored as dead letters, so they explain nothing.
async fn count(
    client: &Client,
    name: &str,
    known: &QueueProgress,
    end: &QueueEnd,
    missing: u64,
    leaving: u64,
) -> Result<Verdict, Failure> {
    let counts = client.describe(name).await?.counts;
    let stored = counts.enqueued.saturating_sub(known.enqueued_before);
    let gone = counts.gone().saturating_sub(known.gone_before)
        + counts.dead_letters_waiting.saturating_sub(leaving);
    if stored + known.still_kept.count() >= end.messages && gone > 0 {
        return Ok(Verdict::Count);
    }
    Err(Failure::NotDone(format!(
        "queue {name}: the backup has {} messages, of which {} were not found in order in the \
         queue; since the restore started, {} were enqueued and {} were consumed or purged",
        grouped(end.messages),
        grouped(missing),
        grouped(stored),
        grouped(gone)
    )))
}
