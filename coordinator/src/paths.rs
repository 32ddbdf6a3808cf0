//! The znode layout: builds the path of every document and parses paths back.
//!
//! ```text
//! /cluster                         cluster id, format version
//! /brokers/ids/<id>                ephemeral; one holder per id
//! /brokers/live/<id>.<incarnation> ephemeral; never the same path twice
//! /brokers/drained/<id>            an operator drains this broker of leaderships or replicas
//! /brokers/reinstated/<id>         empty; the broker's retirement was cancelled
//! /brokers/stores/<id>             the broker's last data directory
//! /brokers/waiting/<id>            ephemeral; the broker has data that this tree does not know
//! /loss-accepted                   an operator gave up the cluster's earlier state
//! /generation                      rises with each rebuild
//! /revisions/<generation>[.<id>]   empty; the version counts all writes, or one broker's
//! /revisions/<generation>.<id>.sessions   the broker's last sessions, which identify the history
//! /outdated                        no broker may use this tree until it is rebuilt
//! /rebuild/<id>.<session>.<part>   ephemeral; a waiting broker's report
//! /superseded/<page>               logs that a rebuild has ruled out
//! /names/<vhost>/<hh>/<queue>      → uuid
//! /queues/<hh>/<uuid>              definition
//! /queues/<hh>/<uuid>/state        epoch, leader, ISR: by CAS only
//! /exchanges/<vhost>/<hh>/<name>   kind
//! /bindings/<hh>/<uuid>            the first bindings of one queue or exchange, and its page table
//! /bindings/<hh>/<uuid>.<page>     further bindings of that queue or exchange
//! /policies/<vhost>                all policies of a virtual host
//! /parameters/<vhost>              its shovels and federation upstreams, with their passwords
//! /vhosts/<vhost>                  description and tags of an added virtual host
//! /vhost-deletions/<vhost>         empty; the virtual host is being deleted
//! /deleted/<hh>/<uuid>             tombstones
//! /controller                      ephemeral; background duties
//! /config                          cluster-wide settings
//! /users/<name>                    salted keys, tags, permissions
//! /login                           login parameters shared by all brokers
//! ```
//!
//! An ephemeral queue has no state document and leaves no tombstone. Its name, definition and
//! bindings are ephemeral znodes of its owner's session.
//!
//! `hh` is a bucket: two hex digits of the uuid or of a stable hash of the name. With 100,000
//! queues that have maximum-length names, a bucket's child list stays below 400 kB, well under
//! ZooKeeper's 1 MB limit.

use std::borrow::Cow;

use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, Incarnation, QueueId};
use bellwether_protocol::names::{ExchangeName, QueueName, UserName, VirtualHost};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use uuid::Uuid;

use crate::coordinator::Path;

/// The characters to percent-encode. The rest are readable in zkCli and safe for ZooKeeper and
/// shells.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// Encodes the empty name, since a path segment cannot be empty. No other name encodes to a lone
/// percent sign.
const EMPTY: &str = "%";

/// Buckets per directory: two hex digits.
pub const BUCKETS: usize = 256;

impl Path {
    /// The parent path, or `None` for the root.
    #[must_use]
    pub fn parent(&self) -> Option<Path> {
        match self.0.rfind('/') {
            Some(0) if self.0.len() == 1 => None,
            Some(0) => Some(Path("/".to_owned())),
            Some(at) => Some(Path(self.0[..at].to_owned())),
            None => None,
        }
    }

    /// The path of a child whose name is already encoded.
    #[must_use]
    pub fn child(&self, encoded: &str) -> Path {
        if self.0 == "/" {
            Path(format!("/{encoded}"))
        } else {
            Path(format!("{}/{encoded}", self.0))
        }
    }

    /// Whether this path equals `prefix` or is below it.
    #[must_use]
    pub fn is_within(&self, prefix: &Path) -> bool {
        prefix.0 == "/"
            || self
                .0
                .strip_prefix(&prefix.0)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }
}

/// The kind of document at a path, with its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PathKind {
    Cluster,
    BrokerId(BrokerId),
    LiveBroker(BrokerIncarnation),
    Drained(BrokerId),
    Store(BrokerId),
    Name(VirtualHost, QueueName),
    Queue(QueueId),
    QueueState(QueueId),
    Exchange(VirtualHost, ExchangeName),
    /// One page of the bindings into a queue or an exchange, with its number.
    Bindings(QueueId, u8),
    Policies(VirtualHost),
    Parameters(VirtualHost),
    VirtualHost(VirtualHost),
    VirtualHostDeletion(VirtualHost),
    Deleted(QueueId),
    Controller,
    Settings,
    User(UserName),
    Login,
}

