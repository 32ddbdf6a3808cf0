//! The plan of a rebuild: the documents to write, and what they put at risk. Pure.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_protocol::ids::{BrokerId, Member, QueueId, StoreId};
use bellwether_protocol::names::{QueueName, UserName, VirtualHost};
use bytes::Bytes;

use super::RebuildError;
use super::copy::{Documents, Value};
use super::generation::Generation;
pub use super::leaders::Risk;
use super::leaders::choose;
use super::merge::{Merged, Queue, parsed, replay};
use super::replica::{Replica, Suspect};
use super::report::Report;
use super::superseded::{self, Superseded};
use crate::coordinator::Path;
use crate::paths::{self, PathKind};
use crate::records::{
    BindingsRecord, DrainRecord, ExchangeRecord, NameRecord, QueueDefinition, QueueState,
    RecordError, TombstoneRecord, UnknownFields,
};
use crate::tombstone::{Stores, registered};

/// What a rebuild would do. It has no `Debug`, because the documents hold password verifiers.
pub struct Plan {
    pub generation: Generation,
    /// The broker with the newest copy.
    pub source: BrokerId,
    /// The data directories that take part.
    pub present: Vec<Member>,
    /// The brokers whose last data directory does not.
    pub missing: Vec<BrokerId>,
    /// The brokers that may have used the outdated tree.
    pub suspects: Vec<BrokerId>,
    /// Those of them whose history may just as well be the real one.
    pub rivals: Vec<BrokerId>,
    pub queues: Vec<QueuePlan>,
    /// The users that lose their passwords.
    pub without_password: Vec<UserName>,
    /// The virtual hosts whose links lose their passwords.
    pub links_without_password: Vec<VirtualHost>,
    /// Some of those passwords are stored, but under another key than the broker now has.
    pub has_wrong_key: bool,
    pub documents: BTreeMap<Path, Bytes>,
}

/// What becomes of one queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueuePlan {
    pub virtual_host: VirtualHost,
    pub name: QueueName,
    /// The brokers with the most recent log. One of them will lead.
    pub candidates: Vec<BrokerId>,
    /// The last epoch and the end of that log.
    pub position: (u64, u64),
    pub risk: Option<Risk>,
}

impl Plan {
    /// Plans a generation above `last_generation` and above all that the reports name.
    ///
    /// # Errors
    /// No report has a copy, the reports are of different clusters, or a document is unreadable.
    pub fn new(
        reports: &[Report],
        last_generation: u64,
        now_ms: u64,
    ) -> Result<Plan, RebuildError> {
        let merged = Merged::new(reports)?;
        let fences = reports.iter().flat_map(|it| it.copy.position).map(|it| it.fenced_below);
        let number = fences.fold(last_generation, u64::max) + 1;
        let (queues, displaced) = merged.queues()?;
        let suspects = merged.reports.iter().filter(|report| !merged.trusts(report));
        let rivals = merged.reports.iter().filter(|report| merged.is_rival(report));
        let mut plan = Plan {
            generation: Generation { lineage: merged.position.lineage, number },
            source: BrokerId(merged.source.broker),
            present: merged.reports.iter().map(|report| member(report, report.store)).collect(),
            missing: missing(&merged, &queues)?,
            suspects: suspects.map(|report| BrokerId(report.broker)).collect(),
            rivals: rivals.map(|report| BrokerId(report.broker)).collect(),
            queues: Vec::new(),
            without_password: Vec::new(),
            links_without_password: Vec::new(),
            has_wrong_key: false,
            documents: BTreeMap::new(),
        };
        plan.add_others(&merged.documents)?;
        plan.add_queues(&merged, &queues, now_ms)?;
        for (QueueDefinition { queue, virtual_host, name, .. }, _) in displaced {
            if merged.reports.iter().any(|report| report.logs.contains_key(&queue.0)) {
                let (candidates, position, risk) = (Vec::new(), (0, 0), Some(Risk::NameTaken));
                plan.queues.push(QueuePlan { virtual_host, name, candidates, position, risk });
            }
        }
        Ok(plan)
    }

