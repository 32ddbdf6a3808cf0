//! Joining the cluster and registering a broker. Each broker id has at most one holder.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_coordinator::coordinator::{
    Conflict, Coordinator, Document, ReadError, Write, WriteError,
};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::{
    BrokerRecord, ClusterRecord, FORMAT, StoreRecord, UnknownFields,
};
use bellwether_coordinator::tombstone::registered;
use bellwether_coordinator::users::LoginRecord;
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, ClusterId, StoreId};
use bellwether_telemetry::log_rate_limit::LogRateLimiter;
use tracing::{info, warn};
use uuid::Uuid;

use super::{RETRY, Registration};

/// How long past the session timeout another data directory may hold the broker id before this
/// broker gives up.
const EXPIRY_MARGIN: Duration = Duration::from_millis(500);

/// The pause between two attempts while an earlier registration holds the broker id.
const HOLDER_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The position of the store record in [`registration_writes`]. Only the cluster check follows it.
const STORE_WRITE_INDEX: usize = 2;

/// Why a broker cannot register.
#[derive(Debug, thiserror::Error)]
pub enum RegisterError {
    #[error(
        "broker id {id} is in use by a broker on host {theirs} with another data directory; this one \
         runs on host {ours}. Give one of them another --id, or stop the other"
    )]
    IdInUse { id: u32, theirs: String, ours: String },
    #[error(
        "the data directory belongs to cluster {folder}, but the coordinator holds cluster \
         {coordinator}: use a data directory and a coordinator of the same cluster. If the \
         coordinator was emptied and a broker without data founded that cluster, stop that broker, \
         empty the chroot, start the others and run `bellwether cluster rebuild`"
    )]
    OtherCluster { folder: ClusterId, coordinator: ClusterId },
    #[error(
        "this broker is configured for cluster {wanted} (by --cluster-id or its peer certificate), \
         but {whose} belongs to cluster {found}: configure that cluster, or use another coordinator \
         and data directory"
    )]
    ClusterIdMismatch { wanted: ClusterId, whose: &'static str, found: ClusterId },
    #[error(
        "the coordinator's tree has format {found}, but this version supports up to {FORMAT}: \
         upgrade this broker"
    )]
    NewerFormat { found: u32 },
    #[error("a document in the coordinator cannot be read: {0}")]
    Unreadable(String),
    #[error("the coordinator refused the request: {0}")]
    Refused(String),
    #[error("the coordinator session has expired")]
    SessionOver,
    #[error(
        "the coordinator is empty, outdated or replaced: restarting to wait for `bellwether \
         cluster rebuild` or `rejoin`"
    )]
    Restart,
    #[error("`bellwether cluster rebuild` ran without this broker: restarting without its logs")]
    LeftOut,
}

impl From<ReadError> for RegisterError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::SessionOver => RegisterError::SessionOver,
            ReadError::Unavailable(why) | ReadError::Denied(why) => RegisterError::Refused(why),
        }
    }
}

/// Reads the cluster id, or creates the cluster in an empty chroot. Waits while the coordinator is
/// unreachable.
///
/// `expected` is the data directory's cluster. A directory that has one never creates the cluster
/// record, and no broker does while others wait for lost state. `wanted` is the configured
/// cluster id: a new cluster gets it, and any other cluster is refused.
///
/// # Errors
/// [`RegisterError`] if the data directory belongs to another cluster, or the tree is unusable.
pub async fn join_cluster(
    coordinator: &Arc<dyn Coordinator>,
    expected: Option<ClusterId>,
    wanted: Option<ClusterId>,
) -> Result<ClusterId, RegisterError> {
    if let Some(dir) = expected {
        check_wanted(wanted, "its data directory", dir)?;
    }
    let mut log_limiter = LogRateLimiter::default();
    loop {
        match try_join(coordinator, expected, wanted).await {
            Err(RegisterError::Refused(why)) => {
                if let Some(times) = log_limiter.record(Instant::now()) {
                    warn!(%why, times, "the cluster record cannot be read yet");
                }
                tokio::time::sleep(RETRY).await;
            }
            done => return done,
        }
    }
}