#[must_use]
pub fn cluster() -> Path {
    root("cluster")
}

#[must_use]
pub fn controller() -> Path {
    root("controller")
}

#[must_use]
pub fn settings() -> Path {
    root("config")
}

#[must_use]
pub fn brokers() -> Path {
    root("brokers")
}

#[must_use]
pub fn broker_ids() -> Path {
    brokers().child("ids")
}

#[must_use]
pub fn broker_id(broker: BrokerId) -> Path {
    broker_ids().child(&broker.to_string())
}

#[must_use]
pub fn live_brokers() -> Path {
    brokers().child("live")
}

#[must_use]
pub fn live_broker(incarnation: BrokerIncarnation) -> Path {
    live_brokers().child(&incarnation.to_string())
}

/// The directory of drain requests. Its children are broker ids.
#[must_use]
pub fn all_drained() -> Path {
    brokers().child("drained")
}

#[must_use]
pub fn drained(broker: BrokerId) -> Path {
    all_drained().child(&broker.to_string())
}

/// The directory of brokers whose retirement was cancelled. Its children are broker ids.
#[must_use]
pub fn all_reinstated() -> Path {
    brokers().child("reinstated")
}

#[must_use]
pub fn reinstated(broker: BrokerId) -> Path {
    all_reinstated().child(&broker.to_string())
}

/// The directory of each broker's last store. Its children are broker ids.
#[must_use]
pub fn all_stores() -> Path {
    brokers().child("stores")
}

#[must_use]
pub fn store(broker: BrokerId) -> Path {
    all_stores().child(&broker.to_string())
}

/// The directory of brokers that wait for lost state. Its children are broker ids.
#[must_use]
pub fn all_waiting() -> Path {
    brokers().child("waiting")
}

#[must_use]
pub fn waiting(broker: BrokerId) -> Path {
    all_waiting().child(&broker.to_string())
}

#[must_use]
pub fn loss_accepted() -> Path {
    root("loss-accepted")
}

#[must_use]
pub fn generation() -> Path {
    root("generation")
}

#[must_use]
pub fn outdated() -> Path {
    root("outdated")
}

/// The directory of write counters.
#[must_use]
pub fn revisions() -> Path {
    root("revisions")
}

/// The counter of all brokers' writes.
#[must_use]
pub fn revision(generation: u64) -> Path {
    revisions().child(&generation.to_string())
}

/// The counter of one broker's writes.
#[must_use]
pub fn stamp(generation: u64, broker: BrokerId) -> Path {
    revisions().child(&format!("{generation}.{broker}"))
}

/// The last sessions of one broker.
pub fn sessions(generation: u64, broker: BrokerId) -> Path {
    revisions().child(&format!("{generation}.{broker}.sessions"))
}

/// The directory of the waiting brokers' reports.
#[must_use]
pub fn rebuild() -> Path {
    root("rebuild")
}

/// The directory of the lists of superseded logs.
#[must_use]
pub fn all_superseded() -> Path {
    root("superseded")
}

/// The directory of queue names. Its children are virtual hosts.
#[must_use]
pub fn names() -> Path {
    root("names")
}

/// The directory of one virtual host's queue names. Its children are buckets.
#[must_use]
pub fn names_in(host: &VirtualHost) -> Path {
    names().child(&encode(host.as_str()))
}

#[must_use]
pub fn name(host: &VirtualHost, queue: &QueueName) -> Path {
    names_in(host).child(&bucket(queue.as_str())).child(&encode(queue.as_str()))
}

/// The directory of queues. Its children are buckets.
#[must_use]
pub fn queues() -> Path {
    root("queues")
}

#[must_use]
pub fn queue(queue: QueueId) -> Path {
    by_uuid(&queues(), queue)
}

#[must_use]
pub fn queue_state(id: QueueId) -> Path {
    queue(id).child("state")
}

/// The directory of exchanges. Its children are virtual hosts.
#[must_use]
pub fn exchanges() -> Path {
    root("exchanges")
}

/// The directory of one virtual host's exchanges. Its children are buckets.
#[must_use]
pub fn exchanges_in(host: &VirtualHost) -> Path {
    exchanges().child(&encode(host.as_str()))
}

#[must_use]
pub fn exchange(host: &VirtualHost, exchange: &ExchangeName) -> Path {
    exchanges_in(host).child(&bucket(exchange.as_str())).child(&encode(exchange.as_str()))
}

/// The directory of bindings. Its children are buckets.
#[must_use]
pub fn all_bindings() -> Path {
    root("bindings")
}

