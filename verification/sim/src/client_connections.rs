//! Client connections: which broker a client connects to, how its requests travel, and what happens
//! when the connection breaks.

use bellwether_protocol::ids::BrokerId;

use crate::client_protocol::{ClientId, Reply, Request};
use crate::events::SimEvent;
use crate::ports::Input;
use crate::resends;
use crate::world::World;

/// The queue length above which producers pause, so that consumers can drain the queue in time.
const WAITING_MAX: usize = 600;

impl World {
    pub(crate) fn client_turn(&mut self, client: usize) {
        let delay = self.random.delay(if self.quiet { 1_000 } else { 4_000 });
        self.schedule.after(delay, SimEvent::ClientTurn(client));
        if self.clients[client].broker.is_none() {
            if self.schedule.now_us() >= self.clients_away_until_us[client] {
                self.client_connects(client);
            }
            return;
        }
        if !self.quiet && self.random.one_in(2_000) {
            return self.client_lost(client);
        }
        let full = self.checker.waiting() > WAITING_MAX && self.clients[client].is_producer();
        let resends = self.numbers.workload.has_resends && self.clients[client].is_producer();
        let is_waiting = resends && !self.clients[client].is_done(&self.checker.stream);
        if is_waiting && !self.quiet && self.random.one_in(resends::TURNS_PER_LOSS) {
            return self.client_lost(client);
        }
        let is_ahead =
            resends && self.numbers.messages() >= resends::messages_allowed(self.schedule.now_us());
        let quiet = self.quiet || full || is_ahead;
        let (numbers, stream) = (&mut self.numbers, &mut self.checker.stream);
        let requests = self.clients[client].take_turn(&mut self.random, numbers, stream, quiet);
        let (Some(node), id) = (self.clients[client].broker, self.clients[client].id) else {
            return;
        };
        for request in requests {
            self.log_request(client, node, &request);
            if let Request::Publish(publish) = &request {
                let broker = BrokerId(node as u32 + 1);
                self.checker.schedules.sent(broker, &publish.ids, self.schedule.now_us());
                self.checker.clocks.sent(&publish.ids, self.schedule.now_us());
            }
            let delay = self.random.delay(300);
            let lane = &mut self.client_links[client];
            lane.1 = lane.1.max(self.schedule.now_us() + delay);
            let (link, at, _) = *lane;
            let generation = self.nodes[node].generation;
            self.schedule.at(at, SimEvent::Request { node, generation, client: id, link, request });
        }
        if !self.quiet && self.random.one_in(3_000) {
            self.feed(node, Input::Client { client: id, request: Request::Purge });
        }
        self.operator_turn(node, id);
    }

    /// Connects to the leader that the ensemble names, or sometimes to a random broker.
    fn client_connects(&mut self, client: usize) {
        let leader = self.ensemble.state().leader.and_then(|incarnation| self.node_of(incarnation));
        let anybody = self.random.between(0, self.nodes.len() as u64 - 1) as usize;
        let percent = if self.clients[client].reads_any_replica() { 80 } else { 20 };
        let node = if self.random.chance(percent) { Some(anybody) } else { leader };
        // A client reconnects to a broker only after that broker has seen its last connection
        // close.
        let unheard = |node: usize| {
            let generation = self.nodes[node].generation;
            self.client_losses[client] == Some((node, generation))
        };
        let usable = |node: &usize| self.nodes[*node].process.is_some() && !unheard(*node);
        if let Some(node) = node.filter(usable) {
            self.clients[client].broker = Some(node);
        }
    }

    /// Breaks a client's connection and notifies both ends.
    fn client_lost(&mut self, client: usize) {
        let id = self.clients[client].id;
        self.counts.mishap(crate::counts::Mishap::ClientsLost);
        if let Some(node) = self.clients[client].broker {
            self.client_losses[client] = Some((node, self.nodes[node].generation));
            self.later(node, 500, Input::ClientLost { client: id });
        }
        self.drop_client(client);
    }

    fn drop_client(&mut self, client: usize) {
        let now = self.schedule.now_us();
        let lane = &mut self.client_links[client];
        *lane = (lane.0 + 1, now, now);
        self.clients[client].handle_reply(Reply::Lost, &mut self.checker);
    }

    /// Disconnects about half of a broker's clients. They reconnect after a delay.
    pub(crate) fn drop_some_clients_of(&mut self, node: usize) {
        for client in 0..self.clients.len() {
            if self.clients[client].broker == Some(node) && self.random.chance(50) {
                self.client_lost(client);
                let away = self.random.between(20_000, 200_000);
                self.clients_away_until_us[client] = self.schedule.now_us() + away;
            }
        }
    }

    pub(crate) fn drop_clients_of(&mut self, node: usize) {
        for client in 0..self.clients.len() {
            if self.clients[client].broker == Some(node) {
                self.drop_client(client);
            }
        }
    }

    pub(crate) fn reply_arrives(&mut self, client: ClientId, link: u64, reply: Reply) {
        let index = client.0 as usize;
        if self.client_links[index].0 != link {
            return;
        }
        self.log_reply(index, &reply);
        self.clients[index].handle_reply(reply, &mut self.checker);
        if self.clients[index].broker.is_none() {
            // The client left for another broker.
            self.client_links[index].0 += 1;
        }
    }
}
