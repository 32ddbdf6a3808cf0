//! Tests of the metadata copy on a disk that crashes, fills up and corrupts data.

use std::io::IoSlice;
use std::time::Duration;

use bellwether_coordinator::coordinator::{Connector, Write};
use bellwether_coordinator::embedded::{Embedded, EmbeddedConfig};
use bellwether_coordinator::records::{ClusterRecord, FORMAT};
use bellwether_coordinator::users::UserRecord;
use bellwether_journal::disk::crash::CrashDisk;
use bellwether_protocol::ids::{BrokerId, ClusterId, StoreId};
use bytes::Bytes;
use uuid::Uuid;

use super::*;

const ME: Member = Member { broker: BrokerId(1), store: StoreId(Uuid::nil()) };
const SECRET: Option<&str> = Some("brokers:password");
const USER: &str = r#"{"mechanism":"SCRAM-SHA-256","salt":"MDEyMzQ1Njc4OWFiY2RlZg==","iterations":4096,"stored_key":"AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=","server_key":"AQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyA=","tags":["monitoring"]}"#;

/// Sizes of a copied document. The files are preallocated with 1 MiB of free space.
const TINY: usize = 10;
const SMALL: usize = 1_000;
const MEDIUM: usize = 5_000;
const OVER_HALF_A_FILE: usize = 600_000;
const LARGER_THAN_A_FILE: usize = 2_000_000;

/// The position of the format in a file: after the header frame's length and checksum.
const FORMAT_OFFSET: usize = 8;

fn open_file(disk: &CrashDisk) -> CopyFile {
    CopyFile::open(Arc::new(disk.clone()), false).unwrap()
}

fn open(disk: &CrashDisk, secret: Option<&str>) -> Arc<MetadataCopy> {
    Arc::new(MetadataCopy::open(Arc::new(disk.clone()), ME, secret, false).unwrap())
}

fn disk_with(bytes: &[u8]) -> CrashDisk {
    let disk = CrashDisk::default();
    disk.create(FILE_NAMES[1]).unwrap().write_at(&[IoSlice::new(bytes)], 0).unwrap();
    disk
}

/// A read at revision `number` of one document with `bytes` bytes. Every third read is a full one,
/// which starts the other file.
fn read(number: i32, bytes: usize) -> Vec<Change> {
    let edits = vec![("/config".to_owned(), Some(Value::Plain(vec![number as u8; bytes])))];
    let revision = Revision { generation: 1, number: Counter(number) };
    vec![Change::Read { revision, is_full: number % 3 == 0, edits }]
}

fn saved(disk: &CrashDisk) -> i32 {
    open_file(disk).copy().revision.map_or(0, |revision| revision.number.0)
}

#[test]
fn power_loss_keeps_every_change_that_was_saved() {
    for call in 1..30 {
        let disk = CrashDisk::crashing_in_call(call);
        let mut file = open_file(&disk);
        let mut last = 0;
        while file.save(read(last + 1, MEDIUM)).is_ok() {
            last += 1;
        }
        for seed in 0..4 {
            let found = saved(&disk.image(seed));
            assert!(found == last || found == last + 1, "call {call}: {found} after {last}");
        }
    }
}

#[test]
fn full_disk_matters_only_once_the_tree_outgrows_the_files() {
    let disk = CrashDisk::default();
    let mut file = open_file(&disk);
    file.save(read(1, TINY)).unwrap();
    disk.set_capacity(Some(disk.used()));
    for number in 2..6 {
        file.save(read(number, OVER_HALF_A_FILE)).unwrap();
    }
    assert!(file.save(read(7, LARGER_THAN_A_FILE)).is_err());
    assert_eq!(saved(&disk), 5);
    disk.set_capacity(None);
    file.save(Vec::new()).unwrap();
    assert_eq!(saved(&disk.image(0)), 7);
}

#[test]
fn corruption_gives_an_older_copy_and_a_failed_sync_is_not_retried() {
    let disk = CrashDisk::default();
    let mut file = open_file(&disk);
    for number in 1..=4 {
        file.save(read(number, SMALL)).unwrap();
    }
    for (corrupt_byte, revision_left) in [(1_500, 3), (500, 2)] {
        disk.flip_bit(FILE_NAMES[0], corrupt_byte * 8);
        assert_eq!(saved(&disk), revision_left);
    }
    disk.fail_next_sync();
    assert!(file.save(read(5, TINY)).is_err());
    let syncs = disk.syncs();
    assert!(file.save(read(6, TINY)).is_err());
    assert_eq!(disk.syncs(), syncs);
}

