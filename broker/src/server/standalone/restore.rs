//! Restores a standalone broker's lost files from its other files: `store.json` from the tree or
//! the metadata copy, and the tree from the copy and the logs, as `cluster rebuild` would.
//!
//! *Invariant:* a cluster's copy restores nothing, nor does a copy that lacks a withdrawal.

use std::io;
use std::path::Path as FilePath;
use std::sync::Arc;
use std::time::SystemTime;

use bellwether_cluster::metadata::copy::{read_public, withdrawals};
use bellwether_coordinator::coordinator::{Path, Version};
use bellwether_coordinator::embedded::Documents;
use bellwether_coordinator::paths::{self, PathKind};
use bellwether_coordinator::rebuild::copy::{Counter, Position, TreeCopy, Value};
use bellwether_coordinator::rebuild::generation::Generation;
use bellwether_coordinator::rebuild::plan::Plan;
use bellwether_coordinator::rebuild::report::Report;
use bellwether_coordinator::records::{ClusterRecord, StoreRecord};
use bellwether_journal::disk::{Disk, RealDisk};
use bellwether_journal::{OpenError, RegisteredIdentity, restore_identity};
use bellwether_protocol::ids::{BrokerId, Member};
use bytes::Bytes;
use tracing::error;

use super::first_user::create;
use super::store::{self, Loaded};
use super::{DIRECTORY, StandaloneError};

/// What a lost tree is restored from.
pub(super) struct Sources {
    pub report: Report,
    pub last_withdrawal: Option<Counter>,
}

/// Restores a lost `store.json`, and returns whether it did. Call it before the journal is opened.
pub(in crate::server) fn identity(data: &FilePath) -> Result<bool, OpenError> {
    let failed = |error| OpenError::Io { dir: data.to_owned(), what: "opening it".into(), error };
    let disk = RealDisk::new(data).map_err(failed)?;
    let from_tree = || {
        let tree = store::load(&RealDisk::new(&data.join(DIRECTORY)).ok()?, false).ok()?.documents;
        registered(tree.iter().map(|(path, (_, bytes))| (&*path.0, &bytes[..])))
    };
    let lost = restore_identity(&disk, data, || from_tree().or_else(|| identity_in_copy(data)))?;
    if let Some(what) = &lost {
        error!(what, "store.json was restored from the metadata. Nothing is lost; check the disk");
    }
    Ok(lost.is_some())
}

/// The identity in the metadata copy, if that is the copy of a broker which ran on its own.
pub(super) fn identity_in_copy(data: &FilePath) -> Option<RegisteredIdentity> {
    let copy = read_public(Arc::new(RealDisk::new(data).ok()?)).ok()?;
    sole_identity(&copy)
}

/// Loads the tree, or restores it if it is lost or older than the copy.
pub(super) fn load_tree(
    disk: &dyn Disk,
    is_new: bool,
    sources: Sources,
) -> Result<Loaded, StandaloneError> {
    let what = match store::load(disk, is_new) {
        Ok(loaded) if lacks_writes(&loaded.documents, &sources.report) => {
            "they are older than the metadata copy".to_owned()
        }
        Err(StandaloneError::Corrupt(what)) => what,
        loaded => return loaded,
    };
    let documents = sources.into_tree().map_err(|why| StandaloneError::Lost(what.clone(), why))?;
    keep_damaged_files(disk)?;
    error!(
        what,
        "both metadata files were lost, and are restored from the metadata copy. After a crash, \
         that may lack the last second's changes to exchanges, bindings, policies and settings. \
         Check the disk"
    );
    Ok(Loaded::restored(documents))
}

impl Sources {
    /// The tree, or why there is none and what to do.
    fn into_tree(self) -> Result<Documents, String> {
        let Sources { report, last_withdrawal } = self;
        let (Some(position), Some(read)) = (report.copy.position, report.copy.revision) else {
            return Err("the metadata copy in metadata-0 and metadata-1 is lost too. Put these \
                        files back, or restore a backup into an empty data directory"
                .to_owned());
        };
        if sole_identity(&report.copy).is_none() {
            return Err(format!(
                "the metadata copy is that of a cluster's broker. Remove the subdirectory \
                 `{DIRECTORY}`, and start the broker with its --id and --zookeeper"
            ));
        }
        if last_withdrawal.is_some_and(|last| position.stamp.compare(last).is_lt()) {
            return Err(format!(
                "the metadata copy is damaged too, and would bring back a deleted queue or \
                 withdrawn access. Restore a backup into an empty data directory. To use the copy \
                 anyway, delete the file {}, start the broker, and check its users and queues",
                withdrawals::NAME
            ));
        }
        let written = report.copy.writes.iter().map(|(revision, _)| *revision);
        let revision = written.fold(read, Ord::max).number;
        let unusable = |why: &dyn std::fmt::Display| {
            format!("the metadata copy is unusable: {why}. Restore a backup")
        };
        let mut tree = planned_tree(&report).map_err(|why| unusable(&why))?;
        add_counters(&mut tree, BrokerId(report.broker), position, revision)
            .map_err(|why| unusable(&why))?;
        Ok(tree)
    }
}

