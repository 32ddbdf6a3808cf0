//! Writes and reads the files of `queue export`.

use std::collections::BTreeSet;
use std::fs::{File, OpenOptions};
use std::io::{self, BufRead as _, BufReader, BufWriter, Read as _, Seek as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use bellwether_client::admin::BrowsedMessage;
use bellwether_client::{Message, QueueName};
use bellwether_management::operations::export::{Keeps, LINE_BYTES_MAX, from_line, to_line};

use crate::outcome::Failure;

/// A new export. Only its owner may read it.
pub struct ExportWriter {
    file: File,
    path: PathBuf,
    messages: u64,
    /// The lines, counted from 0, that [`ExportWriter::finish`] leaves out.
    withdrawn: BTreeSet<u64>,
}

impl ExportWriter {
    /// Never overwrites a file, which may be the only copy of removed messages.
    pub fn create(path: &Path) -> Result<ExportWriter, Failure> {
        if path == Path::new("-") {
            return Err(Failure::usage("an export needs a file; `search --json` prints messages"));
        }
        let opened = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
        let file = opened.map_err(|error| {
            Failure::Usage(format!("cannot create {}: {error}", path.display()))
        })?;
        Ok(ExportWriter { file, path: path.to_owned(), messages: 0, withdrawn: BTreeSet::new() })
    }

    pub fn messages(&self) -> u64 {
        self.messages
    }

    pub fn append(
        &mut self,
        queue: &QueueName,
        messages: &[BrowsedMessage],
    ) -> Result<(), Failure> {
        let lines: String =
            messages.iter().map(|message| to_line(queue.as_str(), message)).collect();
        let end = self.file.stream_position().map_err(|error| self.failure(&error))?;
        if let Err(error) = self.file.write_all(lines.as_bytes()) {
            // A partial line would make `publish` refuse the whole file.
            self.file.set_len(end).map_err(|error| self.failure(&error))?;
            return Err(self.failure(&error));
        }
        self.messages += messages.len() as u64;
        Ok(())
    }

    /// Makes the file and its name durable.
    pub fn sync(&self) -> Result<(), Failure> {
        let directory = self.path.parent().filter(|parent| !parent.as_os_str().is_empty());
        let synced = self
            .file
            .sync_all()
            .and_then(|()| File::open(directory.unwrap_or(Path::new(".")))?.sync_all());
        synced.map_err(|error| self.failure(&error))
    }

    pub fn withdraw(&mut self, lines: impl Iterator<Item = u64>) {
        self.withdrawn.extend(lines);
    }

    /// Syncs the file, or deletes it if it is empty, so that the command can be repeated.
    pub fn finish(self) -> Result<(), Failure> {
        if self.messages == self.withdrawn.len() as u64 {
            return std::fs::remove_file(&self.path).map_err(|error| self.failure(&error));
        }
        if !self.withdrawn.is_empty() {
            self.rewrite().map_err(|error| {
                Failure::NotDone(format!(
                    "{} also has {} messages that were not removed, because it cannot be \
                     rewritten: {error}",
                    self.path.display(),
                    self.withdrawn.len()
                ))
            })?;
        }
        self.sync()
    }

    /// Replaces the file in one step, because it is the only copy of removed messages.
    fn rewrite(&self) -> io::Result<()> {
        let directory = self.path.parent().unwrap_or(Path::new("."));
        let mut new = BufWriter::new(tempfile::NamedTempFile::new_in(directory)?);
        for (number, line) in (0..).zip(BufReader::new(File::open(&self.path)?).lines()) {
            let line = line?;
            if !self.withdrawn.contains(&number) {
                writeln!(new, "{line}")?;
            }
        }
        let new = new.into_inner()?;
        new.as_file().sync_all()?;
        new.persist(&self.path).map(drop).map_err(|failed| failed.error)
    }

    fn failure(&self, error: &io::Error) -> Failure {
        Failure::NotDone(format!("cannot write {}: {error}", self.path.display()))
    }
}

/// An export whose lines are all valid.
pub struct ExportReader {
    input: BufReader<File>,
    line_number: u64,
    pub keeps: Keeps,
    pub messages: u64,
}

impl ExportReader {
    /// Reads the whole file once, so that nothing of a damaged one is published.
    pub fn open(path: &Path) -> Result<ExportReader, Failure> {
        ExportReader::checked(path)
            .map_err(|error| Failure::Usage(format!("--from-export {}: {error}", path.display())))
    }

    pub fn next_message(&mut self) -> io::Result<Option<Message>> {
        loop {
            let mut line = Vec::new();
            (&mut self.input).take(LINE_BYTES_MAX as u64).read_until(b'\n', &mut line)?;
            self.line_number += 1;
            let number = self.line_number;
            match line.len() {
                0 => return Ok(None),
                LINE_BYTES_MAX => {
                    return Err(io::Error::other(format!(
                        "line {number} is too long for a message"
                    )));
                }
                _ => {}
            }
            if let Some(message) = from_line(number, &line, self.keeps).map_err(io::Error::other)? {
                return Ok(Some(message));
            }
        }
    }

    fn checked(path: &Path) -> io::Result<ExportReader> {
        if path == Path::new("-") || !path.metadata()?.is_file() {
            return Err(io::Error::other("it must be a regular file, because it is read twice"));
        }
        let input = BufReader::new(File::open(path)?);
        let mut reader =
            ExportReader { input, line_number: 0, keeps: Keeps::ExchangeAndKey, messages: 0 };
        while reader.next_message()?.is_some() {
            reader.messages += 1;
        }
        reader.input.rewind()?;
        reader.line_number = 0;
        Ok(reader)
    }
}