fn check_wanted(
    wanted: Option<ClusterId>,
    whose: &'static str,
    found: ClusterId,
) -> Result<(), RegisterError> {
    match wanted {
        Some(wanted) if wanted != found => {
            Err(RegisterError::ClusterIdMismatch { wanted, whose, found })
        }
        _ => Ok(()),
    }
}

async fn try_join(
    coordinator: &Arc<dyn Coordinator>,
    expected: Option<ClusterId>,
    wanted: Option<ClusterId>,
) -> Result<ClusterId, RegisterError> {
    coordinator.sync().await?;
    if coordinator.read(&paths::outdated()).await?.is_some() {
        // A broker with data must wait in the loss guard, which takes part in the rebuild.
        if expected.is_some() {
            return Err(RegisterError::Restart);
        }
        let why = "the coordinator is marked as outdated: run `bellwether cluster rebuild`";
        return Err(RegisterError::Refused(why.to_owned()));
    }
    for dir in paths::directories() {
        ignore_exists(coordinator.make_parents(&dir).await)?;
    }
    if let Some(document) = coordinator.read(&paths::cluster()).await? {
        let record = parse_cluster_record(&document)?;
        if let Some(dir) = expected.filter(|dir| *dir != record.cluster) {
            return Err(RegisterError::OtherCluster { folder: dir, coordinator: record.cluster });
        }
        check_wanted(wanted, "the coordinator", record.cluster)?;
        make_login_record(coordinator).await?;
        return Ok(record.cluster);
    }
    let waiting = coordinator.children(&paths::all_waiting()).await?;
    if expected.is_some() || !waiting.is_empty() {
        return Err(RegisterError::Refused(
            "the coordinator holds no cluster although brokers have data of one: run `bellwether \
             cluster rebuild`, or give up that data with `bellwether cluster accept-empty`"
                .to_owned(),
        ));
    }
    let cluster = wanted.unwrap_or_else(|| ClusterId(Uuid::new_v4()));
    // A new cluster has no version to downgrade to.
    let record = ClusterRecord { cluster, format: FORMAT, unknown: UnknownFields::new() };
    let create =
        Write::Create { path: paths::cluster(), bytes: record.to_bytes(), ephemeral: false };
    let written = coordinator.write(vec![create]).await;
    if written.is_ok() {
        info!(%cluster, "no cluster was found at the coordinator: created a new one");
    }
    ignore_exists(written)?;
    // Another broker may have won the race, so read the record back.
    Box::pin(try_join(coordinator, expected, wanted)).await
}

/// Parses the cluster record, and checks that this version supports the tree's format.
fn parse_cluster_record(document: &Document) -> Result<ClusterRecord, RegisterError> {
    let record = ClusterRecord::parse(&document.bytes)
        .map_err(|error| RegisterError::Unreadable(error.to_string()))?;
    match record.format > FORMAT {
        true => Err(RegisterError::NewerFormat { found: record.format }),
        false => Ok(record),
    }
}

/// Creates the random login parameters that all brokers share, unless they exist.
async fn make_login_record(coordinator: &Arc<dyn Coordinator>) -> Result<(), RegisterError> {
    let path = paths::login();
    if coordinator.read(&path).await?.is_some() {
        return Ok(());
    }
    let record = LoginRecord { decoys: rand::random(), unknown: UnknownFields::new() };
    let create = Write::Create { path, bytes: record.to_bytes(), ephemeral: false };
    ignore_exists(coordinator.write(vec![create]).await)
}

/// Treats "already exists" as success.
pub(super) fn ignore_exists<T>(outcome: Result<T, WriteError>) -> Result<(), RegisterError> {
    match outcome {
        Ok(_) | Err(WriteError::Refused { conflict: Conflict::Exists, .. }) => Ok(()),
        Err(WriteError::SessionOver) => Err(RegisterError::SessionOver),
        Err(error) => Err(RegisterError::Refused(error.to_string())),
    }
}

