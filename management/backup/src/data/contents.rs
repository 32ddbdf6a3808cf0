//! Validates a whole data backup before anything is restored, and sums up its queues.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};

use bellwether_client::QueueName;
use bellwether_protocol::message::size_limit_needed;
use bellwether_protocol::saved::SavedRun;

use super::format::{BackupMessage, Begin, QueueEnd};
use super::now_ms;
use super::outline::Outline;
use super::read::{Part, Reader};
use super::republish::Route;
use crate::{Console, Failure, Selection};

/// The header of a valid backup, and its selected queues.
pub struct Contents {
    pub(super) file: PathBuf,
    pub(super) begin: Begin,
    pub queues: BTreeMap<String, SavedQueue>,
    /// The names under which saved queues are restored, where those differ. `queues` has these.
    pub(crate) new_names: BTreeMap<String, QueueName>,
}

#[derive(Debug, Default)]
pub struct SavedQueue {
    /// Without the cursors. `None` before format 3.
    pub outline: Option<Outline>,
    pub end: QueueEnd,
    /// The messages that count toward length limits.
    pub ready: Volume,
    /// The messages that wait for a transfer.
    pub leaving: Volume,
    /// The messages whose TTL or retention has ended.
    pub expired: u64,
    /// Whether any message has a TTL of its own.
    pub has_ttls: bool,
    pub size_limit_needed: u64,
    /// Why the first message that cannot be published is invalid.
    pub invalid: Option<String>,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Volume {
    pub messages: u64,
    pub bytes: u64,
    pub body_bytes: u64,
}

impl Contents {
    /// Fails unless every pattern matches a saved queue.
    pub fn read_selected(
        file: &Path,
        host: &str,
        selection: &Selection,
        console: &dyn Console,
    ) -> Result<Contents, Failure> {
        // A backup does not say which streams are partitions. It has more of them than the cluster
        // if it holds the next one by number.
        let next_partitions = selection.next_partitions();
        let is_wanted = |name: &str| {
            selection.contains(name) || next_partitions.iter().any(|(_, next)| next == name)
        };
        let mut found = Contents::read(file, host, is_wanted, console)?;
        for (name, next) in &next_partitions {
            if !found.queues.contains_key(next) || selection.contains(next) {
                continue;
            }
            if !found.queues.contains_key(*name) {
                return Err(Failure::Usage(format!(
                    "the backup has {next}, but this cluster has no such partition of a stream \
                     {name}; declare the stream with all its partitions, or name each one with \
                     --queue"
                )));
            }
            found.queues.remove(next);
        }
        if found.queues.is_empty() {
            let file = file.display();
            return Err(Failure::Usage(format!("{file}: the backup contains no matching queue")));
        }
        let names = Vec::from_iter(found.queues.keys().map(String::as_str));
        selection.check_matched(&names, "the backup")?;
        Ok(found)
    }

    pub(crate) fn read(
        file: &Path,
        host: &str,
        is_selected: impl Fn(&str) -> bool,
        console: &dyn Console,
    ) -> Result<Contents, Failure> {
        let in_file = |why: String| Failure::Usage(format!("{}: {why}", file.display()));
        let reader = Reader::open(file).map_err(Failure::Usage)?;
        let begin = reader.begin().clone();
        if begin.virtual_host != host {
            let saved = &begin.virtual_host;
            return Err(in_file(format!(
                "the backup is of virtual host {saved}, not {host}: pass --vhost {saved}"
            )));
        }
        let mut queues = BTreeMap::new();
        let mut name = String::new();
        let mut queue = SavedQueue::default();
        let mut meter = console.meter("checked", None);
        let now_ms = now_ms();
        let checked = reader.check(|part| match part {
            Part::Queue(begin) => {
                name.clone_from(&begin.name);
                let outline =
                    begin.outline.as_ref().map(|it| Outline { cursors: Vec::new(), ..*it });
                queue = SavedQueue { outline, ..SavedQueue::default() };
            }
            Part::Messages(messages) => {
                meter.add(messages.len() as u64);
                messages.iter().for_each(|message| queue.add_message(message, now_ms));
            }
            Part::Saved(page) => {
                meter.add(page.count());
                page.0.iter().for_each(|run| queue.add_run(run, now_ms));
            }
            Part::QueueEnd(end) if is_selected(&name) => {
                queues.insert(
                    name.clone(),
                    SavedQueue { end: end.clone(), ..std::mem::take(&mut queue) },
                );
            }
            Part::Keys(_) | Part::QueueEnd(_) => {}
        });
        checked.map_err(|why| in_file(format!("{why}. Nothing was published.")))?;
        Ok(Contents { file: file.to_owned(), begin, queues, new_names: BTreeMap::new() })
    }

    /// The id of the cluster that was saved.
    pub(crate) fn cluster_id(&self) -> &str {
        &self.begin.cluster
    }

    /// Reads the file again, with the queues' new names.
    pub(super) fn reader(&self) -> Result<Reader<BufReader<File>>, Failure> {
        let reader = Reader::open(&self.file).map_err(Failure::NotDone)?;
        Ok(reader.with_new_names(self.new_names.clone()))
    }

    pub fn messages(&self) -> u64 {
        self.queues.values().map(|queue| queue.end.messages).sum()
    }

    /// The messages that expire on arrival if they keep their times.
    pub fn expired(&self) -> u64 {
        self.queues.values().map(|queue| queue.expired).sum()
    }
}

impl SavedQueue {
    fn add_message(&mut self, message: &BackupMessage, now_ms: u64) {
        let is_ready = message.due_ms.is_none_or(|due_ms| due_ms <= now_ms);
        self.add(message.size() as usize, message.body.len(), is_ready, false);
        self.has_ttls |= message.ttl_ms.is_some();
        if let Err(error) = Route::Publish.message(message) {
            self.invalid.get_or_insert(format!("offset {}: {error}", message.offset));
        }
    }

    fn add_run(&mut self, run: &SavedRun, now_ms: u64) {
        let max_age_ms = self.outline.as_ref().and_then(|it| it.first.and(it.max_age_ms));
        let end_ms = run.state.expires_ms.or(max_age_ms.map(|age| run.time_ms.saturating_add(age)));
        if end_ms.is_some_and(|end_ms| end_ms <= now_ms) {
            self.expired += run.count();
        }
        let is_ready = run.state.due_ms.is_none_or(|due_ms| due_ms <= now_ms);
        self.has_ttls |= run.messages.properties().any(|asked| asked.ttl_ms.is_some());
        for message in run.messages.iter() {
            self.add(message.size(), message.body.len(), is_ready, run.state.departure.is_some());
        }
    }

    fn add(&mut self, bytes: usize, body_bytes: usize, is_ready: bool, is_leaving: bool) {
        self.size_limit_needed =
            self.size_limit_needed.max(size_limit_needed(bytes, body_bytes) as u64);
        let one = Volume { messages: 1, bytes: bytes as u64, body_bytes: body_bytes as u64 };
        if is_leaving {
            self.leaving = self.leaving.plus(one);
        } else if is_ready {
            self.ready = self.ready.plus(one);
        }
    }
}

impl Volume {
    pub fn plus(self, other: Volume) -> Volume {
        Volume {
            messages: self.messages + other.messages,
            bytes: self.bytes + other.bytes,
            body_bytes: self.body_bytes + other.body_bytes,
        }
    }
}