/// Page 0 of a queue's bindings.
#[must_use]
pub fn bindings(queue: QueueId) -> Path {
    by_uuid(&all_bindings(), queue)
}

/// Any page of a queue's bindings. Pages are siblings, because an ephemeral cannot have children.
#[must_use]
pub fn bindings_page(queue: QueueId, page: u8) -> Path {
    match page {
        0 => bindings(queue),
        page => Path(format!("{}.{page}", bindings(queue))),
    }
}

/// The directory of policies. Its children are virtual hosts.
#[must_use]
pub fn all_policies() -> Path {
    root("policies")
}

#[must_use]
pub fn policies(host: &VirtualHost) -> Path {
    all_policies().child(&encode(host.as_str()))
}

/// The directory of parameters. Its children are virtual hosts.
#[must_use]
pub fn all_parameters() -> Path {
    root("parameters")
}

#[must_use]
pub fn parameters(host: &VirtualHost) -> Path {
    all_parameters().child(&encode(host.as_str()))
}

/// The directory of added virtual hosts.
#[must_use]
pub fn virtual_hosts() -> Path {
    root("vhosts")
}

#[must_use]
pub fn virtual_host(host: &VirtualHost) -> Path {
    virtual_hosts().child(&encode(host.as_str()))
}

/// The directory of the virtual hosts that are being deleted.
#[must_use]
pub fn virtual_host_deletions() -> Path {
    root("vhost-deletions")
}

#[must_use]
pub fn virtual_host_deletion(host: &VirtualHost) -> Path {
    virtual_host_deletions().child(&encode(host.as_str()))
}

/// The directory of tombstones. Its children are buckets.
#[must_use]
pub fn all_deleted() -> Path {
    root("deleted")
}

#[must_use]
pub fn deleted(queue: QueueId) -> Path {
    by_uuid(&all_deleted(), queue)
}

/// The directory of users.
#[must_use]
pub fn users() -> Path {
    root("users")
}

#[must_use]
pub fn user(user: &UserName) -> Path {
    users().child(&encode(user.as_str()))
}

#[must_use]
pub fn login() -> Path {
    root("login")
}

/// The directories that exist in every cluster. Buckets and virtual hosts are created on demand.
#[must_use]
pub fn directories() -> Vec<Path> {
    vec![
        broker_ids(),
        live_brokers(),
        all_drained(),
        all_stores(),
        names(),
        queues(),
        exchanges(),
        all_bindings(),
        all_policies(),
        all_parameters(),
        virtual_hosts(),
        virtual_host_deletions(),
        all_deleted(),
        users(),
    ]
}

/// Znodes that show that brokers have used a tree, although it holds no cluster.
pub(crate) fn signs_of_use() -> [Path; 7] {
    [
        live_brokers(),
        all_waiting(),
        rebuild(),
        generation(),
        revisions(),
        outdated(),
        loss_accepted(),
    ]
}

/// Whether Bellwether could have written `path`. Other applications may share the chroot.
pub(crate) fn is_own(path: &Path) -> bool {
    let documents = [
        brokers(),
        cluster(),
        controller(),
        settings(),
        login(),
        generation(),
        outdated(),
        loss_accepted(),
    ];
    let later_directories =
        [all_reinstated(), all_waiting(), revisions(), rebuild(), all_superseded()];
    directories().iter().chain(&later_directories).any(|directory| path.is_within(directory))
        || documents.contains(path)
}

/// Parses `path`. Returns `None` for directories, buckets and paths that this version does not
/// know.
#[must_use]
pub fn parse(path: &Path) -> Option<PathKind> {
    let segments: Vec<&str> = path.0.strip_prefix('/')?.split('/').collect();
    let place = match segments.as_slice() {
        ["cluster"] => PathKind::Cluster,
        ["controller"] => PathKind::Controller,
        ["config"] => PathKind::Settings,
        ["login"] => PathKind::Login,
        ["users", name] => PathKind::User(UserName::new(decode(name)?).ok()?),
        ["brokers", "ids", id] => PathKind::BrokerId(parse_broker_id(id)?),
        ["brokers", "live", incarnation] => PathKind::LiveBroker(parse_incarnation(incarnation)?),
        ["brokers", "drained", id] => PathKind::Drained(parse_broker_id(id)?),
        ["brokers", "stores", id] => PathKind::Store(parse_broker_id(id)?),
        ["names", host, _, name] => {
            PathKind::Name(parse_host(host)?, QueueName::new(decode(name)?).ok()?)
        }
        ["queues", _, uuid] => PathKind::Queue(parse_queue(uuid)?),
        ["queues", _, uuid, "state"] => PathKind::QueueState(parse_queue(uuid)?),
        ["exchanges", host, _, name] => {
            PathKind::Exchange(parse_host(host)?, ExchangeName::new(decode(name)?).ok()?)
        }
        ["policies", host] => PathKind::Policies(parse_host(host)?),
        ["parameters", host] => PathKind::Parameters(parse_host(host)?),
        ["vhosts", host] => PathKind::VirtualHost(parse_host(host)?),
        ["vhost-deletions", host] => PathKind::VirtualHostDeletion(parse_host(host)?),
        ["bindings", _, page] => parse_bindings_page(page)?,
        ["deleted", _, uuid] => PathKind::Deleted(parse_queue(uuid)?),
        _ => return None,
    };
    Some(place)
}