/// Registers this incarnation: the broker id, which has one holder at a time, and the live path,
/// which is never reused.
pub(super) async fn register(
    coordinator: &Arc<dyn Coordinator>,
    registration: &Registration,
    incarnation: BrokerIncarnation,
) -> Result<(), RegisterError> {
    let record = BrokerRecord { incarnation, ..registration.record.clone() };
    let timeout = coordinator.session().timeout + EXPIRY_MARGIN;
    let started = Instant::now();
    let mut logged = false;
    let mut log_limiter = LogRateLimiter::default();
    // Waiting for a hung incarnation or another process with this id takes many short retries, so
    // rate-limit the warning.
    let mut not_yet = |why: &dyn std::fmt::Display, text: &str| {
        if let Some(times) = log_limiter.record(Instant::now()) {
            warn!(%why, times, "{text}");
        }
    };
    let mut former = None;
    loop {
        let prepared = registration_writes(coordinator, registration.cluster, &record, &mut former);
        let writes = match prepared.await {
            Ok(writes) => writes,
            Err(RegisterError::Refused(why)) => {
                not_yet(&why, "the broker could not register yet");
                tokio::time::sleep(RETRY).await;
                continue;
            }
            Err(error) => return Err(error),
        };
        match coordinator.write(writes).await {
            Ok(_) => return Ok(()),
            Err(WriteError::SessionOver) => return Err(RegisterError::SessionOver),
            Err(WriteError::Refused { conflict: Conflict::Exists, .. }) => {}
            // The controller has just removed this retired broker's store record, or the tree lacks
            // directories: it is from an older version, or an operator accepted it empty.
            Err(error @ WriteError::Refused { index: 0..=STORE_WRITE_INDEX, .. }) => {
                not_yet(&error, "the broker could not record its store yet");
                join_cluster(coordinator, Some(registration.cluster), None).await?;
                tokio::time::sleep(RETRY).await;
                continue;
            }
            Err(error) => {
                not_yet(&error, "the broker could not register yet");
                tokio::time::sleep(RETRY).await;
            }
        }
        let Some(theirs) = read_id_holder(coordinator, incarnation.broker).await? else {
            continue;
        };
        if theirs.incarnation == incarnation {
            // The write was applied and its response was lost.
            return Ok(());
        }
        if theirs.store != record.store && started.elapsed() > timeout {
            return Err(RegisterError::IdInUse {
                id: incarnation.broker.0,
                theirs: theirs.host,
                ours: record.host,
            });
        }
        if !logged {
            info!(
                former = %theirs.incarnation, host = %theirs.host,
                "this broker id is still registered; waiting for that session to expire"
            );
            logged = true;
        }
        tokio::time::sleep(HOLDER_POLL_INTERVAL).await;
    }
}

/// The steps of the write that registers `record`. `former` is the former store that was last
/// logged.
async fn registration_writes(
    coordinator: &Arc<dyn Coordinator>,
    cluster: ClusterId,
    record: &BrokerRecord,
    former: &mut Option<StoreId>,
) -> Result<Vec<Write>, RegisterError> {
    let check_cluster = cluster_check(coordinator, cluster).await?;
    let record_store = store_write(coordinator, record, former).await?;
    let create_ephemeral = |path| Write::Create { path, bytes: record.to_bytes(), ephemeral: true };
    Ok(vec![
        create_ephemeral(paths::broker_id(record.incarnation.broker)),
        create_ephemeral(paths::live_broker(record.incarnation)),
        record_store,
        check_cluster,
    ])
}

