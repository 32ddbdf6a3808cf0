//! Tests of one node. The simulator covers several nodes and their failures.

mod disk;
mod eviction;
mod formats;
mod golden;
mod lagging;
mod limits;
mod matching;
mod moved;
mod packet_ids;
mod quota;
mod room;
mod scans;
mod sessions;
mod shared;
mod takeover;

use std::collections::BTreeMap;

use bellwether_protocol::amqp_properties::{Envelope, split_map};
use bellwether_protocol::headers::{HeaderValue, Headers};
use bellwether_protocol::ids::{BrokerId, Epoch};
use bellwether_protocol::message::Properties;

use crate::*;

const THIS_NODE: NodeId = NodeId(1);
const THIS_BROKER: u32 = 1;
const OTHER_NODE: NodeId = NodeId(2);
const OTHER_BROKER: u32 = 2;
const THIRD_NODE: NodeId = NodeId(3);

const NO_UNCLEAN_ELECTION: Epoch = Epoch(0);

const MIB: u64 = 1024 * 1024;

const QOS_0: u64 = 0;
const QOS_1: u64 = 1;
const QOS_2: u64 = 2;

/// Arguments of [`Machine::due_commands`]: the log time since which the log has had a leader, and
/// the brokers that are registered.
const ALWAYS_AVAILABLE: u64 = 0;
const NO_BROKERS: &[BrokerId] = &[];

/// The expiry of a [`persistent`] client's session.
const EXPIRY_S: u32 = 60;

/// A node whose commands commit at once.
struct Node {
    machine: Machine,
    writer: CommandWriter,
    inboxes: BTreeMap<ConnectionId, Inbox>,
    /// The limits of the inboxes, unless they are those of the state.
    inbox_limits: Option<Limits>,
    now_ms: u64,
    /// The log, from which every record is trimmed as soon as no message needs it.
    records: BTreeMap<u64, Record>,
}

impl Node {
    fn new() -> Node {
        let mut node = Node::with_third_rules();
        node.run(Command::UseRules4);
        node
    }

    fn with_third_rules() -> Node {
        let mut node = Node::with_second_rules();
        node.run(Command::UseRules3);
        node
    }

    fn with_second_rules() -> Node {
        let mut node = Node::with_old_rules();
        node.run(Command::UseDisk(u64::MAX));
        node
    }

    fn with_old_rules() -> Node {
        let mut node = Node {
            machine: Machine::new(THIS_NODE),
            writer: CommandWriter::new(THIS_NODE, NO_UNCLEAN_ELECTION),
            inboxes: BTreeMap::new(),
            inbox_limits: None,
            now_ms: 1_000,
            records: BTreeMap::new(),
        };
        node.run(Command::Join { broker: THIS_BROKER });
        node
    }

    /// Returns the last answer.
    fn append(&mut self, content: Content) -> Option<Answer> {
        let record = Record {
            offset: self.machine.offset(),
            time_ms: self.now_ms,
            content,
            is_admitted: false,
        };
        let limits = self.inbox_limits.unwrap_or(self.machine.limits());
        let mut last = None;
        let mut handle = |effect| match effect {
            Effect::Connection(id, event) => {
                self.inboxes.entry(id).or_insert_with(|| Inbox::new(true)).handle(event, &limits);
            }
            Effect::Answer(_, answer) => last = Some(answer),
            Effect::Probed
            | Effect::Pinged(..)
            | Effect::Skips(_)
            | Effect::Evicted
            | Effect::Snapshot(_)
            | Effect::Count(_) => {}
        };
        self.records.insert(record.offset, record.clone());
        self.machine.apply(record, &mut handle).unwrap();
        while let Some(first) = self.records.first_entry()
            && *first.key() < self.machine.needed_from()
        {
            first.remove();
        }
        last
    }

    fn run(&mut self, command: Command) -> Answer {
        self.writer.push(&command);
        let batch = self.writer.take().remove(0);
        self.append(batch).unwrap()
    }

    fn wait_ms(&mut self, ms: u64) {
        self.now_ms += ms;
        self.run(Command::Tick);
    }

