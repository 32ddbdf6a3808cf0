//! Tests of one node. The simulator covers several nodes and their failures.

mod formats;
mod limits;
mod matching;
mod sessions;
mod shared;

use std::collections::BTreeMap;

use bellwether_protocol::headers::{HeaderValue, Headers};
use bellwether_protocol::ids::Epoch;
use bellwether_protocol::message::Properties;

use crate::*;

/// A node whose commands commit at once.
struct Node {
    machine: Machine,
    writer: CommandWriter,
    inboxes: BTreeMap<ConnectionId, Inbox>,
    now_ms: u64,
}

impl Node {
    fn new() -> Node {
        let (machine, writer) = (Machine::new(NodeId(1)), CommandWriter::new(NodeId(1), Epoch(0)));
        let mut node = Node { machine, writer, inboxes: BTreeMap::new(), now_ms: 1_000 };
        node.run(Command::Join { broker: 1 });
        node
    }

    /// Returns the last answer.
    fn append(&mut self, content: Content) -> Option<Answer> {
        let record = Record { offset: self.machine.offset(), time_ms: self.now_ms, content };
        let (limits, mut last) = (self.machine.limits(), None);
        let mut handle = |effect| match effect {
            Effect::Connection(id, event) => {
                self.inboxes.entry(id).or_insert_with(|| Inbox::new(true)).handle(event, &limits);
            }
            Effect::Answer(_, answer) => last = Some(answer),
            Effect::Probed
            | Effect::Pinged(..)
            | Effect::Evicted
            | Effect::Snapshot(_)
            | Effect::Count(_) => {}
        };
        self.machine.apply(record, &mut handle).unwrap();
        last
    }

    fn run(&mut self, command: Command) -> Answer {
        self.writer.push(&command);
        let batch = self.writer.take().remove(0);
        self.append(batch).unwrap()
    }

    fn wait(&mut self, ms: u64) {
        self.now_ms += ms;
        self.run(Command::Tick);
    }

    /// Also returns whether the session was present.
    fn connect(&mut self, request: Connect) -> (ConnectionId, bool) {
        let id = ConnectionId(self.writer.next_number());
        match self.run(Command::Connect(Box::new(request))) {
            Answer::Connected(resumed) => (id, resumed.is_present),
            refused => panic!("{refused:?}"),
        }
    }

    fn subscriber(&mut self, request: Connect, filter: Filter) -> ConnectionId {
        let (id, _) = self.connect(request);
        assert_eq!(self.run(Command::Session(id, subscribe(filter))), Answer::Each(vec![true]));
        id
    }

    fn vanish(&mut self, id: ConnectionId) {
        let last = self.inbox(id).disconnect(true, None);
        self.run(Command::Session(id, last));
    }

    fn inbox(&mut self, id: ConnectionId) -> &mut Inbox {
        self.inboxes.get_mut(&id).unwrap()
    }

    /// Takes the deliveries without acknowledging them.
    fn take(&mut self, id: ConnectionId) -> Vec<Delivery> {
        let (now_ms, inbox) = (self.now_ms, self.inbox(id));
        let delivery = |packet| match packet {
            Outgoing::Publish(delivery) => delivery,
            Outgoing::Release(id) => panic!("PUBREL {id}"),
        };
        std::iter::from_fn(|| inbox.next(u16::MAX, || now_ms)).map(delivery).collect()
    }

    fn topics(&mut self, id: ConnectionId) -> Vec<String> {
        self.take(id).iter().map(|delivery| delivery.message.topic.clone()).collect()
    }
}

fn client(id: &str, expiry_s: u32) -> Connect {
    Connect { client_id: id.to_owned(), expiry_s, ..Connect::default() }
}

fn mqtt(filter: &str) -> Filter {
    Filter::Mqtt(filter.to_owned())
}

fn subscribe(filter: Filter) -> Step {
    let wanted =
        Subscription { filter, qos: 2, no_local: false, retain_as_published: true, id: Some(7) };
    Step::Subscribe(vec![(wanted, RetainHandling::Always)])
}

fn message(topic: &str, qos: u64, retain: bool) -> Content {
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
    }
}

fn expiring(content: Content, ttl_ms: u64) -> Content {
    Content { properties: Properties { ttl_ms: Some(ttl_ms), priority: 0 }, ..content }
}