#[test]
fn failed_sync_stops_a_new_replica_and_a_full_disk_does_not() {
    use bellwether_shard::shard::input::QueueUpdate::{DefinitionFailed, DefinitionSaved};
    let disk = CrashDisk::default();
    let id = QueueId(Uuid::nil());
    let mut file = open_file(&disk);
    file.save(read(1, TINY)).unwrap();
    disk.set_capacity(Some(disk.used()));
    let full = file.save(read(2, LARGER_THAN_A_FILE));
    assert!(full.is_err() && matches!(saver::outcome(id, &full), DefinitionSaved(_)));
    disk.set_capacity(None);
    disk.fail_next_sync();
    assert!(matches!(saver::outcome(id, &file.save(read(4, TINY))), DefinitionFailed(..)));
}

#[tokio::test]
async fn copy_of_format_1_opens_and_gives_its_verifiers_only_to_the_right_key() {
    let fixture = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/metadata-copy-format-1");
    let disk = disk_with(&std::fs::read(fixture).unwrap());
    let copy = open(&disk, SECRET).decrypted().await;
    assert_eq!(copy.position.unwrap().stamp, Counter(6));
    assert_eq!(copy.writes.len(), 1);
    assert_eq!(copy.pinned.len(), 1);
    assert_eq!(copy.documents["/users/shop"], Value::Plain(USER.into()));
    for other in [None, Some("another")] {
        let copy = open(&disk, other).decrypted().await;
        assert!(matches!(copy.documents["/users/shop"], Value::Secret { sealed: Some(_), .. }));
    }
}

#[test]
fn copy_of_format_2_opens_with_its_last_history_and_a_newer_one_is_refused() {
    let disk = disk_with(include_bytes!("../../fixtures/metadata-copy-format-2"));
    let mut file = open_file(&disk);
    let history = file.copy().history.clone().unwrap();
    assert_eq!(history.clone().as_seen_by(ME.broker, Counter(7)), history);
    file.save(read(3, TINY)).unwrap();
    assert_eq!(open_file(&disk).copy(), file.copy());
    file.discard().unwrap();
    assert_eq!(
        *open_file(&disk).copy(),
        TreeCopy { salt: file.copy().salt, ..TreeCopy::default() }
    );
    assert!(CopyFile::open(Arc::new(disk_with(&file::frame(0, &[3]))), false).is_err());
}

#[test]
fn without_a_key_a_user_is_stored_without_its_verifier() {
    let stored = Secrets::new(None, &[]).encrypt(&paths::users().child("shop"), USER.as_bytes());
    let Value::Secret { redacted: Some(user), sealed: None } = stored else { panic!("{stored:?}") };
    let expected = UserRecord { tags: vec!["monitoring".to_owned()], ..UserRecord::default() };
    assert_eq!(UserRecord::parse(&user), Ok(expected));
}

fn create(path: Path, bytes: Bytes) -> Vec<Write> {
    vec![Write::Create { path, bytes, ephemeral: false }]
}

/// Returns the session of the broker that has `copy`, and another one.
async fn joined(embedded: &Embedded, copy: &Arc<MetadataCopy>) -> [Arc<dyn Coordinator>; 2] {
    let inner = embedded.connector(Duration::from_secs(10));
    let other = inner.connect().await.unwrap();
    let inner: Arc<dyn Connector> = Arc::new(inner);
    let own = Counted { inner, copy: Arc::clone(copy) }.connect().await.unwrap();
    let record = ClusterRecord {
        cluster: ClusterId(Uuid::nil()),
        format: FORMAT,
        unknown: Default::default(),
    };
    own.write(create(paths::cluster(), record.to_bytes())).await.unwrap();
    assert!(copy.join(&*own, &Head::read(&*own).await.unwrap()).await.unwrap());
    [own, other]
}