    /// Also returns whether the session was present.
    fn connect(&mut self, request: Connect) -> (ConnectionId, bool) {
        let id = ConnectionId(self.writer.next_number());
        match self.run(self.permitted(request)) {
            Answer::Connected(resumed) => (id, resumed.is_present),
            refused => panic!("{refused:?}"),
        }
    }

    /// The command of a broker that has found all permissions in place.
    fn permitted(&self, request: Connect) -> Command {
        match self.machine.foreign_session(&request).and_then(|session| session.hash) {
            Some(hash) => Command::Adopt(Box::new(request), hash),
            None => Command::Connect(Box::new(request)),
        }
    }

    fn subscriber(&mut self, request: Connect, filter: Filter) -> ConnectionId {
        let (id, _) = self.connect(request);
        assert_eq!(self.run(Command::Session(id, subscribe(filter))), Answer::Each(vec![true]));
        id
    }

    /// Loses the connection, which leaves its will in force.
    fn vanish(&mut self, id: ConnectionId) {
        let last = self.inbox(id).disconnect(true, None);
        self.run(Command::Session(id, last));
    }

    fn read(&self, published: &Published) -> Option<Content> {
        if let Some(message) = &published.message {
            return Some(message.content.clone());
        }
        let place = published.place()?;
        self.records.get(&place.offset)?.clone().contents().unwrap().remove(place.index())
    }

    /// The inbox, with its next page.
    fn inbox(&mut self, id: ConnectionId) -> &mut Inbox {
        if self.inboxes[&id].needs_refill(u16::MAX) {
            let wanted = self.machine.refill(id, self.inboxes.get_mut(&id).unwrap(), MIB);
            let read = wanted.iter().map(|it| (it.clone(), self.read(it))).collect();
            self.machine.supply(self.inboxes.get_mut(&id).unwrap(), read);
        }
        self.inboxes.get_mut(&id).unwrap()
    }

    fn packets(&mut self, id: ConnectionId) -> Vec<Outgoing> {
        let now_ms = self.now_ms;
        std::iter::from_fn(|| self.inbox(id).next(u16::MAX, || now_ms)).collect()
    }

    /// Takes the deliveries without acknowledging them.
    fn take(&mut self, id: ConnectionId) -> Vec<Delivery> {
        let delivery = |packet| match packet {
            Outgoing::Publish(delivery) => delivery,
            Outgoing::Release(id) => panic!("PUBREL {id}"),
        };
        self.packets(id).into_iter().map(delivery).collect()
    }

    fn commit(&mut self, id: ConnectionId) {
        for step in std::mem::take(&mut self.inbox(id).steps) {
            self.run(Command::Session(id, step));
        }
    }

    /// Takes and acknowledges deliveries until none is left, and returns their topics.
    fn drain(&mut self, id: ConnectionId) -> Vec<String> {
        let mut topics = Vec::new();
        loop {
            let deliveries = self.take(id);
            if deliveries.is_empty() {
                return topics;
            }
            for delivery in deliveries {
                self.inbox(id).acknowledge(delivery.packet_id);
                topics.push(delivery.message.topic.clone());
            }
            self.commit(id);
        }
    }

    /// Leaves a session with one subscription behind.
    fn sleeper(&mut self, request: Connect, filter: &str) {
        let id = self.subscriber(request, mqtt(filter));
        self.vanish(id);
        self.now_ms += 1;
    }

    fn resume(&mut self, request: Connect) -> Vec<String> {
        let (id, is_present) = self.connect(request);
        assert!(is_present);
        self.drain(id)
    }

    /// Replaces the machine by one that has loaded its snapshot.
    fn reload(&mut self) {
        let snapshot = self.machine.snapshot();
        let restored = Machine::restore(THIS_NODE, &snapshot).unwrap();
        assert_eq!(restored.totals(), self.machine.totals());
        assert!(restored.snapshot() == snapshot);
        self.machine = restored;
    }