/// Reads the registration that holds the id `broker`. Returns `None` if the id is free or the
/// coordinator did not answer, and the caller then tries to register again.
async fn read_id_holder(
    coordinator: &Arc<dyn Coordinator>,
    broker: BrokerId,
) -> Result<Option<BrokerRecord>, RegisterError> {
    match coordinator.sync().await {
        Ok(()) => {}
        Err(ReadError::SessionOver) => return Err(RegisterError::SessionOver),
        Err(_) => {
            tokio::time::sleep(RETRY).await;
            return Ok(None);
        }
    }
    let path = paths::broker_id(broker);
    let document = match coordinator.read(&path).await {
        Ok(Some(document)) => document,
        Err(ReadError::SessionOver) => return Err(RegisterError::SessionOver),
        Ok(None) | Err(_) => return Ok(None),
    };
    let holder = BrokerRecord::parse(&document.bytes)
        .map_err(|error| RegisterError::Unreadable(error.to_string()))?;
    Ok(Some(holder))
}

/// Returns a check that the tree still belongs to this cluster, in a supported format, when the
/// registration is written. After a long partition the tree may have been upgraded or restored
/// empty.
async fn cluster_check(
    coordinator: &Arc<dyn Coordinator>,
    dir: ClusterId,
) -> Result<Write, RegisterError> {
    if coordinator.read(&paths::outdated()).await?.is_some() {
        return Err(RegisterError::Restart);
    }
    let path = paths::cluster();
    let missing = || RegisterError::Refused("the cluster record is missing".to_owned());
    let document = coordinator.read(&path).await?.ok_or_else(missing)?;
    match parse_cluster_record(&document)?.cluster {
        found if found == dir => Ok(Write::Check { path, version: document.version }),
        found => Err(RegisterError::OtherCluster { folder: dir, coordinator: found }),
    }
}

/// Returns the write that records the broker's store together with its registration. Replicas are
/// placed only on recorded stores, and a queue delete lists all of them. The record is rewritten
/// even if unchanged, so that a removal based on an earlier read fails.
async fn store_write(
    coordinator: &Arc<dyn Coordinator>,
    record: &BrokerRecord,
    logged: &mut Option<StoreId>,
) -> Result<Write, RegisterError> {
    let path = paths::store(record.incarnation.broker);
    let present = coordinator.read(&path).await?;
    let before = present.as_ref().map(|document| StoreRecord::parse(&document.bytes)).transpose();
    let before = before.map_err(|error| RegisterError::Unreadable(error.to_string()))?;
    if let Some(before) = before.as_ref().filter(|before| before.store != record.store) {
        let (former, now) = (before.store, record.store);
        if logged.replace(former) != Some(former) {
            info!(
                %former, %now,
                "this broker last registered with another data directory: queue deletions also \
                 wait for that directory until it is given up"
            );
        }
    }
    let BrokerIncarnation { broker, incarnation } = record.incarnation;
    let store = registered(before, broker, record.store);
    let bytes = StoreRecord { registered_as: Some(incarnation), ..store }.to_bytes();
    Ok(match present {
        Some(document) => Write::Set { path, bytes, version: document.version },
        None => Write::Create { path, bytes, ephemeral: false },
    })
}

#[cfg(test)]
mod tests {
    use bellwether_coordinator::coordinator::Connector;
    use bellwether_coordinator::embedded::{Embedded, EmbeddedConfig};
    use bellwether_protocol::ids::Incarnation;

    use super::*;

    const WANTED: ClusterId = ClusterId(Uuid::from_u128(1));
    const OTHER: ClusterId = ClusterId(Uuid::from_u128(2));

    #[tokio::test]
    async fn cluster_is_created_with_the_configured_id_and_another_id_is_refused() {
        let embedded = Embedded::start(EmbeddedConfig::default()).unwrap();
        let coordinator = embedded.connector(Duration::from_secs(10)).connect().await.unwrap();
        let founded = join_cluster(&coordinator, None, Some(WANTED)).await.unwrap();
        assert_eq!(founded, WANTED);
        assert_eq!(join_cluster(&coordinator, None, None).await.unwrap(), WANTED);

        let refused = join_cluster(&coordinator, None, Some(OTHER)).await.unwrap_err().to_string();
        let both = refused.contains(&WANTED.to_string()) && refused.contains(&OTHER.to_string());
        assert!(both && refused.contains("--cluster-id"), "{refused}");
    }

