//! The leadership history in a queue's state: recent elections, the last resignation, the last
//! recorded committed offset, any unclean leader election, the elections of sole survivors, and an
//! orderly shutdown. The elections and the resignation are for operators; the protocol acts on the
//! rest.

use bellwether_protocol::ids::{BrokerIncarnation, Epoch, Offset};
pub use bellwether_protocol::reported_log::LogPoint;
use serde::{Deserialize, Serialize};

use super::UnknownFields;
use super::shutdown::{Shutdown, ShutdownJson};
use super::survivor::{SoleSurvivor, SoleSurvivorJson};
use super::unknown_fields::UnknownStateFields;
use crate::paths;

/// Maximum number of elections kept. Each adds about 130 bytes to a document that every broker
/// reads.
pub const ELECTIONS_MAX: usize = 8;
/// Maximum characters of a stored reason: enough for a sentence, while keeping the state small.
pub const WHY_CHARS_MAX: usize = 240;

/// A queue's leadership history. Documents of older versions lack all of these fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaderHistory {
    /// Oldest first.
    pub elections: Vec<Election>,
    /// Who resigned and why. Set only while there is no leader.
    pub resignation: Option<Resignation>,
    pub committed: Option<Committed>,
    pub salvage_gaps: super::SalvageGaps,
    pub unclean_election: Option<UncleanElection>,
    /// A forced epoch that lost nothing itself, and the last one before it that did. Read it with
    /// [`LeaderHistory::last_loss_epoch`], because it may be outdated.
    pub earlier_loss: Option<(Epoch, Epoch)>,
    /// The last epoch that was forced or won with an unverified log, and an upper bound of the
    /// messages that were ever enqueued in that log. A loss that shows later is counted against it.
    pub inherited_messages: Option<(Epoch, u64)>,
    /// Oldest first.
    pub sole_survivors: Vec<SoleSurvivor>,
    /// The last epoch that was won with an unverified log. If several disks have lost data, that
    /// leader lacked confirmed messages, which an older log may still hold (G23).
    pub unverified_epoch: Option<Epoch>,
    /// The first such epoch at feature level 12. The ids that links give to messages include the
    /// epochs from here on (G24). It never changes, so no message changes its id (G19).
    pub first_unverified_epoch: Option<Epoch>,
    /// Read it with [`super::QueueState::shutdown`], because it may be outdated.
    pub shutdown: Option<Shutdown>,
    /// Unknown fields that a newer version wrote inside the state's entries.
    pub entry_fields: Option<Box<UnknownStateFields>>,
}

/// One change of leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Election {
    pub epoch: Epoch,
    /// Unix time in milliseconds, by the writer's clock.
    pub at_ms: u64,
    pub from: Option<BrokerIncarnation>,
    pub to: BrokerIncarnation,
    pub trigger: Trigger,
    /// After a resignation, the old leader's reason.
    pub why: Option<String>,
    /// Time from noticing the need for a new leader to sending the CAS.
    pub took_ms: u64,
}

/// What caused a change of leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Trigger {
    /// The queue was declared.
    Declared,
    /// The leader's process was provably dead.
    ProcessGone,
    /// The leader's coordinator session expired.
    SessionExpired,
    /// A majority of the replicas could not connect to the leader.
    Unreachable,
    /// The leader resigned.
    Resigned,
    /// The leader's broker drained or stopped, and named its successor.
    Drained,
    /// Leadership moved to the preferred or a healthier replica.
    Moved,
    /// An operator forced an unclean election.
    Forced,
    /// Not an election: an operator acknowledged the losses of an unclean election.
    TaintCleared,
    /// A trigger written by a newer version.
    Other(String),
}

impl Trigger {
    /// The stored name.
    #[must_use]
    pub fn as_str(&self) -> &str {
        match self {
            Trigger::Declared => "declared",
            Trigger::ProcessGone => "process gone",
            Trigger::SessionExpired => "session expired",
            Trigger::Unreachable => "unreachable",
            Trigger::Resigned => "resigned",
            Trigger::Drained => "drained",
            Trigger::Moved => "moved",
            Trigger::Forced => "forced",
            Trigger::TaintCleared => "taint cleared",
            Trigger::Other(text) => text,
        }
    }