    fn export(&self) -> Vec<u8> {
        let mut out = export::begin(&self.machine);
        for message in self.machine.messages_below(u64::MAX) {
            export::put_message(&mut out, message.id, &self.read(&message).unwrap());
        }
        out.to_vec()
    }

    /// Imports an export that arrives byte by byte, and returns the last answer.
    fn import(&mut self, export: &[u8]) -> Result<Answer, LogError> {
        const PART_BYTES: usize = 100;
        let mut decoder = export::Decoder::default();
        let mut snapshot = bytes::Bytes::new();
        for (at, byte) in export.iter().enumerate() {
            decoder.push(&[*byte]);
            match decoder.next_frame(at + 1 == export.len())? {
                Some(export::Frame::Snapshot(bytes)) => snapshot = bytes,
                Some(export::Frame::Message(id, content)) => {
                    _ = self.run(Command::Stage(id, Box::new(content)))
                }
                None => {}
            }
        }
        let missing = Machine::restore(THIS_NODE, &snapshot)?.missing_from(&self.machine)?;
        let mut answer = Answer::Invalid;
        for part in Part::split(missing.snapshot(), PART_BYTES) {
            answer = self.run(Command::Import(part));
        }
        Ok(answer)
    }

    fn topics(&mut self, id: ConnectionId) -> Vec<String> {
        self.take(id).iter().map(|delivery| delivery.message.topic.clone()).collect()
    }
}

fn client(id: &str, expiry_s: u32) -> Connect {
    Connect { client_id: id.to_owned(), expiry_s, ..Connect::default() }
}

/// A client without an id, as a STOMP subscriber is.
fn anonymous() -> Connect {
    clean("")
}

/// A client whose session ends with its connection.
fn clean(id: &str) -> Connect {
    client(id, 0)
}

fn persistent(id: &str) -> Connect {
    client(id, EXPIRY_S)
}

/// A client whose session never expires.
fn permanent(id: &str) -> Connect {
    client(id, u32::MAX)
}

fn of_user(user: &str, request: Connect) -> Connect {
    Connect { user: user.to_owned(), ..request }
}

fn sized(content: Content, bytes: u64) -> Content {
    Content { body: vec![0; bytes as usize].into(), ..content }
}

fn mqtt(filter: &str) -> Filter {
    Filter::Mqtt(filter.to_owned())
}

fn subscribe(filter: Filter) -> Step {
    let wanted =
        Subscription { filter, qos: 2, no_local: false, retain_as_published: true, id: Some(7) };
    Step::Subscribe(vec![(wanted, RetainHandling::Always)])
}

fn message(topic: &str, qos: u64) -> Content {
    mqtt_content(topic, qos, false)
}

fn retained_message(topic: &str, qos: u64) -> Content {
    mqtt_content(topic, qos, true)
}

fn mqtt_content(topic: &str, qos: u64, retain: bool) -> Content {
    let values = [
        (headers::TOPIC, HeaderValue::Text(topic.to_owned())),
        (headers::QOS, HeaderValue::UInt(qos)),
        (headers::RETAIN, HeaderValue::Bool(retain)),
    ];
    let headers = Headers(values.map(|(name, value)| (name.to_owned(), value)).into());
    Content {
        exchange: "amq.topic".parse().unwrap(),
        routing_key: topic.replace('/', ".").parse().unwrap(),
        headers: Some(headers.encode().unwrap()),
        properties: Properties::default(),
        body: "body".into(),
        address: None,
    }
}

/// Adds the envelope that a broker gives to an MQTT client's publish.
fn from_mqtt_client(content: Content) -> Content {
    let (count, entries) = split_map(content.headers.as_ref().unwrap()).unwrap();
    let copy_bytes_max = headers::MQTT_COPY_BYTES_MAX;
    let envelope = Envelope { copy_bytes_max, checksum: 1, properties: &[0, 0] };
    Content { headers: Some(envelope.prepend(count, entries)), ..content }
}

fn expiring(content: Content, ttl_ms: u64) -> Content {
    Content { properties: Properties { ttl_ms: Some(ttl_ms), priority: 0 }, ..content }
}