/// Parses the name of a child of [`broker_ids`].
#[must_use]
pub fn parse_broker_id(segment: &str) -> Option<BrokerId> {
    let id: u32 = segment.parse().ok()?;
    // Reject non-canonical forms such as `+1` and `01`.
    (id.to_string() == segment).then_some(BrokerId(id))
}

/// Parses the name of a child of [`live_brokers`].
#[must_use]
pub fn parse_incarnation(segment: &str) -> Option<BrokerIncarnation> {
    let (id, incarnation) = segment.split_once('.')?;
    let incarnation = Incarnation(u64::from_str_radix(incarnation, 16).ok()?);
    let broker_incarnation = BrokerIncarnation { broker: parse_broker_id(id)?, incarnation };
    (broker_incarnation.to_string() == segment).then_some(broker_incarnation)
}

fn parse_bindings_page(segment: &str) -> Option<PathKind> {
    let Some((uuid, number)) = segment.split_once('.') else {
        return Some(PathKind::Bindings(parse_queue(segment)?, 0));
    };
    let page = number.parse().ok().filter(|page: &u8| *page > 0 && page.to_string() == number)?;
    Some(PathKind::Bindings(parse_queue(uuid)?, page))
}

/// Parses the name of a child of a bucket of [`queues`] or [`all_deleted`].
#[must_use]
pub fn parse_queue(segment: &str) -> Option<QueueId> {
    let uuid = Uuid::try_parse(segment).ok()?;
    (uuid.to_string() == segment).then_some(QueueId(uuid))
}

/// Parses the name of a child of [`names`] or [`exchanges`].
#[must_use]
pub fn parse_host(segment: &str) -> Option<VirtualHost> {
    VirtualHost::new(decode(segment)?).ok()
}

/// Encodes a name as a path segment.
#[must_use]
pub fn encode(name: &str) -> String {
    match name {
        "" => EMPTY.to_owned(),
        // ZooKeeper refuses these two as segments.
        "." => "%2E".to_owned(),
        ".." => "%2E%2E".to_owned(),
        _ => utf8_percent_encode(name, ENCODED).to_string(),
    }
}

/// Decodes a path segment into a name.
#[must_use]
pub fn decode(segment: &str) -> Option<Cow<'_, str>> {
    if segment == EMPTY {
        return Some(Cow::Borrowed(""));
    }
    percent_decode_str(segment).decode_utf8().ok()
}

fn root(dir: &str) -> Path {
    Path(format!("/{dir}"))
}

fn by_uuid(dir: &Path, queue: QueueId) -> Path {
    let uuid = queue.to_string();
    dir.child(&uuid[..2]).child(&uuid)
}

