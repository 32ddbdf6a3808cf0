//! Metadata: the addresses at which a client should publish to a stream and read it.
//!
//! Clients reconnect until a broker's own address equals the named one. Brokers that advertise the
//! same address are therefore one broker here, and any of them will do.

use std::time::Duration;

use bellwether_frontends_common::Arrival;
use bellwether_frontends_common::topology::Client;
use bellwether_protocol::ids::QueueId;
use bellwether_shard::publish::{LeaderLookup, Leadership};
use bellwether_stream::{Answer, Broker, Code, Properties, StreamMetadata};

use crate::streams::Stream;

const NO_LEADER: u16 = u16::MAX;

/// How long a look-up waits for an election. Clients do not repeat their first look-up.
const ELECTION_WAIT: Duration = Duration::from_secs(2);

type Address = (String, u16);

/// The brokers' addresses for one kind of port.
#[derive(Clone)]
pub struct Directory {
    tls: bool,
    own: Address,
}

impl Directory {
    pub fn new(arrival: &Arrival) -> Directory {
        let advertised = &arrival.config.stream_addresses;
        // A port with TLS may accept plaintext too.
        let tls = arrival.origin.tls || advertised.plaintext.is_none();
        let bound = arrival.origin.sockets.map(|(_, local)| (local.ip().to_string(), local.port()));
        Directory { tls, own: advertised.get(tls).cloned().or(bound).unwrap_or_default() }
    }

    /// The answer to `Open`. The Go client cannot skip any other property.
    pub fn own_properties(&self) -> Properties {
        let (host, port) = &self.own;
        vec![("advertised_host".into(), host.clone()), ("advertised_port".into(), port.to_string())]
    }

    pub async fn look_up(&self, client: &Client, names: Vec<String>) -> Answer {
        if names.iter().any(|name| Stream::cached(client, name).is_none()) {
            client.catch_up().await;
        }
        // A stream that is still without a leader is reported as unavailable.
        _ = tokio::time::timeout(ELECTION_WAIT, await_elections(client, &names)).await;
        let mut brokers = Vec::new();
        let streams =
            names.into_iter().map(|name| self.locate(client, name, &mut brokers)).collect();
        Answer::Metadata { brokers, streams }
    }

    /// This broker stands in for a leader that has no such port.
    fn locate(&self, client: &Client, stream: String, brokers: &mut Vec<Broker>) -> StreamMetadata {
        let catalog = &client.service.catalog;
        let found = Stream::cached(client, &stream).map(|it| (it.id, leadership(client, it.id)));
        let mut metadata =
            StreamMetadata { stream, code: Code::OK, leader: NO_LEADER, replicas: Vec::new() };
        let (id, leader) = match found {
            Some((id, Leadership::Led(term))) => (id, term.incarnation.broker),
            Some((_, Leadership::Vacant | Leadership::Stopped)) => {
                return StreamMetadata { code: Code::STREAM_UNAVAILABLE, ..metadata };
            }
            Some((_, Leadership::Deleted)) | None => {
                return StreamMetadata { code: Code::NO_STREAM, ..metadata };
            }
        };
        for broker in catalog.in_sync_brokers(id) {
            let Some(address) = broker.stream_addresses.get(self.tls) else { continue };
            let reference = reference_of(address, brokers);
            if broker.incarnation.broker == leader {
                metadata.leader = reference;
            } else if !metadata.replicas.contains(&reference) {
                metadata.replicas.push(reference);
            }
        }
        if metadata.leader == NO_LEADER {
            metadata.leader = reference_of(&self.own, brokers);
        }
        metadata
    }
}

/// A stream's state names a dead leader until another replica takes over.
fn leadership(client: &Client, stream: QueueId) -> Leadership {
    let catalog = &client.service.catalog;
    let is_live = |leader| catalog.live_brokers().iter().any(|broker| broker.incarnation == leader);
    match catalog.leader(stream) {
        Leadership::Led(term) if !is_live(term.incarnation) => Leadership::Vacant,
        known => known,
    }
}

async fn await_elections(client: &Client, names: &[String]) {
    let catalog = &client.service.catalog;
    let mut changes = catalog.changes();
    for stream in names.iter().filter_map(|name| Stream::cached(client, name)) {
        while leadership(client, stream.id) == Leadership::Vacant
            && catalog.awaited_brokers(stream.id).is_none()
            && changes.changed().await.is_ok()
        {}
    }
}

fn reference_of((host, port): &Address, brokers: &mut Vec<Broker>) -> u16 {
    let port = u32::from(*port);
    if let Some(known) = brokers.iter().find(|known| known.host == *host && known.port == port) {
        return known.reference;
    }
    let reference = brokers.len() as u16;
    brokers.push(Broker { reference, host: host.clone(), port });
    reference
}
