//! The simulator's events, and their dispatch to handlers.

use bellwether_protocol::peer::PeerFrame;
use bellwether_replication::ForceRequest;

use crate::client_protocol::{ClientId, Reply, Request};
use crate::coordinator::Cas;
use crate::ports::{Input, Side};
use crate::world::World;

/// A scheduled event.
#[derive(Debug)]
pub enum SimEvent {
    Tick,
    Redial,
    Expiries,
    Fault,
    ClientTurn(usize),
    Input {
        node: usize,
        generation: u64,
        input: Input,
    },
    Up {
        connection: u64,
        side: Side,
    },
    Down {
        connection: u64,
        side: Side,
    },
    Frame {
        connection: u64,
        to: Side,
        /// The frame's sequence number between this sender and receiver.
        number: u64,
        frame: PeerFrame,
    },
    ReadState {
        node: usize,
        generation: u64,
        link: u64,
    },
    StateRead {
        node: usize,
        generation: u64,
        link: u64,
        inputs: Vec<Input>,
    },
    Cas {
        node: usize,
        generation: u64,
        link: u64,
        cas: Cas,
        late: bool,
    },
    CasAnswer {
        node: usize,
        generation: u64,
        link: u64,
        cas: Cas,
        won: Option<i32>,
    },
    Request {
        node: usize,
        generation: u64,
        client: ClientId,
        link: u64,
        request: Request,
    },
    Reply {
        client: ClientId,
        link: u64,
        reply: Reply,
    },
    Restart {
        node: usize,
    },
    /// All in-sync members die. `behind` is the surviving out-of-sync replica.
    LoseInSync {
        behind: usize,
    },
    /// An operator finds the ISR lost, and orders this broker's replica to lead.
    Recover {
        node: usize,
    },
    /// An operator's delayed order arrives.
    Ordered {
        node: usize,
        generation: u64,
        order: ForceRequest,
    },
    Register {
        node: usize,
        generation: u64,
    },
    Terminate {
        node: usize,
        generation: u64,
    },
    Replace {
        node: usize,
        generation: u64,
    },
    Resume {
        node: usize,
    },
    StallEnds {
        node: usize,
    },
    /// A silent connection times out.
    ConnectionTimeout {
        connection: u64,
    },
    /// The disk-full fault with this number ends.
    SpaceFreed {
        node: usize,
        filling: u64,
    },
    Disconnect {
        node: usize,
    },
    Reconnect {
        node: usize,
    },
    ReconnectAll,
}

impl World {
    pub(crate) fn handle_event(&mut self, event: SimEvent) {
        match event {
            SimEvent::Tick => {
                for node in 0..self.nodes.len() {
                    self.feed(node, Input::Tick);
                }
                self.schedule.after(10_000, SimEvent::Tick);
            }
            SimEvent::Redial => {
                self.redial();
                self.schedule.after(10_000, SimEvent::Redial);
            }
            SimEvent::Expiries => {
                self.ensemble.inject_faults(&mut self.random, self.quiet);
                self.expire_overdue();
                self.deliver_delayed_notifications();
                (0..self.nodes.len()).for_each(|node| self.gather_counts(node));
                self.broadcast_unready_brokers();
                self.probe_round();
                self.clock_round();
                self.schedule.after(50_000, SimEvent::Expiries);
            }
            SimEvent::Fault => self.fault(),
            SimEvent::ClientTurn(client) => self.client_turn(client),
            SimEvent::Input { node, generation, input } => {
                if self.nodes[node].generation == generation {
                    self.feed(node, input);
                }
            }
            SimEvent::Up { connection, side } => self.connection_up(connection, side),
            SimEvent::Down { connection, side } => self.connection_down(connection, side),
            SimEvent::Frame { connection, to, number, frame } => {
                self.frame_arrives(connection, to, number, frame);
            }
            SimEvent::ReadState { node, generation, link } => {
                self.read_arrives(node, generation, link)
            }
            SimEvent::StateRead { node, generation, link, inputs } => {
                if self.is_linked(node, generation, link) {
                    inputs.into_iter().for_each(|input| self.feed(node, input));
                }
            }
            SimEvent::Cas { node, generation, link, cas, late } => {
                self.cas_arrives(node, generation, link, cas, late);
            }
            SimEvent::CasAnswer { node, generation, link, cas, won } => {
                self.cas_answered(node, generation, link, cas, won);
            }
            SimEvent::Request { node, generation, client, link, request } => {
                if self.nodes[node].generation == generation
                    && self.client_links[client.0 as usize].0 == link
                {
                    self.counts.operations += 1;
                    self.feed(node, Input::Client { client, request });
                }
            }
            SimEvent::Reply { client, link, reply } => self.reply_arrives(client, link, reply),
            SimEvent::Restart { node } => self.restart(node),
            SimEvent::LoseInSync { behind } => self.lose_isr(behind),
            SimEvent::Recover { node } => self.recover(node),
            SimEvent::Ordered { node, generation, order } => self.ordered(node, generation, order),
            SimEvent::Register { node, generation } => self.register(node, generation),
            SimEvent::Terminate { node, generation } => self.terminate(node, generation),
            SimEvent::Replace { node, generation } => self.replace_disk(node, generation),
            SimEvent::Resume { node } => self.resume(node),
            SimEvent::StallEnds { node } => self.stall_ends(node),
            SimEvent::ConnectionTimeout { connection } => self.cut(connection),
            SimEvent::SpaceFreed { node, filling } => self.end_disk_full(node, filling),
            SimEvent::Disconnect { node } => self.disconnect(node),
            SimEvent::Reconnect { node } => self.reconnect(node),
            SimEvent::ReconnectAll => self.ensemble_returns(),
        }
    }
}
