//! A broker's copy of the tree, and the changes that keep it current. Pure.
//!
//! The copy has the documents as of one revision, and the broker's own writes since then. The
//! newest documents plus all brokers' later writes are therefore every acknowledged change.
//!
//! These types are stored and uploaded with postcard. Changing one needs a new [`COPY_FORMAT`].

use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::history::History;

/// The bytes are not an encoded copy.
pub type DecodeError = postcard::DeserializerError<postcard::UnexpectedEnd, Infallible>;

/// The newest version of the stored copy and of the uploaded report. Version 2 appends the
/// [`History`] to version 1, and is used only for a copy that has one.
pub const COPY_FORMAT: u8 = 2;

/// Maximum own writes kept between two reads of the tree, which are normally under a second apart.
const WRITES_MAX: usize = 16 * 1024;

/// The place of a write among all writes to a cluster's tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revision {
    pub generation: u64,
    pub number: Counter,
}

/// The version of a znode that counts writes. It wraps around, so the nearer direction decides
/// which of two is later.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counter(pub i32);

impl Counter {
    #[must_use]
    pub fn compare(self, other: Counter) -> Ordering {
        self.0.wrapping_sub(other.0).cmp(&0)
    }
}

impl Ord for Revision {
    fn cmp(&self, other: &Revision) -> Ordering {
        self.generation.cmp(&other.generation).then(self.number.compare(other.number))
    }
}

impl PartialOrd for Revision {
    fn partial_cmp(&self, other: &Revision) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// What a broker requires of a tree before it registers there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    pub lineage: Uuid,
    /// The generation that the broker last joined, or 0.
    pub generation: u64,
    /// The broker's count of its own writes to that generation.
    pub stamp: Counter,
    /// The broker joins no earlier generation (G2). At least `generation`.
    pub fenced_below: u64,
    /// Only a peer could tell that the tree was outdated, so this broker may have used it.
    pub followed_outdated: bool,
}

/// A document's contents.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Value {
    Plain(Vec<u8>),
    Secret {
        /// The document without its secrets, if that is of any use.
        redacted: Option<Vec<u8>>,
        /// The encrypted document, if the broker has a key.
        sealed: Option<Vec<u8>>,
    },
}

/// Documents by path.
pub type Documents = BTreeMap<String, Value>;

/// Paths with their new contents, or `None` for a deletion.
pub type Edits = Vec<(String, Option<Value>)>;

/// The persistent documents of a tree, without the queues' names, which the definitions repeat.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TreeCopy {
    /// The salt of the key that encrypts the secrets.
    pub salt: [u8; 16],
    pub position: Option<Position>,
    /// `documents` holds every write up to this one. `None` before the first full read.
    pub revision: Option<Revision>,
    pub documents: Documents,
    /// This broker's writes after `revision`.
    pub writes: VecDeque<(Revision, Edits)>,
    /// Documents of new local queues that `documents` may lack, each with the last revision that
    /// the broker knew when it added them.
    pub pinned: BTreeMap<String, (Option<Revision>, Value)>,
    /// The tree's history as last read. [`TreeCopy::encode_in`] stores it.
    #[serde(skip)]
    pub history: Option<History>,
}

/// A change to a [`TreeCopy`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    Position(Position),
    /// The result of a read that began after `revision`: all documents, or the changed ones.
    Read {
        revision: Revision,
        is_full: bool,
        edits: Edits,
    },
    Written(Revision, Edits),
    Pinned(Option<Revision>, Documents),
    /// Needs version 2.
    History(History),
}

impl TreeCopy {
    pub fn apply(&mut self, change: Change) {
        match change {
            Change::Position(position) => {
                if self.position.is_some_and(|before| before.lineage != position.lineage) {
                    *self = TreeCopy { salt: self.salt, ..TreeCopy::default() };
                }
                self.position = Some(position);
            }
            Change::Read { revision, is_full, edits } => {
                if is_full {
                    self.documents.clear();
                }
                edit(&mut self.documents, edits);
                self.writes.retain(|(written, _)| *written > revision);
                // The first read to end after a queue was pinned may have begun before it existed.
                let previous = self.revision.replace(revision);
                self.pinned.retain(|_, (known, _)| *known >= previous);
            }
            Change::Written(revision, edits) => {
                if self.writes.len() == WRITES_MAX {
                    self.writes.pop_front();
                }
                self.writes.push_back((revision, edits));
            }
            Change::Pinned(known, documents) => {
                let known = known.max(self.revision);
                self.pinned.extend(documents.into_iter().map(|(path, it)| (path, (known, it))));
            }
            Change::History(history) => self.history = Some(history),
        }
    }

    /// Encodes `whole`, which is or contains this copy. Returns the version and the bytes.
    ///
    /// # Panics
    /// If `whole` has a type that postcard cannot encode.
    pub fn encode_in(&self, whole: &impl Serialize) -> (u8, Vec<u8>) {
        let encoded = match &self.history {
            None => postcard::to_vec(whole).map(|bytes| (1, bytes)),
            Some(history) => postcard::to_vec(&(whole, history)).map(|bytes| (2, bytes)),
        };
        encoded.expect("maps, lists and numbers always encode")
    }

    /// Decodes the result of [`TreeCopy::encode_in`]. `copy_in` finds the copy in the whole.
    ///
    /// # Errors
    /// The bytes are not of that type and version.
    pub fn decode_in<T: serde::de::DeserializeOwned>(
        format: u8,
        bytes: &[u8],
        copy_in: fn(&mut T) -> &mut TreeCopy,
    ) -> Result<T, DecodeError> {
        TreeCopy::take_in(format, bytes, copy_in).map(|(whole, _)| whole)
    }

    /// Like [`TreeCopy::decode_in`], and also returns the bytes that follow.
    pub(super) fn take_in<T: serde::de::DeserializeOwned>(
        format: u8,
        bytes: &[u8],
        copy_in: fn(&mut T) -> &mut TreeCopy,
    ) -> Result<(T, &[u8]), DecodeError> {
        let (mut whole, rest) = postcard::take_from_bytes(bytes)?;
        if format <= 1 {
            return Ok((whole, rest));
        }
        let (history, rest) = postcard::take_from_bytes(rest)?;
        copy_in(&mut whole).history = Some(history);
        Ok((whole, rest))
    }

    /// A document that was read or pinned.
    #[must_use]
    pub fn get(&self, path: &str) -> Option<&Value> {
        self.documents.get(path).or_else(|| self.pinned.get(path).map(|(_, value)| value))
    }
}

pub(super) fn edit(documents: &mut Documents, edits: Edits) {
    for (path, value) in edits {
        match value {
            Some(value) => documents.insert(path, value),
            None => documents.remove(&path),
        };
    }
}