    /// Whether the plan may lose something that could still be recovered.
    #[must_use]
    pub fn needs_force(&self) -> bool {
        let has_risk = self.queues.iter().any(|queue| queue.risk.is_some());
        has_risk || self.has_wrong_key || !self.missing.is_empty() || !self.rivals.is_empty()
    }

    /// Adds everything except the queues. Only the present stores are recorded, which tells any
    /// other that it was left out.
    fn add_others(&mut self, documents: &Documents) -> Result<(), RecordError> {
        let mut stores = Stores::default();
        for &Member { broker, store } in &self.present {
            stores.present.insert(broker, store);
            self.documents.insert(paths::store(broker), registered(None, broker, store).to_bytes());
        }
        for (path, value) in documents {
            let path = Path(path.clone());
            let bytes = match (paths::parse(&path), value) {
                (Some(PathKind::Queue(_) | PathKind::QueueState(_)), _)
                | (Some(PathKind::Bindings(..) | PathKind::Store(_)), _) => None,
                (None, _) if path.is_within(&paths::all_superseded()) => None,
                (Some(PathKind::Deleted(_)), Value::Plain(bytes)) => {
                    let stores = Some(stores.possible_holders());
                    Some(TombstoneRecord { stores, ..TombstoneRecord::parse(bytes)? }.to_bytes())
                }
                (Some(PathKind::Exchange(..)), Value::Plain(bytes)) => {
                    // Brokers skip an unreadable exchange, so it must not prevent a rebuild.
                    if let Ok(ExchangeRecord { pages: Some(id), .. }) = ExchangeRecord::parse(bytes)
                    {
                        self.add_bindings(id, documents)?;
                    }
                    Some(bytes.clone().into())
                }
                (_, Value::Plain(bytes)) => Some(bytes.clone().into()),
                (kind, Value::Secret { redacted, sealed }) => {
                    if let Some(PathKind::User(user)) = kind {
                        self.without_password.push(user);
                        self.has_wrong_key |= sealed.is_some();
                    } else if let Some(PathKind::Parameters(host)) = kind {
                        self.links_without_password.push(host);
                        self.has_wrong_key |= sealed.is_some();
                    }
                    redacted.clone().map(Bytes::from)
                }
            };
            self.documents.extend(bytes.map(|bytes| (path, bytes)));
        }
        Ok(())
    }

    fn add_queues(
        &mut self,
        merged: &Merged<'_>,
        queues: &[Queue],
        now_ms: u64,
    ) -> Result<(), RecordError> {
        let own_tree = |it: &Report| (!merged.trusts(it)).then(|| replay(it, [it].into_iter()));
        let brokers = Vec::from_iter(merged.reports.iter().map(|it| (*it, own_tree(it))));
        let mut superseded = superseded::in_copy(&merged.documents)?;
        superseded.retain(|(queue, store)| {
            merged.reports.iter().flat_map(|it| it.logs.get(queue)).any(|log| log.store == *store)
        });
        for (definition, copied) in queues {
            let QueueDefinition { queue, virtual_host, name, .. } = definition.clone();
            let replicas = replicas(queue, &brokers, &superseded)?;
            let choice = choose(copied, &replicas, &self.present, now_ms);
            superseded.extend(choice.superseded.iter().map(|member| (queue.0, member.store.0)));
            let name_record = NameRecord { queue, unknown: UnknownFields::new() };
            self.documents.extend([
                (paths::name(&virtual_host, &name), name_record.to_bytes()),
                (paths::queue(queue), definition.to_bytes()),
                (paths::queue_state(queue), choice.state.to_bytes()),
            ]);
            self.add_bindings(queue, &merged.documents)?;
            let candidates = choice.state.isr.iter().map(|member| member.broker).collect();
            let (position, risk) = (choice.position, choice.risk);
            self.queues.push(QueuePlan { virtual_host, name, candidates, position, risk });
        }
        self.documents.extend(superseded::pages(&superseded, ""));
        self.add_disputed_deletions(merged, &brokers)
    }

