//! A waiting broker's report, and its way to the operator's command. It travels through the
//! coordinator as ephemeral documents, so the coordinator's login and TLS protect it.
//!
//! ```text
//! /rebuild                                   exists once a command has asked for reports
//! /rebuild/<id>.<session>.<n>                part n of: | format: u8 | postcard | appendix |
//! /rebuild/<id>.<session>.complete           all parts are there
//! /rebuild/<id>.<session>.fenced-<number>    the broker is durably fenced below that generation
//! /rebuild/<id>.<session>.rejoin             the command permits the stray broker to join
//! ```
//!
//! The appendix is `| version: u8 | postcard |`, and holds each log's [`LogDetails`]. Releases
//! before 0.1.5 write none and skip it, so their brokers and commands can take part.

use std::collections::BTreeMap;

use bellwether_protocol::ids::BrokerId;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::RebuildError;
use super::copy::{COPY_FORMAT, DecodeError, TreeCopy};
use crate::coordinator::{Conflict, Coordinator, Path, Version, Write, WriteError};
use crate::paths;
use crate::records::RecordError;
use crate::state_loss::tolerate;

const PART_BYTES: usize = 512 * 1024;
/// A report may take 2 GiB, over ten times as much as 100,000 queues need.
const PARTS_MAX: usize = 4_096;
const COMPLETE: &str = "complete";
const APPENDIX_VERSION: u8 = 1;

/// What one broker has on its disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub broker: u32,
    pub store: Uuid,
    /// The copy, with the secrets that the broker can decrypt as plain documents.
    pub copy: TreeCopy,
    /// The logs by queue id.
    pub logs: BTreeMap<Uuid, LogReport>,
}

/// One replica's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogReport {
    pub store: Uuid,
    /// Each epoch with its first offset, ascending.
    pub epochs: Vec<(u64, u64)>,
    pub end: u64,
    pub is_corrupt: bool,
    /// `None` from a release before 0.1.5. The report's appendix carries it.
    #[serde(skip)]
    pub details: Option<LogDetails>,
}

/// What a log's records are, and how many of them are committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogDetails {
    /// From here on, the log holds only epoch starts, consumer records and clock records.
    pub content_end: u64,
    /// The high watermark of the log's checkpoint.
    pub high_watermark: u64,
}

impl Report {
    pub(super) fn encode(&self) -> Vec<u8> {
        let (format, mut bytes) = self.copy.encode_in(self);
        bytes.insert(0, format);
        let details = self.logs.iter().filter_map(|(queue, log)| Some((*queue, log.details?)));
        let details = BTreeMap::from_iter(details);
        if !details.is_empty() {
            bytes.push(APPENDIX_VERSION);
            bytes.extend(postcard::to_vec(&details).expect("ids and numbers always encode"));
        }
        bytes
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Report, RecordError> {
        let unreadable = |reason| RecordError { what: "broker's report", reason };
        let too_new = || unreadable("use the same version as the brokers".to_owned());
        let malformed = |error: DecodeError| unreadable(error.to_string());
        let [format @ 1..=COPY_FORMAT, rest @ ..] = bytes else { return Err(too_new()) };
        let (mut report, appendix) =
            TreeCopy::take_in(*format, rest, |report: &mut Report| &mut report.copy)
                .map_err(malformed)?;
        let details: BTreeMap<Uuid, LogDetails> = match appendix {
            [] => BTreeMap::new(),
            [APPENDIX_VERSION, rest @ ..] => postcard::from_bytes(rest).map_err(malformed)?,
            _ => return Err(too_new()),
        };
        for (queue, log) in &mut report.logs {
            log.details = details.get(queue).copied();
        }
        Ok(report)
    }

    pub(super) fn followed_outdated(&self) -> bool {
        self.copy.position.is_some_and(|position| position.followed_outdated)
    }

    /// Whether each broker has made a write that the other did not see afterwards.
    pub(super) fn has_forked_from(&self, other: &Report) -> bool {
        self.copy.history.as_ref().zip(other.copy.history.as_ref()).is_some_and(|(ours, theirs)| {
            ours.is_ahead_of(theirs, BrokerId(self.broker))
                && theirs.is_ahead_of(ours, BrokerId(other.broker))
        })
    }

    pub(super) fn has_strayed_from(&self, other: &Report) -> bool {
        let (histories, me) =
            (self.copy.history.as_ref().zip(other.copy.history.as_ref()), self.broker);
        self.has_forked_from(other)
            && histories.is_some_and(|(ours, theirs)| ours.has_strayed_from(theirs, BrokerId(me)))
    }
}

/// The documents of one session of one broker. A broker's logs do not change while they exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Upload {
    pub broker: BrokerId,
    session: i64,
}