fn planned_tree(report: &Report) -> Result<Documents, impl std::error::Error + use<>> {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    Plan::new(std::slice::from_ref(report), 0, now.as_millis() as u64).map(|mut plan| {
        // The plan drops the former store ids, which old segments may still carry.
        let store = paths::store(BrokerId(report.broker));
        if let Some(Value::Plain(bytes)) = report.copy.documents.get(&store.0) {
            plan.documents.insert(store, bytes.clone().into());
        }
        let mut tree = Documents::new();
        for (path, bytes) in plan.documents {
            create(&mut tree, path, bytes);
        }
        tree
    })
}

/// The tree stays in its generation, and its counters continue, so the copy remains valid for it.
fn add_counters(
    tree: &mut Documents,
    broker: BrokerId,
    Position { lineage, generation: number, stamp, .. }: Position,
    revision: Counter,
) -> serde_json::Result<()> {
    create(tree, paths::generation(), serde_json::to_vec(&Generation { lineage, number })?.into());
    create(tree, paths::revisions(), Bytes::new());
    tree.insert(paths::revision(number), (Version(revision.0), Bytes::new()));
    tree.insert(paths::stamp(number, broker), (Version(stamp.0), Bytes::new()));
    Ok(())
}

/// Whether the tree's files were reverted. An earlier release marked such a tree as outdated.
fn lacks_writes(tree: &Documents, report: &Report) -> bool {
    let Some(position) = report.copy.position else { return false };
    let stored = tree.get(&paths::generation());
    let generation = stored.and_then(|(_, bytes)| serde_json::from_slice::<Generation>(bytes).ok());
    if generation.is_some_and(|generation| generation.lineage != position.lineage) {
        return false;
    }
    let stamp = tree.get(&paths::stamp(position.generation, BrokerId(report.broker)));
    tree.contains_key(&paths::outdated())
        || stamp.is_none_or(|(version, _)| Counter(version.0).compare(position.stamp).is_lt())
}

/// Only a broker with an embedded coordinator encrypts the login record with the public secret.
fn sole_identity(copy: &TreeCopy) -> Option<RegisteredIdentity> {
    let is_embedded = matches!(copy.documents.get(&paths::login().0), Some(Value::Plain(_)));
    let plain = copy.documents.iter().filter_map(|(path, value)| match value {
        Value::Plain(bytes) => Some((&**path, &bytes[..])),
        Value::Secret { .. } => None,
    });
    registered(plain).filter(|_| is_embedded && copy.position.is_some_and(|it| it.generation == 1))
}

/// The identity of the only broker that these documents name.
fn registered<'a>(
    documents: impl Iterator<Item = (&'a str, &'a [u8])>,
) -> Option<RegisteredIdentity> {
    let (mut cluster, mut stores) = (None, Vec::new());
    for (path, bytes) in documents {
        match paths::parse(&Path(path.to_owned())) {
            Some(PathKind::Cluster) => cluster = Some(ClusterRecord::parse(bytes).ok()?.cluster),
            Some(PathKind::Store(_)) => stores.push(StoreRecord::parse(bytes).ok()?),
            Some(_) | None => {}
        }
    }
    let [StoreRecord { broker, store, former, .. }] = <[StoreRecord; 1]>::try_from(stores).ok()?;
    Some(RegisteredIdentity { cluster: cluster?, member: Member { broker, store }, former })
}

/// Renames the files, unless those of an earlier loss are still kept.
fn keep_damaged_files(disk: &dyn Disk) -> io::Result<()> {
    let names = disk.list_files()?;
    for name in store::NAMES.into_iter().filter(|name| names.iter().any(|it| it == name)) {
        let kept = format!("{name}.damaged");
        match names.contains(&kept) {
            true => disk.remove(name)?,
            false => disk.rename(name, &kept)?,
        }
    }
    Ok(())
}
