//! Data backup reader: validates each frame's checksum, the frame order and the recorded totals.
//! Errors include the position in the file.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufReader, Read};
use std::path::Path;

use bellwether_client::QueueName;
use bellwether_management::operations::text::hex;
use bellwether_protocol::saved::SavedPage;
use bytes::Bytes;
use sha2::{Digest as _, Sha256};

use super::format::{
    BackupMessage, Begin, End, Entry, FORMAT, FRAME_BYTES_MAX, FRAME_PREFIX_BYTES,
    FRAME_TARGET_BYTES, MAGIC, PREFIX_BYTES, QueueBegin, QueueEnd, checksum_matches,
};

/// An item read from a backup. Each queue yields its header, its messages and its trailer, in that
/// order.
#[derive(Debug, PartialEq, Eq)]
pub enum Part {
    Queue(QueueBegin),
    Messages(Vec<BackupMessage>),
    Saved(SavedPage),
    Keys(Bytes),
    QueueEnd(QueueEnd),
}

/// A streaming, validating reader of a data backup.
#[derive(Debug)]
pub struct Reader<R> {
    input: R,
    /// Bytes read so far.
    at: u64,
    begin: Begin,
    queue: Option<Queue>,
    read: End,
    ended: bool,
    new_names: BTreeMap<String, QueueName>,
}

/// State of the queue section being read.
#[derive(Debug)]
struct Queue {
    begin: QueueBegin,
    read: QueueEnd,
    sha256: Sha256,
    /// The lowest offset that the next message may have.
    next_offset: u64,
}

impl Reader<BufReader<File>> {
    /// Opens a backup file and reads its header.
    ///
    /// # Errors
    /// The file is not a data backup, has a newer format, or has a corrupt header.
    pub fn open(path: &Path) -> Result<Reader<BufReader<File>>, String> {
        let named = |why: String| format!("{}: {why}", path.display());
        let file = File::open(path).map_err(|error| named(error.to_string()))?;
        Reader::new(BufReader::with_capacity(FRAME_TARGET_BYTES, file)).map_err(named)
    }
}

/// Whether `bytes` starts with the magic of a data backup.
pub fn is_data(bytes: &[u8]) -> bool {
    bytes.starts_with(&MAGIC)
}

impl<R: Read> Reader<R> {
    /// Reads the file header from `input`.
    ///
    /// # Errors
    /// Same as [`Reader::open`].
    pub fn new(mut input: R) -> Result<Reader<R>, String> {
        let mut prefix = Vec::with_capacity(PREFIX_BYTES);
        let read = input.by_ref().take(PREFIX_BYTES as u64).read_to_end(&mut prefix);
        read.map_err(|error| error.to_string())?;
        if !is_data(&prefix) {
            return Err("not a data backup".to_owned());
        }
        let Some(format) =
            prefix[MAGIC.len()..].first_chunk().map(|four| u32::from_be_bytes(*four))
        else {
            return Err("the file is truncated: it ends before the format version".to_owned());
        };
        if format > FORMAT {
            return Err(format!(
                "the file has format {format}, but this version of Bellwether supports formats \
                 up to {FORMAT}: restore it with a newer version"
            ));
        }
        let begin = Begin {
            backup: uuid::Uuid::nil(),
            cluster: String::new(),
            virtual_host: String::new(),
            made_at_ms: 0,
            version: String::new(),
        };
        let at = PREFIX_BYTES as u64;
        let mut reader = Reader {
            input,
            at,
            begin,
            queue: None,
            read: End::default(),
            ended: false,
            new_names: BTreeMap::new(),
        };
        match reader.entry()? {
            Entry::Begin(begin) => reader.begin = begin,
            _ => return Err(reader.corruption_message(at, "the file header is missing")),
        }
        Ok(reader)
    }

    /// Makes the parts name these queues by their new names.
    pub(super) fn with_new_names(self, new_names: BTreeMap<String, QueueName>) -> Reader<R> {
        Reader { new_names, ..self }
    }

    /// The file header.
    pub fn begin(&self) -> &Begin {
        &self.begin
    }

    /// Returns the next item, or `None` once the whole file has been validated.
    ///
    /// # Errors
    /// Describes the corruption and its position.
    pub(crate) fn next(&mut self) -> Result<Option<Part>, String> {
        if self.ended {
            return Ok(None);
        }
        let at = self.at;
        match self.entry()? {
            Entry::Queue(mut begin) if self.queue.is_none() => {
                let queue = Queue {
                    begin: begin.clone(),
                    read: QueueEnd::default(),
                    sha256: Sha256::new(),
                    next_offset: 0,
                };
                self.queue = Some(queue);
                if let Some(name) = self.new_names.get(&begin.name) {
                    begin.name = name.to_string();
                }
                Ok(Some(Part::Queue(begin)))
            }
            Entry::Messages(messages, payload) => {
                let Some(queue) = self.queue.as_mut().filter(|it| it.begin.outline.is_none())
                else {
                    return Err(self.corruption_message(at, "messages outside a queue section"));
                };
                if let Err(why) = queue.record_messages(&messages, &payload) {
                    return Err(self.corruption_message(at, &why));
                }
                Ok(Some(Part::Messages(messages)))
            }
            Entry::Saved(mut page, payload) => {
                let Some(queue) = self.queue.as_mut().filter(|it| it.begin.outline.is_some())
                else {
                    return Err(self.corruption_message(at, "a page outside a queue section"));
                };
                queue.sha256.update(&payload);
                queue.read.add(&page);
                let departures = page.0.iter_mut().flat_map(|run| &mut run.state.departure);
                for target in departures.flat_map(|departure| &mut departure.targets) {
                    if let Some(name) = self.new_names.get(target.as_str()) {
                        target.clone_from(name);
                    }
                }
                Ok(Some(Part::Saved(page)))
            }
            Entry::Keys(page) => {
                let Some(queue) = &mut self.queue else {
                    return Err(self.corruption_message(at, "keys outside a queue section"));
                };
                queue.sha256.update(&page);
                Ok(Some(Part::Keys(page)))
            }
            Entry::QueueEnd(end) => {
                self.end_queue(&end, at)?;
                Ok(Some(Part::QueueEnd(end)))
            }
            Entry::End(end) if self.queue.is_none() => {
                self.end_file(&end, at)?;
                Ok(None)
            }
            Entry::Begin(_) | Entry::Queue(_) | Entry::End(_) => {
                Err(self.corruption_message(at, "unexpected frame kind at this position"))
            }
        }
    }

