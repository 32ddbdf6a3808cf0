//! The stream, with a machine that never restarts as the reference for all others.

use std::collections::BTreeMap;

use bellwether_protocol::headers::{HeaderValue, Headers};
use bellwether_protocol::ids::Epoch;
use bellwether_protocol::message::Properties;
use bellwether_topics::{
    Command, CommandWriter, Content, Machine, NodeId, Published, Record, Totals, headers,
};
use bytes::Bytes;

use crate::random::Random;

/// States are compared at every offset that is a multiple of this.
const COMPARE_INTERVAL: u64 = 16;

/// A large message without subscribers precedes one in this many, so that compaction has work.
const PADDING_INTERVAL: u64 = 3;
static PADDING: [u8; 5 << 20] = [0; 5 << 20];

pub struct Log {
    pub now_ms: u64,
    /// The offset of the first record that is not trimmed.
    pub first: u64,
    pub records: Vec<Record>,
    /// The topics and numbers of the messages that other protocols have published.
    pub published: Vec<(&'static str, u64)>,
    reference: Machine,
    states: BTreeMap<u64, (u32, Totals)>,
}

impl Log {
    pub fn new() -> Log {
        let (records, published, states) = Default::default();
        Log { now_ms: 0, first: 0, records, published, reference: Machine::new(NodeId(0)), states }
    }

    pub fn append(&mut self, content: Content) {
        let record = Record {
            offset: self.reference.offset(),
            time_ms: self.now_ms,
            content,
            is_admitted: false,
        };
        self.reference.apply(record.clone(), &mut drop).expect("the record is valid");
        self.records.push(record);
        if self.reference.offset().is_multiple_of(COMPARE_INTERVAL) {
            self.states.insert(self.reference.offset(), digest(&self.reference));
        }
    }

    /// Publishes a retained message.
    pub fn publish(&mut self, random: &mut Random) {
        let topics = ["all/a", "all/b", "work", "other/a", "other/b/c"];
        let (topic, number) = (topics[random.between(0, 4) as usize], self.published.len() as u64);
        let mut content = message(topic, number);
        if random.one_in(PADDING_INTERVAL) {
            self.append(Content {
                body: Bytes::from_static(&PADDING),
                headers: None,
                ..message("padding", 0)
            });
        }
        content.properties.ttl_ms = topic.starts_with("other").then(|| random.between(1, 4_000));
        self.published.push((topic, number));
        self.append(content);
    }

    /// The numbers that were published to a topic.
    pub fn numbers(&self, topic: &str) -> Vec<u64> {
        self.published.iter().filter(|(to, _)| *to == topic).map(|(_, number)| *number).collect()
    }

    /// A message's content, unless its record is trimmed.
    pub fn read(&self, published: &Published) -> Option<Content> {
        if let Some(message) = &published.message {
            return Some(message.content.clone());
        }
        let place = published.place().expect("no record is lost");
        if place.offset < self.first {
            let current = self.reference.message(published.id).and_then(|it| it.place());
            assert_ne!(current, Some(place), "G20: a message that the state holds is trimmed");
            return None;
        }
        let contents = self.records[place.offset as usize].clone().contents();
        let content = contents.expect("the record is valid").swap_remove(place.index());
        Some(content.expect("G20: a message is not at its place"))
    }

    pub fn compare(&self, machine: &Machine) {
        if let Some(expected) = self.states.get(&machine.offset()) {
            assert_eq!(digest(machine), *expected, "G20: states differ at {}", machine.offset());
        }
    }

    pub fn is_drained(&self) -> bool {
        self.reference.totals().pending == 0
    }

    /// Checks the retained messages, and that removing everything frees all memory.
    pub fn check_end(&mut self) {
        for topic in ["all/a", "all/b", "work"] {
            let retained = self
                .reference
                .retained_at(topic)
                .map(|it| number_of(&self.read(&it).expect("G20: a retained message is trimmed")));
            assert_eq!(retained, self.numbers(topic).pop(), "G20: the retained message of {topic}");
        }
        let mut writer = CommandWriter::new(NodeId(0), Epoch(0));
        writer.push(&Command::Join { broker: u32::MAX });
        for session in self.reference.sessions("") {
            writer.push(&Command::RemoveSession(session.client_id));
        }
        writer.push(&Command::RemoveRetained("#".to_owned()));
        writer.take().into_iter().for_each(|content| self.append(content));
        for (id, _) in self.reference.wills() {
            writer.push(&Command::WillForwarded(id));
        }
        writer.take().into_iter().for_each(|content| self.append(content));
        assert_eq!(
            Totals { bytes_max: 0, disk_bytes_max: 0, ..self.reference.totals() },
            Totals::default()
        );
    }
}

/// A retained message of QoS 2.
pub fn message(topic: &str, number: u64) -> Content {
    let values = [(headers::QOS, HeaderValue::UInt(2)), (headers::RETAIN, HeaderValue::Bool(true))];
    let headers = Headers(values.map(|(name, value)| (name.to_owned(), value)).into());
    Content {
        address: None,
        exchange: "amq.topic".parse().expect("the name is valid"),
        routing_key: topic.replace('/', ".").parse().expect("the key is valid"),
        headers: Some(headers.encode().expect("the headers are small")),
        properties: Properties::default(),
        body: number.to_be_bytes().to_vec().into(),
    }
}

pub fn number_of(content: &Content) -> u64 {
    u64::from_be_bytes(content.body[..].try_into().expect("a body is one number"))
}

fn digest(machine: &Machine) -> (u32, Totals) {
    (crc32c::crc32c(&machine.snapshot()), machine.totals())
}