    /// Without a history, or with a wrong clock, a stray broker's copy can pass for the newest. A
    /// queue that it deleted is then still whole on the brokers that outnumber it.
    fn add_disputed_deletions(
        &mut self,
        merged: &Merged<'_>,
        brokers: &[(&Report, Option<Documents>)],
    ) -> Result<(), RecordError> {
        if 2 * self.suspects.len() <= brokers.len() {
            return Ok(());
        }
        let suspects = brokers.iter().filter_map(|(report, tree)| Some((*report, tree.as_ref()?)));
        let mut disputed = BTreeMap::new();
        for (report, tree) in suspects.clone() {
            for id in report.logs.keys().copied().map(QueueId) {
                let definition = parsed(tree.get(&paths::queue(id).0), QueueDefinition::parse)?;
                let state = parsed(tree.get(&paths::queue_state(id).0), QueueState::parse)?;
                let Some((definition, state)) = definition.zip(state) else { continue };
                let has_log = |member: &Member| {
                    suspects
                        .clone()
                        .any(|it| it.0.broker == member.broker.0 && it.0.logs.contains_key(&id.0))
                };
                if merged.documents.contains_key(&paths::deleted(id).0)
                    && state.isr.iter().all(has_log)
                {
                    disputed.insert(id, definition);
                }
            }
        }
        for QueueDefinition { virtual_host, name, .. } in disputed.into_values() {
            let (candidates, position, risk) = (Vec::new(), (0, 0), Some(Risk::Deleted));
            self.queues.push(QueuePlan { virtual_host, name, candidates, position, risk });
        }
        Ok(())
    }

    /// The page table names the pages' versions, which start again at 0.
    fn add_bindings(&mut self, queue: QueueId, documents: &Documents) -> Result<(), RecordError> {
        let page = |path: &Path| parsed(documents.get(&path.0), BindingsRecord::parse);
        let Some(mut first) = page(&paths::bindings(queue))? else { return Ok(()) };
        if let Some(table) = &mut first.pages {
            table.versions.fill(0);
            for path in table.pages().map(|(number, _)| paths::bindings_page(queue, number)) {
                let bytes = page(&path)?.unwrap_or_default().to_bytes();
                self.documents.insert(path, bytes);
            }
        }
        self.documents.insert(paths::bindings(queue), first.to_bytes());
        Ok(())
    }
}

/// The logs of `queue`. A broker that may have used the outdated tree comes with its own documents.
fn replicas<'a>(
    queue: QueueId,
    brokers: &[(&'a Report, Option<Documents>)],
    superseded: &Superseded,
) -> Result<Vec<Replica<'a>>, RecordError> {
    let mut replicas = Vec::new();
    for (report, own_tree) in brokers {
        let Some(log) = report.logs.get(&queue.0) else { continue };
        let mut suspect = None;
        if let Some(documents) = own_tree {
            let state = parsed(documents.get(&paths::queue_state(queue).0), QueueState::parse)?;
            suspect = Some(Suspect::new(state));
        }
        let is_usable = !log.is_corrupt && !superseded.contains(&(queue.0, log.store));
        replicas.push(Replica { member: member(report, log.store), log, is_usable, suspect });
    }
    Ok(replicas)
}

/// The absent brokers that hold a replica, or have joined and are not retired.
fn missing(merged: &Merged<'_>, queues: &[Queue]) -> Result<Vec<BrokerId>, RecordError> {
    let mut known = BTreeSet::new();
    for (_, state) in queues {
        known.extend(state.isr.iter().map(|member| member.broker).chain(state.replicas.clone()));
    }
    for kind in merged.kinds() {
        let PathKind::Store(broker) = kind else { continue };
        let drain = parsed(merged.documents.get(&paths::drained(broker).0), DrainRecord::parse)?;
        known.extend(drain.is_none_or(|drain| !drain.retired).then_some(broker));
    }
    for report in &merged.reports {
        if merged.has_store_of(report)? {
            known.remove(&BrokerId(report.broker));
        }
    }
    Ok(known.into_iter().collect())
}

fn member(report: &Report, store: uuid::Uuid) -> Member {
    Member { broker: BrokerId(report.broker), store: StoreId(store) }
}
