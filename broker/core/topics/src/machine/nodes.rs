//! Nodes, and the eviction of one that has died with its clients. A node is evicted only after it
//! has ignored a probe in the log or its process has ended, so losing the coordinator disconnects
//! nobody.

use std::collections::BTreeMap;

use bellwether_protocol::ids::BrokerId;
use serde::{Deserialize, Serialize};

use super::{Effect, Machine};
use crate::message::blob;
use crate::session::SessionId;
use crate::{Command, ConnectionId, End, MessageId, NodeId};

/// How long a registered broker with clients may be silent before its probe, and after it.
const REGISTERED_SILENCE_MS: u64 = 30_000;

/// How long a broker that is not registered with the coordinator may be silent.
const UNREGISTERED_SILENCE_MS: u64 = 3_000;

#[derive(Serialize, Deserialize)]
pub(super) struct Node {
    pub broker: u32,
    /// The time of its last command, or of the probe that followed.
    since_ms: u64,
    is_probed: bool,
    /// The parts so far of its import.
    #[serde(with = "blob")]
    pub import: Vec<u8>,
    /// The messages that it has staged, by their ids in the export.
    #[serde(skip)]
    pub staged: BTreeMap<MessageId, MessageId>,
    /// The number of the local node's last ping that it has answered.
    #[serde(skip)]
    pong: Option<u64>,
}

impl Machine {
    /// The commands that the log time `now_ms` calls for. Any node may append them. Silence counts
    /// from `available_ms` at the earliest, because nobody could answer while the log had no leader.
    #[must_use]
    pub fn due_commands(&self, now_ms: u64, available_ms: u64, live: &[BrokerId]) -> Vec<Command> {
        let mut commands = Vec::new();
        for (id, node, allowed_ms) in self.watched_nodes(live) {
            if !node.is_probed && now_ms >= node.since_ms + allowed_ms {
                commands.push(Command::Probe(id));
            } else if now_ms >= node.since_ms.max(available_ms) + allowed_ms {
                commands.push(Command::Evict(id));
            }
        }
        if self.next_expiry_ms().is_some_and(|at_ms| at_ms <= now_ms) {
            commands.push(Command::Tick);
        }
        commands
    }

    /// The commands that evict the nodes of brokers whose process has ended. A message for a dead
    /// member of a shared subscription counts as sent, so at QoS 2 no other member would get it.
    #[must_use]
    pub fn commands_to_evict(&self, dead: &[BrokerId]) -> Vec<Command> {
        let nodes = self.other_nodes().into_iter().filter(|(_, broker)| dead.contains(broker));
        let with_clients = nodes.filter(|(id, _)| self.sessions_at(*id).next().is_some());
        with_clients.flat_map(|(id, _)| [Command::Probe(id), Command::Evict(id)]).collect()
    }

    /// The log time before which no command is due, unless a record arrives or `live` changes. An
    /// unanswered probe counts as due, because the caller must then watch that the log is available.
    #[must_use]
    pub fn next_due_ms(&self, live: &[BrokerId]) -> Option<u64> {
        let probes = self.watched_nodes(live).map(|(_, node, allowed_ms)| {
            if node.is_probed { node.since_ms } else { node.since_ms + allowed_ms }
        });
        probes.chain(self.next_expiry_ms()).min()
    }

    /// The node and the broker at which this client is connected with a will.
    #[must_use]
    pub fn will_holder(&self, client_id: &str) -> Option<(NodeId, BrokerId)> {
        let id = self.index.by_client_id.get(client_id)?;
        let session = &self.state.sessions[id];
        let (node, _) = session.connection?;
        let broker = BrokerId(self.state.nodes.get(&node)?.broker);
        session.will.is_some().then_some((node, broker))
    }

    /// This client's connection to this node.
    #[must_use]
    pub fn own_connection(&self, client_id: &str) -> Option<ConnectionId> {
        let id = self.index.by_client_id.get(client_id)?;
        self.state.sessions[id].connection_at(self.node)
    }