#[tokio::test(start_paused = true)]
async fn lone_change_of_a_user_is_saved_at_once_and_a_burst_shares_rounds() {
    let embedded = Embedded::start(EmbeddedConfig::default()).unwrap();
    let disk = CrashDisk::default();
    let copy = open(&disk, None);
    let [own, other] = joined(&embedded, &copy).await;
    other.make_parents(&paths::users()).await.unwrap();
    let mut following = std::pin::pin!(reader::follow(&copy, &own));
    let mut saved_after = async |millis| {
        let time = Duration::from_millis(millis);
        assert!(tokio::time::timeout(time, &mut following).await.is_err());
        open_file(&disk.image(0)).copy().clone()
    };
    let add = |name: &str| other.write(create(paths::users().child(name), USER.into()));
    saved_after(1_000).await;
    add("lone").await.unwrap();
    assert!(saved_after(5).await.documents.contains_key("/users/lone"));

    let stamp = copy.position().unwrap().stamp.0;
    for number in 0..10 {
        add(&number.to_string()).await.unwrap();
        saved_after(5).await;
    }
    assert!(saved_after(55).await.documents.contains_key("/users/9"));
    assert_eq!(copy.position().unwrap().stamp.0, stamp + 1, "each round is one write");
}

#[tokio::test(start_paused = true)]
async fn copy_follows_every_write() {
    let embedded = Embedded::start(EmbeddedConfig::default()).unwrap();
    let disk = CrashDisk::default();
    let copy = open(&disk, None);
    let [own, other] = joined(&embedded, &copy).await;
    let mut following = std::pin::pin!(reader::follow(&copy, &own));
    let mut a_second_later = async || {
        assert!(tokio::time::timeout(Duration::from_secs(1), &mut following).await.is_err());
        open_file(&disk.image(0)).copy().clone()
    };
    let first = a_second_later().await;
    assert!(first.get("/cluster").is_some() && first.history.is_some());
    let formats = FILE_NAMES.map(|name| disk.content(name).get(FORMAT_OFFSET).copied());
    assert_eq!(formats.into_iter().max(), Some(Some(2)));
    other.write(create(paths::settings(), "{}".into())).await.unwrap();
    let followed = a_second_later().await;
    assert!(followed.get("/config").is_some());
    assert_eq!(a_second_later().await, followed, "an idle tree causes no round");

    let delete = Write::Delete { path: paths::settings(), version: None };
    assert_eq!(own.write(vec![delete]).await, Ok(vec![None]));
    copy.save().await.unwrap();
    assert_eq!(open_file(&disk.image(0)).copy().writes[0].1, [("/config".to_owned(), None)]);
}

#[test]
fn link_passwords_are_stored_only_encrypted() {
    let document = br#"{"parameters":[{"component":"federation-upstream","name":"west",
        "value":{"uri":["amqp://ann:iris@west"]},"owner":null,"revision":1}]}"#;
    let secrets = Secrets::new(Some(""), &[]);
    let path = paths::all_parameters().child("shop");
    let mut stored = secrets.encrypt(&path, document);
    let Value::Secret { redacted: Some(masked), sealed: Some(_) } = &stored else { panic!() };
    assert!(String::from_utf8_lossy(masked).contains(r#"["amqp://ann:***@west"]"#));
    secrets.decrypt(&path.0, &mut stored);
    assert!(matches!(stored, Value::Plain(bytes) if bytes == document));
}

#[test]
fn limits_survive_in_a_copy_without_the_cluster_secret() {
    let user = br#"{"mechanism":"extended-1","limits":{"max-channels":9}}"#.as_slice();
    let host = br#"{"parameters":[{"component":"vhost-limits","name":"limits",
        "value":{"max-queues":9},"owner":null,"revision":1}]}"#;
    for (parent, document, kept) in [
        (paths::users(), user, r#"{"max-channels":9}"#),
        (paths::all_parameters(), host.as_slice(), r#"{"max-queues":9}"#),
    ] {
        let stored = Secrets::new(None, &[]).encrypt(&parent.child("shop"), document);
        let Value::Secret { redacted: Some(bytes), .. } = stored else { panic!("{parent}") };
        assert!(String::from_utf8_lossy(&bytes).contains(kept), "{parent}");
    }
}