/// Two hex digits of the name's FNV-1a hash. Part of the stored format: never change this.
fn bucket(name: &str) -> String {
    let hash = name.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
    });
    let folded = hash ^ (hash >> 32);
    let byte = (folded ^ (folded >> 16) ^ (folded >> 8)) & 0xff;
    format!("{byte:02x}")
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    fn host(name: &str) -> VirtualHost {
        VirtualHost::new(name).unwrap()
    }

    fn queue_name(name: &str) -> QueueName {
        QueueName::new(name).unwrap()
    }

    #[test]
    fn special_names_are_escaped_to_one_segment_and_round_trip() {
        for awkward in [
            "/",
            ".",
            "..",
            "...",
            "%",
            "%2E",
            "a/b",
            "zookeeper",
            "ü ö",
            "日本",
            "a\u{a0}b",
            "~-_.",
        ] {
            let path = name(&host(awkward), &queue_name(awkward));
            let segments: Vec<&str> = path.0.split('/').skip(1).collect();
            assert_eq!(segments.len(), 4, "{path}");
            assert!(segments.iter().all(|segment| !matches!(*segment, "" | "." | "..")), "{path}");
            assert!(path.0.bytes().all(|byte| byte.is_ascii_graphic()), "{path}");
            assert_eq!(parse(&path), Some(PathKind::Name(host(awkward), queue_name(awkward))));
        }
    }

    #[test]
    fn a_path_in_the_default_virtual_host_is_human_readable() {
        let path = name(&VirtualHost::default(), &queue_name("orders.eu"));
        assert_eq!(path.0, "/names/%2F/50/orders.eu");
    }

    #[test]
    fn every_path_parses_back_to_its_kind() {
        let id = QueueId(Uuid::from_u128(0x3f00_0000_0000_4000_8000_0000_0000_0001));
        let incarnation = BrokerIncarnation { broker: BrokerId(7), incarnation: Incarnation(0xab) };
        let cases = [
            (cluster(), PathKind::Cluster),
            (controller(), PathKind::Controller),
            (login(), PathKind::Login),
            (virtual_host(&host("a/b")), PathKind::VirtualHost(host("a/b"))),
            (virtual_host_deletion(&host("a/b")), PathKind::VirtualHostDeletion(host("a/b"))),
            (user(&UserName::new("a/b").unwrap()), PathKind::User(UserName::new("a/b").unwrap())),
            (broker_id(BrokerId(7)), PathKind::BrokerId(BrokerId(7))),
            (live_broker(incarnation), PathKind::LiveBroker(incarnation)),
            (drained(BrokerId(7)), PathKind::Drained(BrokerId(7))),
            (store(BrokerId(7)), PathKind::Store(BrokerId(7))),
            (settings(), PathKind::Settings),
            (queue(id), PathKind::Queue(id)),
            (queue_state(id), PathKind::QueueState(id)),
            (bindings(id), PathKind::Bindings(id, 0)),
            (bindings_page(id, 255), PathKind::Bindings(id, 255)),
            (policies(&host("/")), PathKind::Policies(host("/"))),
            (deleted(id), PathKind::Deleted(id)),
            (
                exchange(&host("/"), &ExchangeName::new("ev/ents").unwrap()),
                PathKind::Exchange(host("/"), ExchangeName::new("ev/ents").unwrap()),
            ),
        ];
        for (path, kind) in cases {
            assert_eq!(parse(&path), Some(kind), "{path}");
        }
        assert_eq!(live_broker(incarnation).0, "/brokers/live/7.00000000000000ab");
        assert_eq!(queue_state(id).0, "/queues/3f/3f000000-0000-4000-8000-000000000001/state");
    }

    #[test]
    fn unknown_paths_and_directories_do_not_parse() {
        let strange = [
            "/",
            "/queues",
            "/queues/3f",
            "/queues/3f/no-uuid",
            "/brokers/ids/01",
            "/brokers/live/1",
            "/bindings/3f/3f000000-0000-4000-8000-000000000001.0",
            "/bindings/3f/3f000000-0000-4000-8000-000000000001.01",
            "/bindings/3f/3f000000-0000-4000-8000-000000000001.256",
            "/new",
        ];
        for path in strange.into_iter().chain(directories().iter().map(|dir| dir.0.as_str())) {
            assert_eq!(parse(&Path(path.to_owned())), None, "{path}");
        }
    }

    #[test]
    fn no_child_list_comes_near_a_megabyte_with_100_000_queues_of_the_longest_names() {
        let mut lists: HashMap<Path, usize> = HashMap::new();
        for n in 0..100_000_u32 {
            // Each byte of these names takes three in the path.
            let path =
                name(&VirtualHost::default(), &queue_name(&format!("{n:06}{}", "/".repeat(249))));
            let bytes = path.0.len() - path.0.rfind('/').unwrap();
            *lists.entry(path.parent().unwrap()).or_default() += bytes + 4;
        }
        let largest = lists.values().max().unwrap();
        assert!(*largest < 400_000, "{largest} bytes");
        assert!(lists.len() <= BUCKETS);
    }

    #[test]
    fn a_prefix_covers_whole_segments_only() {
        let path = |text: &str| Path(text.to_owned());
        assert!(path("/queues/3f").is_within(&path("/queues")));
        assert!(path("/queues").is_within(&path("/queues")));
        assert!(path("/queues").is_within(&path("/")));
        assert!(!path("/queuesque").is_within(&path("/queues")));
        assert_eq!(path("/queues").parent(), Some(path("/")));
        assert_eq!(path("/").parent(), None);
        assert_eq!(path("/").child("a"), path("/a"));
    }
}