impl Upload {
    #[must_use]
    pub fn of(session: &dyn Coordinator, broker: BrokerId) -> Upload {
        Upload { broker, session: session.session().id }
    }

    /// Uploads the report, if a command has asked for it and it is not there yet.
    ///
    /// # Errors
    /// The coordinator did not answer, or refused a write.
    pub async fn answer(
        self,
        session: &dyn Coordinator,
        report: impl Future<Output = Report>,
    ) -> Result<(), RebuildError> {
        let found = session.read_many(&[paths::rebuild(), self.path(COMPLETE)]).await?;
        if !matches!(found[..], [Some(_), None]) {
            return Ok(());
        }
        self.remove_documents(session).await?;
        for (number, part) in report.await.encode().chunks(PART_BYTES).enumerate() {
            create(session, self.path(number), Bytes::copy_from_slice(part)).await?;
        }
        Ok(create(session, self.path(COMPLETE), Bytes::new()).await?)
    }

    /// Reports that the broker has durably stored the fence.
    ///
    /// # Errors
    /// The coordinator did not answer, or refused the write.
    pub async fn confirm_fence(
        self,
        session: &dyn Coordinator,
        generation: u64,
    ) -> Result<(), RebuildError> {
        if session.read(&self.fence(generation)).await?.is_none() {
            create(session, self.fence(generation), Bytes::new()).await?;
        }
        Ok(())
    }

    /// Whether an operator has permitted the broker, which is stray, to discard its copy and join.
    ///
    /// # Errors
    /// The coordinator did not answer.
    pub async fn is_permitted(self, session: &dyn Coordinator) -> Result<bool, RebuildError> {
        Ok(session.read(&self.permit()).await?.is_some())
    }

    /// Removes the broker's documents. The last broker also removes the request.
    ///
    /// # Errors
    /// The coordinator did not answer, or refused a write.
    pub async fn withdraw(self, session: &dyn Coordinator) -> Result<(), RebuildError> {
        self.remove_documents(session).await?;
        match session.write(vec![Write::Delete { path: paths::rebuild(), version: None }]).await {
            Err(WriteError::Refused { conflict: Conflict::HasChildren, .. }) => Ok(()),
            outcome => Ok(tolerate(Conflict::Missing, outcome)?),
        }
    }

    /// The complete upload of `broker` among these children of `/rebuild`.
    pub(super) fn find(names: &[String], broker: BrokerId) -> Option<Upload> {
        let (prefix, suffix) = (format!("{broker}."), format!(".{COMPLETE}"));
        let session = |name: &String| name.strip_circumfix(&prefix, &suffix)?.parse().ok();
        names.iter().find_map(session).map(|session| Upload { broker, session })
    }

    pub(super) async fn download(self, session: &dyn Coordinator) -> Result<Report, RebuildError> {
        let mut bytes = Vec::new();
        for number in 0..PARTS_MAX {
            let Some(part) = session.read(&self.path(number)).await? else { break };
            bytes.extend_from_slice(&part.bytes);
        }
        session.read(&self.path(COMPLETE)).await?.ok_or(RebuildError::Silent(self.broker))?;
        Ok(Report::decode(&bytes)?)
    }

    pub(super) fn permit(self) -> Path {
        self.path("rejoin")
    }

    /// The condition that the broker still waits with the logs that it reported.
    pub(super) fn is_current(self) -> Write {
        Write::Check { path: self.path(COMPLETE), version: Version(0) }
    }

    pub(super) fn fence(self, generation: u64) -> Path {
        self.path(format_args!("fenced-{generation}"))
    }

    fn path(self, suffix: impl std::fmt::Display) -> Path {
        paths::rebuild().child(&format!("{}.{}.{suffix}", self.broker, self.session))
    }

    /// Includes the documents of the broker's earlier sessions.
    async fn remove_documents(self, session: &dyn Coordinator) -> Result<(), RebuildError> {
        let prefix = format!("{}.", self.broker);
        let mut names = session.children(&paths::rebuild()).await?;
        names.retain(|name| name.starts_with(&prefix));
        names.sort_by_key(|name| !name.ends_with(COMPLETE));
        for name in names {
            let delete = Write::Delete { path: paths::rebuild().child(&name), version: None };
            tolerate(Conflict::Missing, session.write(vec![delete]).await)?;
        }
        Ok(())
    }
}

async fn create(session: &dyn Coordinator, path: Path, bytes: Bytes) -> Result<(), WriteError> {
    session.write(vec![Write::Create { path, bytes, ephemeral: true }]).await.map(drop)
}