    async fn set_format(coordinator: &Arc<dyn Coordinator>, format: u32) {
        let path = paths::cluster();
        let document = coordinator.read(&path).await.unwrap().unwrap();
        let record = ClusterRecord { format, ..ClusterRecord::parse(&document.bytes).unwrap() };
        let write = Write::Set { path, bytes: record.to_bytes(), version: document.version };
        coordinator.write(vec![write]).await.unwrap();
    }

    async fn format(coordinator: &Arc<dyn Coordinator>) -> u32 {
        let document = coordinator.read(&paths::cluster()).await.unwrap().unwrap();
        ClusterRecord::parse(&document.bytes).unwrap().format
    }

    #[tokio::test]
    async fn new_cluster_has_the_newest_format_and_registering_never_finalizes_an_upgrade() {
        let embedded = Embedded::start(EmbeddedConfig::default()).unwrap();
        let coordinator = embedded.connector(Duration::from_secs(10)).connect().await.unwrap();
        let cluster = join_cluster(&coordinator, None, None).await.unwrap();
        assert_eq!(format(&coordinator).await, FORMAT);

        set_format(&coordinator, FORMAT - 1).await;
        join_cluster(&coordinator, None, None).await.unwrap();
        join_cluster(&coordinator, Some(cluster), None).await.unwrap();
        let incarnation = crate::metadata::test_support::incarnation_of(1);
        let record = crate::metadata::test_support::record(incarnation);
        register(&coordinator, &Registration { record, cluster }, incarnation).await.unwrap();
        assert_eq!(format(&coordinator).await, FORMAT - 1);
    }

    /// The brokers may hold logs that only this version can read.
    #[tokio::test]
    async fn cluster_record_recreated_after_state_loss_has_the_newest_format() {
        let embedded = Embedded::start(EmbeddedConfig::default()).unwrap();
        let coordinator = embedded.connector(Duration::from_secs(10)).connect().await.unwrap();
        bellwether_coordinator::state_loss::accept(&*coordinator, WANTED).await.unwrap();
        assert_eq!(format(&coordinator).await, FORMAT);
    }

    /// A broker that was frozen for an hour does not restart. It opens a new session to metadata
    /// that the other brokers may have upgraded.
    #[tokio::test]
    async fn broker_neither_joins_nor_rejoins_a_cluster_with_an_unsupported_format() {
        let embedded = Embedded::start(EmbeddedConfig::default()).unwrap();
        let coordinator = embedded.connector(Duration::from_secs(10)).connect().await.unwrap();
        let cluster = join_cluster(&coordinator, None, Some(WANTED)).await.unwrap();
        join_cluster(&coordinator, None, None).await.unwrap();
        set_format(&coordinator, FORMAT + 1).await;
        let incarnation = crate::metadata::test_support::incarnation_of(1);
        let registration =
            Registration { record: crate::metadata::test_support::record(incarnation), cluster };
        for refused in [
            join_cluster(&coordinator, None, None).await.map(drop),
            register(&coordinator, &registration, incarnation).await,
        ] {
            let text = refused.unwrap_err().to_string();
            let both = [format!("format {}", FORMAT + 1), format!("supports up to {FORMAT}")];
            assert!(both.iter().all(|part| text.contains(part)), "{text}");
        }
        assert!(coordinator.read(&paths::live_broker(incarnation)).await.unwrap().is_none());
    }

    /// A data directory of another cluster must not recreate that cluster in an empty coordinator.
    #[tokio::test]
    async fn data_directory_of_another_cluster_is_refused_before_anything_is_written() {
        let embedded = Embedded::start(EmbeddedConfig::default()).unwrap();
        let coordinator = embedded.connector(Duration::from_secs(10)).connect().await.unwrap();
        let refused = join_cluster(&coordinator, Some(OTHER), Some(WANTED)).await.unwrap_err();
        assert!(refused.to_string().contains("its data directory"), "{refused}");
        assert_eq!(join_cluster(&coordinator, None, Some(WANTED)).await.unwrap(), WANTED);
    }

