//! Runs the commands in `traces/*.txt`, and compares what the replicas do with the indented lines.

mod render;

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use bellwether_coordinator::racks::Racks;
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, Incarnation, Offset};
use bellwether_replication::Event;

use crate::cluster::{Cluster, Node};
use crate::fixture::state;

const INDENT: &str = "    ";

#[test]
fn traces_are_current() {
    let directory = fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/traces")).unwrap();
    let mut paths = Vec::from_iter(directory.map(|entry| entry.unwrap().path()));
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "txt"));
    assert!(!paths.is_empty());
    for path in paths {
        let stored = fs::read_to_string(&path).unwrap();
        let actual = replay(&stored);
        if std::env::var_os("REWRITE_TRACES").is_some() {
            fs::write(path, actual).unwrap();
        } else {
            assert!(actual == stored, "{} is now:\n{actual}", path.display());
        }
    }
}

fn replay(trace: &str) -> String {
    let mut first = state(1, None, &[1, 2, 3]);
    first.leader = Some(BrokerIncarnation { broker: BrokerId(1), incarnation: Incarnation(1) });
    let cluster = Cluster::new(first, Incarnation(1));
    let mut script = Script { cluster, crashed: BTreeMap::new() };
    let mut lines = Vec::new();
    for line in trace.lines().filter(|line| !line.starts_with(INDENT)) {
        lines.push(line.to_owned());
        if let Some(command) = line.strip_prefix("> ") {
            lines.extend(script.run(command).iter().map(|output| format!("{INDENT}{output}")));
        }
    }
    lines.join("\n") + "\n"
}

struct Script {
    cluster: Cluster,
    crashed: BTreeMap<u32, Node>,
}

impl Script {
    fn run(&mut self, command: &str) -> Vec<String> {
        let quiet = command.strip_prefix("quietly ");
        self.cluster.steps = quiet.is_none().then(Vec::new);
        let (verb, arguments) = quiet.unwrap_or(command).split_once(' ').unwrap();
        let numbers = Vec::from_iter(arguments.split(' ').filter_map(|word| word.parse().ok()));
        match (verb, &numbers[..]) {
            ("start", brokers) => self.start(brokers),
            ("crash", brokers) => self.crash(brokers),
            ("publish", &[message, broker]) => {
                let epoch = self.cluster.nodes[&broker].replica.leader_epoch().unwrap();
                self.cluster.append(broker, (epoch, Some(message.into())));
            }
            ("isolate", &[broker]) => _ = self.cluster.isolated.insert(broker),
            ("suspect", &[broker]) => self.report_unreachable(broker),
            ("reconnect", &[broker]) => {
                self.cluster.isolated.remove(&broker);
                self.cluster.release_writes();
                self.cluster.read_state(broker);
            }
            ("hold", []) => self.cluster.holds_writes = true,
            ("release", []) => self.cluster.release_writes(),
            ("drain", &[broker]) => self.cluster.send(broker, Event::HandOver),
            ("racks", []) => {
                let racks =
                    Racks::from_iter((1..).map(BrokerId).zip(arguments.split(' ').map(Some)));
                for node in self.cluster.nodes.values_mut() {
                    node.replica.set_rack_floor(Some(&racks));
                }
            }
            _ => panic!("unknown command: {command}"),
        }
        self.cluster.settle(Duration::ZERO);
        render::output(&self.cluster)
    }

    fn start(&mut self, brokers: &[u32]) {
        for broker in brokers {
            let log = self.crashed.remove(broker).map(|node| node.log).unwrap_or_default();
            self.cluster.start(*broker, Some(log), Offset(0));
        }
        self.cluster.incarnation.0 += 1;
    }

    fn crash(&mut self, brokers: &[u32]) {
        for broker in brokers {
            self.crashed.extend(self.cluster.nodes.remove_entry(broker));
            self.cluster.isolated.remove(broker);
        }
        for survivor in Vec::from_iter(self.cluster.nodes.keys().copied()) {
            for peer in brokers.iter().map(|broker| self.crashed[broker].life) {
                self.cluster.send(survivor, Event::InboundDown { peer });
                self.cluster.send(survivor, Event::ProcessDead { incarnation: peer });
            }
        }
    }

    fn report_unreachable(&mut self, broker: u32) {
        let peer = self.cluster.nodes[&broker].life;
        let mut others = Vec::from_iter(self.cluster.nodes.values().map(|node| node.life));
        others.retain(|other| *other != peer);
        for &from in &others {
            self.cluster.send(from.broker.0, Event::PeerUnreachable { peer });
            for other in others.iter().filter(|other| **other != from) {
                self.cluster.send(other.broker.0, Event::PositionRequested { from });
            }
        }
    }
}