    /// The other nodes and their brokers.
    #[must_use]
    pub fn other_nodes(&self) -> Vec<(NodeId, BrokerId)> {
        let others = self.state.nodes.iter().filter(|(id, _)| **id != self.node);
        others.map(|(id, node)| (*id, BrokerId(node.broker))).collect()
    }

    /// Whether a node has answered this node's ping with the command number `ping`, or is gone.
    #[must_use]
    pub fn has_answered(&self, id: NodeId, ping: u64) -> bool {
        self.state.nodes.get(&id).is_none_or(|node| node.pong >= Some(ping))
    }

    pub(super) fn ping(&mut self, from: NodeId, to: NodeId, number: u64) {
        if from == self.node {
            return;
        }
        if to == self.node {
            self.effects.push(Effect::Pinged(from, number));
        } else if to == from
            && let Some(node) = self.state.nodes.get(&from)
        {
            self.effects.push(Effect::Skips(BrokerId(node.broker)));
        }
    }

    pub(super) fn note_pong(&mut self, from: NodeId, to: NodeId, ping: u64) {
        if to == self.node
            && let Some(node) = self.state.nodes.get_mut(&from)
        {
            node.pong = Some(ping);
        }
    }

    /// Notes that a node works. Returns whether it has joined and was not evicted.
    pub(super) fn hear_from(&mut self, id: NodeId) -> bool {
        let Some(node) = self.state.nodes.get_mut(&id) else { return false };
        node.since_ms = self.state.now_ms;
        node.is_probed = false;
        true
    }

    pub(super) fn join(&mut self, id: NodeId, broker: u32) {
        if let Some((&earlier, _)) = self.state.nodes.iter().find(|(_, it)| it.broker == broker) {
            self.evict(earlier);
        }
        let node = Node {
            broker,
            since_ms: self.state.now_ms,
            is_probed: false,
            import: Vec::new(),
            staged: BTreeMap::new(),
            pong: None,
        };
        self.state.nodes.insert(id, node);
    }

    pub(super) fn probe(&mut self, id: NodeId) {
        let Some(node) = self.state.nodes.get_mut(&id) else { return };
        node.since_ms = self.state.now_ms;
        node.is_probed = true;
        if id == self.node {
            self.effects.push(Effect::Probed);
        }
    }

    pub(super) fn evict_if_silent(&mut self, id: NodeId) {
        if self.state.nodes.get(&id).is_some_and(|node| node.is_probed) {
            self.evict(id);
        }
    }

    fn evict(&mut self, id: NodeId) {
        let sessions: Vec<_> = self.sessions_at(id).collect();
        for session in sessions {
            self.cut_off(session, End::Unavailable);
        }
        self.unstage(id);
        self.state.nodes.remove(&id);
        if id == self.node {
            self.effects.push(Effect::Evicted);
        }
    }

    /// The other nodes that must not stay silent, each with the silence that it is allowed.
    fn watched_nodes(&self, live: &[BrokerId]) -> impl Iterator<Item = (NodeId, &Node, u64)> {
        let others = self.state.nodes.iter().filter(move |(id, _)| **id != self.node);
        others.filter_map(move |(&id, node)| {
            if !live.contains(&BrokerId(node.broker)) {
                return Some((id, node, UNREGISTERED_SILENCE_MS));
            }
            let has_clients = self.sessions_at(id).next().is_some();
            has_clients.then_some((id, node, REGISTERED_SILENCE_MS))
        })
    }

    /// The first deadline of a session or a retained message.
    fn next_expiry_ms(&self) -> Option<u64> {
        let of_sessions = self.index.deadlines.first().map(|(at_ms, _)| *at_ms);
        of_sessions.into_iter().chain(self.retained.next_expiry_ms()).min()
    }

    fn sessions_at(&self, id: NodeId) -> impl Iterator<Item = SessionId> {
        let all = (id, ConnectionId(0))..=(id, ConnectionId(u64::MAX));
        self.index.by_connection.range(all).map(|(_, session)| *session)
    }
}