    /// The ensemble was wiped under running brokers (G12).
    #[tokio::test(start_paused = true)]
    async fn a_later_incarnation_registers_only_in_an_accepted_tree_of_its_own_cluster() {
        let embedded = Embedded::start(EmbeddedConfig::default()).unwrap();
        let coordinator = embedded.connector(Duration::from_secs(10)).connect().await.unwrap();
        let registers = async |broker, cluster| {
            let incarnation = crate::metadata::test_support::incarnation_of(broker);
            let registration = Registration {
                record: crate::metadata::test_support::record(incarnation),
                cluster,
            };
            let registering = register(&coordinator, &registration, incarnation);
            tokio::time::timeout(Duration::from_mins(1), registering).await
        };
        assert!(registers(1, WANTED).await.is_err(), "registration must wait");
        bellwether_coordinator::state_loss::accept(&*coordinator, WANTED).await.unwrap();
        registers(1, WANTED).await.unwrap().unwrap();
        let refused = registers(2, OTHER).await.unwrap().unwrap_err();
        assert!(matches!(refused, RegisterError::OtherCluster { coordinator: WANTED, .. }));
    }

    /// Otherwise the broker would retry in a silent busy loop and never register.
    #[tokio::test(start_paused = true)]
    async fn missing_stores_directory_is_created() {
        let embedded = Embedded::start(EmbeddedConfig::default()).unwrap();
        let coordinator = embedded.connector(Duration::from_secs(10)).connect().await.unwrap();
        let cluster = join_cluster(&coordinator, None, Some(WANTED)).await.unwrap();
        let path = paths::all_stores();
        let version = Some(coordinator.read(&path).await.unwrap().unwrap().version);
        coordinator.write(vec![Write::Delete { path, version }]).await.unwrap();

        let incarnation = crate::metadata::test_support::incarnation_of(1);
        let record = crate::metadata::test_support::record(incarnation);
        let store = record.store;
        let registration = Registration { record, cluster };
        register(&coordinator, &registration, incarnation).await.unwrap();
        let document = coordinator.read(&paths::store(incarnation.broker)).await.unwrap().unwrap();
        assert_eq!(StoreRecord::parse(&document.bytes).unwrap().store, store);
    }

    /// The previous incarnation's registration disappears with its session. A broker that adopted
    /// it would keep leading while all others consider it gone (guarantee G2).
    #[tokio::test(start_paused = true)]
    async fn registration_of_the_previous_incarnation_is_waited_out_and_not_adopted() {
        let embedded = Embedded::start(EmbeddedConfig::default()).unwrap();
        let connector = embedded.connector(Duration::from_secs(10));
        let former = connector.connect().await.unwrap();
        let next = connector.connect().await.unwrap();
        let cluster = join_cluster(&former, None, Some(WANTED)).await.unwrap();
        let before = crate::metadata::test_support::incarnation_of(1);
        let now =
            BrokerIncarnation { incarnation: Incarnation(before.incarnation.0 + 1), ..before };
        let record = crate::metadata::test_support::record(before);
        let registration = Registration { record, cluster };
        register(&former, &registration, before).await.unwrap();

        let mut registers = std::pin::pin!(register(&next, &registration, now));
        let early = tokio::time::timeout(Duration::from_secs(5), &mut registers).await;
        assert!(early.is_err(), "registration must wait for the previous session to end");
        assert!(embedded.faults().expire(former.session().id));
        registers.await.unwrap();
        for path in [paths::broker_id(now.broker), paths::live_broker(now)] {
            let document = next.read(&path).await.unwrap().expect("the broker is registered");
            assert!(document.own_ephemeral, "{path} must belong to the current session");
            assert_eq!(BrokerRecord::parse(&document.bytes).unwrap().incarnation, now);
        }
    }
}