    fn parse(text: String) -> Trigger {
        let known = [
            Trigger::Declared,
            Trigger::ProcessGone,
            Trigger::SessionExpired,
            Trigger::Unreachable,
            Trigger::Resigned,
            Trigger::Drained,
            Trigger::Moved,
            Trigger::Forced,
            Trigger::TaintCleared,
        ];
        known.into_iter().find(|trigger| trigger.as_str() == text).unwrap_or(Trigger::Other(text))
    }
}

/// A leader's resignation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resignation {
    pub by: BrokerIncarnation,
    pub why: String,
}

/// The committed position, recorded while a replica is out of sync. It shows what would be lost if
/// that replica were the last survivor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Committed {
    /// Every offset below this was committed.
    pub end: Offset,
    /// The number of messages enqueued below `end`.
    pub enqueued: u64,
    /// How many of those were settled, purged or expired.
    pub settled: u64,
    pub at_ms: u64,
    /// The recording leader's epoch and its first offset. A replica whose last epoch is older may
    /// hold uncommitted messages from that offset on. `None` if written by an older version.
    pub term: Option<(Epoch, Offset)>,
    /// From here up to `end`, the log holds only records whose loss is no loss (G22). `None` if
    /// written by a version before 0.1.5.
    pub content: Option<LogPoint>,
}

/// An unclean leader election: an operator forced a leader that may lack confirmed messages, or a
/// sole survivor turned out to lack records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UncleanElection {
    /// The first epoch of the forced leader.
    pub epoch: Epoch,
    pub by: BrokerIncarnation,
    pub at_ms: u64,
    /// The forced leader's log end at the time.
    pub end: Offset,
    /// The number of confirmed messages known to be lost.
    pub lost: u64,
    /// Whether more messages may have been lost.
    pub maybe_more_lost: bool,
    /// Set once an operator acknowledges the loss. The protocol ignores this: older logs may still
    /// conflict with the queue's.
    pub cleared: Option<Cleared>,
}

/// Who acknowledged the loss, and when.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cleared {
    pub at_ms: u64,
    pub by: ClearedBy,
}

/// Who has cleared a forced epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClearedBy {
    /// The election itself, which only fences because it lost nothing.
    Election,
    /// An operator, described for people.
    Operator(String),
}

impl ClearedBy {
    /// The stored form of [`ClearedBy::Election`]. Release 0.1.4 prints it as the operator's name.
    const ELECTION: &str = "the election, which found no loss";

    /// The stored form.
    #[must_use]
    pub fn as_str(&self) -> &str {
        match self {
            ClearedBy::Election => ClearedBy::ELECTION,
            ClearedBy::Operator(description) => description,
        }
    }

    fn parse(text: String) -> ClearedBy {
        if text == ClearedBy::ELECTION { ClearedBy::Election } else { ClearedBy::Operator(text) }
    }
}

impl LeaderHistory {
    /// Adds an election and clears the pending resignation and the record of a shutdown.
    #[must_use]
    pub fn with_election(mut self, election: Election) -> LeaderHistory {
        self.resignation = None;
        self.shutdown = None;
        self.push(election);
        self
    }

    /// Records that an operator acknowledged the losses of an unclean election. Also adds an entry
    /// to `elections`, where operators look for a queue's history. `None` if there is nothing to
    /// clear.
    #[must_use]
    pub fn with_unclean_election_cleared(mut self, cleared: Cleared) -> Option<LeaderHistory> {
        let taint = self.unclean_election.as_mut().filter(|taint| taint.cleared.is_none())?;
        let more = if taint.maybe_more_lost { ", perhaps more" } else { "" };
        let why = format!(
            "by {}; {} confirmed messages are known to be lost{more}",
            cleared.by.as_str(),
            taint.lost
        );
        let told = Election {
            epoch: taint.epoch,
            at_ms: cleared.at_ms,
            from: Some(taint.by),
            to: taint.by,
            trigger: Trigger::TaintCleared,
            why: Some(truncate_reason(&why)),
            took_ms: 0,
        };
        taint.cleared = Some(cleared);
        self.push(told);
        Some(self)
    }

    /// The unclean election, if no operator has cleared it yet.
    #[must_use]
    pub fn uncleared_unclean_election(&self) -> Option<&UncleanElection> {
        self.unclean_election.as_ref().filter(|taint| taint.cleared.is_none())
    }

    fn push(&mut self, election: Election) {
        self.elections.push(election);
        let surplus = self.elections.len().saturating_sub(ELECTIONS_MAX);
        self.elections.drain(..surplus);
    }
}