    /// Validates the rest of the file, passing each item to `visit`.
    ///
    /// # Errors
    /// Describes the corruption and its position.
    pub fn check(mut self, mut visit: impl FnMut(&Part)) -> Result<End, String> {
        while let Some(part) = self.next()? {
            visit(&part);
        }
        Ok(self.read)
    }

    /// Checks the queue trailer at byte `at` against what was read, and closes the queue section.
    fn end_queue(&mut self, end: &QueueEnd, at: u64) -> Result<(), String> {
        let Some(queue) = &self.queue else {
            return Err(self.corruption_message(at, "a queue trailer without a queue header"));
        };
        let read = queue.read_so_far();
        if read != *end {
            let why = format!(
                "the queue should hold {} messages with checksum {}, but holds {} with checksum {}",
                end.messages, end.sha256, read.messages, read.sha256
            );
            return Err(self.corruption_message(at, &why));
        }
        self.queue = None;
        self.read.queues += 1;
        self.read.messages += end.messages;
        Ok(())
    }

    /// Checks the file trailer at byte `at` against what was read, and that nothing follows it.
    fn end_file(&mut self, end: &End, at: u64) -> Result<(), String> {
        if *end != self.read {
            let why = format!(
                "the trailer lists {} messages in {} queues, but the file holds {} in {}",
                end.messages, end.queues, self.read.messages, self.read.queues
            );
            return Err(self.corruption_message(at, &why));
        }
        let mut next_byte = [0];
        let extra_bytes = self.input.read(&mut next_byte).map_err(|error| error.to_string())?;
        if extra_bytes > 0 {
            return Err(self.corruption_message(self.at, "unexpected data after the trailer"));
        }
        self.ended = true;
        Ok(())
    }

    /// Reads the next frame and verifies its checksum.
    fn entry(&mut self) -> Result<Entry, String> {
        let at = self.at;
        let prefix = self.bytes(FRAME_PREFIX_BYTES, at)?;
        let four = |from: usize| {
            let four = prefix[from..].first_chunk().copied();
            u32::from_be_bytes(four.expect("a prefix of eight bytes was read"))
        };
        let (length, checksum) = (four(0) as usize, four(4));
        if !(1..=FRAME_BYTES_MAX).contains(&length) {
            return Err(self.corruption_message(at, &format!("invalid frame length {length}")));
        }
        let body = self.bytes(length, at)?;
        if !checksum_matches(checksum, &body) {
            return Err(self.corruption_message(at, "frame checksum mismatch"));
        }
        Entry::from_frame_body(body).map_err(|why| self.corruption_message(at, &why))
    }

    /// Reads `count` bytes of the frame that starts at `at`. The buffer grows with the data read,
    /// so a corrupt length cannot force a large allocation.
    fn bytes(&mut self, count: usize, at: u64) -> Result<Bytes, String> {
        let mut bytes = Vec::new();
        let read = self.input.by_ref().take(count as u64).read_to_end(&mut bytes);
        self.at += bytes.len() as u64;
        read.map_err(|error| format!("{error}, at byte {}{}", self.at, self.location()))?;
        if bytes.len() < count {
            return Err(format!(
                "the file is truncated: it ends at byte {}{}, before the end of the frame at \
                 byte {at}",
                self.at,
                self.location()
            ));
        }
        Ok(bytes.into())
    }

    fn corruption_message(&self, at: u64, what: &str) -> String {
        format!("the file is corrupt at byte {at}{}: {what}", self.location())
    }

    /// The current logical position, for error messages.
    fn location(&self) -> String {
        match &self.queue {
            Some(queue) => {
                format!(" (queue {}, after {} messages)", queue.begin.name, queue.read.messages)
            }
            None => format!(" (after {} queues)", self.read.queues),
        }
    }
}

impl Queue {
    fn record_messages(
        &mut self,
        messages: &[BackupMessage],
        payload: &[u8],
    ) -> Result<(), String> {
        self.sha256.update(payload);
        for message in messages {
            if message.offset < self.next_offset || message.offset >= self.begin.until {
                return Err(format!(
                    "message offset {} is out of order or out of range",
                    message.offset
                ));
            }
            self.next_offset = message.offset + 1;
            self.read.messages += 1;
            self.read.bytes += message.size();
        }
        Ok(())
    }

    fn read_so_far(&self) -> QueueEnd {
        QueueEnd { sha256: hex(&self.sha256.clone().finalize()), ..self.read.clone() }
    }
}