/// `why`, truncated to `WHY_CHARS_MAX` characters.
#[must_use]
pub fn truncate_reason(why: &str) -> String {
    match why.char_indices().nth(WHY_CHARS_MAX) {
        Some((at, _)) => format!("{}…", &why[..at]),
        None => why.to_owned(),
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct ElectionJson {
    epoch: u64,
    at_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    from: Option<String>,
    to: String,
    trigger: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    why: Option<String>,
    took_ms: u64,
    #[serde(flatten)]
    unknown: UnknownFields,
}

#[derive(Serialize, Deserialize)]
pub(super) struct ResignationJson {
    by: String,
    why: String,
    #[serde(flatten)]
    unknown: UnknownFields,
}

#[derive(Serialize, Deserialize)]
pub(super) struct CommittedJson {
    end: u64,
    enqueued: u64,
    settled: u64,
    at_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    epoch: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    epoch_start: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    content: Option<(u64, u64)>,
    #[serde(flatten)]
    unknown: UnknownFields,
}

#[derive(Serialize, Deserialize)]
pub(super) struct TaintJson {
    epoch: u64,
    by: String,
    at_ms: u64,
    end: u64,
    lost: u64,
    more: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cleared: Option<ClearedJson>,
    #[serde(flatten)]
    unknown: UnknownFields,
}

#[derive(Serialize, Deserialize)]
struct ClearedJson {
    at_ms: u64,
    by: String,
    #[serde(flatten)]
    unknown: UnknownFields,
}

/// The fields of [`LeaderHistory`], flattened into the state document.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct PastJson {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    elections: Vec<ElectionJson>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    resigned: Option<ResignationJson>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    committed: Option<CommittedJson>,
    #[serde(default, skip_serializing_if = "super::SalvageGaps::is_empty")]
    salvage_gaps: super::SalvageGaps,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    tainted: Option<TaintJson>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    earlier_loss: Option<(u64, u64)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    inherited_messages: Option<(u64, u64)>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    sole_survivors: Vec<SoleSurvivorJson>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    shutdown: Option<ShutdownJson>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    unverified_epoch: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    first_unverified_epoch: Option<u64>,
}

impl From<&LeaderHistory> for PastJson {
    fn from(past: &LeaderHistory) -> PastJson {
        let none = UnknownStateFields::default();
        let later = past.entry_fields.as_deref().unwrap_or(&none);
        let election = |election: &Election| ElectionJson {
            epoch: election.epoch.0,
            at_ms: election.at_ms,
            from: election.from.map(|incarnation| incarnation.to_string()),
            to: election.to.to_string(),
            trigger: election.trigger.as_str().to_owned(),
            why: election.why.clone(),
            took_ms: election.took_ms,
            unknown: later.elections.get(election),
        };
        PastJson {
            elections: past.elections.iter().map(election).collect(),
            resigned: past.resignation.as_ref().map(|resignation| ResignationJson {
                by: resignation.by.to_string(),
                why: resignation.why.clone(),
                unknown: later.resigned.get(resignation),
            }),
            committed: past.committed.map(|committed| CommittedJson {
                end: committed.end.0,
                enqueued: committed.enqueued,
                settled: committed.settled,
                at_ms: committed.at_ms,
                epoch: committed.term.map(|(epoch, _)| epoch.0),
                epoch_start: committed.term.map(|(_, start)| start.0),
                content: committed.content.map(|(epoch, end)| (epoch.0, end.0)),
                unknown: later.committed.get(&committed),
            }),
            salvage_gaps: past.salvage_gaps.clone(),
            tainted: past.unclean_election.as_ref().map(|taint| TaintJson {
                epoch: taint.epoch.0,
                by: taint.by.to_string(),
                at_ms: taint.at_ms,
                end: taint.end.0,
                lost: taint.lost,
                more: taint.maybe_more_lost,
                cleared: taint.cleared.as_ref().map(|cleared| ClearedJson {
                    at_ms: cleared.at_ms,
                    by: cleared.by.as_str().to_owned(),
                    unknown: later.cleared.get(cleared),
                }),
                unknown: later.taint(taint),
            }),
            earlier_loss: past.earlier_loss.map(|(forced, lossy)| (forced.0, lossy.0)),
            inherited_messages: past.inherited_messages.map(|(epoch, count)| (epoch.0, count)),
            sole_survivors: past.sole_survivors.iter().map(SoleSurvivorJson::from).collect(),
            shutdown: past.shutdown.as_ref().map(ShutdownJson::from),
            unverified_epoch: past.unverified_epoch.map(|epoch| epoch.0),
            first_unverified_epoch: past.first_unverified_epoch.map(|epoch| epoch.0),
        }
    }
}

impl PastJson {
    /// `later` holds the unknown fields found in the rest of the state.
    pub(super) fn into_history(
        self,
        mut entry_fields: UnknownStateFields,
    ) -> Result<LeaderHistory, String> {
        let mut elections = Vec::with_capacity(self.elections.len());
        for json in self.elections {
            let (election, unknown) = election(json)?;
            entry_fields.elections.insert(election.clone(), unknown);
            elections.push(election);
        }
        let mut resignation = None;
        if let Some(json) = self.resigned {
            let resigned = Resignation { by: life(&json.by)?, why: json.why };
            entry_fields.resigned.insert(resigned.clone(), json.unknown);
            resignation = Some(resigned);
        }
        let mut noted = None;
        if let Some(json) = self.committed {
            let committed = Committed {
                end: Offset(json.end),
                enqueued: json.enqueued,
                settled: json.settled,
                at_ms: json.at_ms,
                term: json.epoch.map(Epoch).zip(json.epoch_start.map(Offset)),
                content: json.content.map(|(epoch, end)| (Epoch(epoch), Offset(end))),
            };
            entry_fields.committed.insert(committed, json.unknown);
            noted = Some(committed);
        }
        let mut tainted = None;
        if let Some(json) = self.tainted {
            let (taint, unknown, of_cleared) = taint(json)?;
            entry_fields.tainted.insert((taint.epoch, taint.by), unknown);
            if let Some(cleared) = &taint.cleared {
                entry_fields.cleared.insert(cleared.clone(), of_cleared);
            }
            tainted = Some(taint);
        }
        let sole_survivors = self.sole_survivors.into_iter().map(SoleSurvivor::try_from);
        let sole_survivors = sole_survivors.collect::<Result<_, _>>()?;
        let entry_fields =
            (entry_fields != UnknownStateFields::default()).then(|| Box::new(entry_fields));
        Ok(LeaderHistory {
            elections,
            resignation,
            committed: noted,
            salvage_gaps: self.salvage_gaps,
            unclean_election: tainted,
            earlier_loss: self.earlier_loss.map(|(forced, lossy)| (Epoch(forced), Epoch(lossy))),
            inherited_messages: self.inherited_messages.map(|(epoch, count)| (Epoch(epoch), count)),
            sole_survivors,
            shutdown: self.shutdown.map(Shutdown::from),
            unverified_epoch: self.unverified_epoch.map(Epoch),
            first_unverified_epoch: self.first_unverified_epoch.map(Epoch),
            entry_fields,
        })
    }
}

fn election(json: ElectionJson) -> Result<(Election, UnknownFields), String> {
    let election = Election {
        epoch: Epoch(json.epoch),
        at_ms: json.at_ms,
        from: json.from.as_deref().map(life).transpose()?,
        to: life(&json.to)?,
        trigger: Trigger::parse(json.trigger),
        why: json.why,
        took_ms: json.took_ms,
    };
    Ok((election, json.unknown))
}

/// Returns the unclean election, its unknown fields, and those of its `cleared` entry.
fn taint(json: TaintJson) -> Result<(UncleanElection, UnknownFields, UnknownFields), String> {
    let (cleared, of_cleared) = match json.cleared {
        Some(json) => {
            (Some(Cleared { at_ms: json.at_ms, by: ClearedBy::parse(json.by) }), json.unknown)
        }
        None => (None, UnknownFields::new()),
    };
    let taint = UncleanElection {
        epoch: Epoch(json.epoch),
        by: life(&json.by)?,
        at_ms: json.at_ms,
        end: Offset(json.end),
        lost: json.lost,
        maybe_more_lost: json.more,
        cleared,
    };
    Ok((taint, json.unknown, of_cleared))
}

pub(super) fn life(text: &str) -> Result<BrokerIncarnation, String> {
    paths::parse_incarnation(text).ok_or_else(|| format!("{text:?} is not a broker incarnation"))
}
