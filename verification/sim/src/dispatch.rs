//! Dispatch: delivers inputs to a process, and routes its outputs to the ensemble, other brokers,
//! the disk, clients and the invariant checker.

use bellwether_protocol::ids::Member;
use bellwether_shard::shard::READ_RETRY_DELAY;

use crate::counts::Mishap;
use crate::events::SimEvent;
use crate::ports::{Fact, Input, Output};
use crate::process::STORE_FAILED;
use crate::world::World;

/// Every third history has reads so slow that the log can be truncated, or a leadership can return,
/// before they complete.
const SLOW_READS_EVERY: u64 = 3;

impl World {
    /// Delivers an input to the node's process, if it runs. A paused process receives it on resume.
    pub(crate) fn feed(&mut self, node: usize, input: Input) {
        let now = self.now_of(node);
        let it = &mut self.nodes[node];
        if it.paused {
            if !matches!(input, Input::Tick) {
                it.backlog.push_back(input);
            }
            return;
        }
        if it.process.is_none() {
            return;
        }
        if let Input::ClientLost { client } = &input {
            self.client_losses[client.0 as usize] = None;
        }
        self.log_input(node, &input);
        let it = &mut self.nodes[node];
        let Some(process) = &mut it.process else { return };
        let outputs = process.handle_input(now, &mut it.disk, input);
        for output in outputs {
            self.route_output(node, output);
        }
    }

    fn route_output(&mut self, node: usize, output: Output) {
        self.log_output(node, &output);
        match output {
            Output::ReadState => self.send_read(node),
            Output::Cas { version, state } => self.send_cas(node, version, state),
            Output::Send { peer, side, frame } => self.send_frame(node, peer, side, frame),
            Output::SendToBroker { broker, frame } => self.send_to_broker(node, broker, frame),
            Output::FetchSnapshot { leader, epoch, fetch } => {
                let Some(from) = self.nodes[node].incarnation else { return };
                let input = Input::SnapshotAsked { from, epoch, fetch };
                match self.node_of(leader) {
                    Some(leader) => self.later(leader, 5_000, input),
                    None => self.later(node, 5_000, Input::Snapshot { epoch, fetch, image: None }),
                }
            }
            Output::GiveSnapshot { to, epoch, fetch, image } => {
                let image = if self.random.chance(15) { None } else { image };
                self.counts.mishaps(Mishap::SnapshotsFailed, u64::from(image.is_none()));
                if let Some(to) = self.node_of(to) {
                    self.later(to, 20_000, Input::Snapshot { epoch, fetch, image });
                }
            }
            Output::Sync => self.sync_begins(node),
            // Usually the shard is idle and runs at once.
            Output::Turn if self.random.chance(70) => self.feed(node, Input::Turn),
            Output::Turn => self.later(node, 100, Input::Turn),
            Output::Read { number } => self.read_begins(node, number),
            Output::ReadAgainLater { number } => {
                let wait = READ_RETRY_DELAY.as_micros() as u64;
                self.later(node, wait, Input::Read { number });
            }
            Output::Reply { client, reply } => {
                let index = client.0 as usize;
                if self.clients[index].broker == Some(node) {
                    let delay = self.random.delay(300);
                    let lane = &mut self.client_links[index];
                    lane.2 = lane.2.max(self.schedule.now_us() + delay);
                    let (link, _, at) = *lane;
                    self.schedule.at(at, SimEvent::Reply { client, link, reply });
                }
            }
            Output::Fact(fact) => self.check_fact(node, fact),
        }
    }

    fn check_fact(&mut self, node: usize, fact: Fact) {
        if let Some(facts) = &mut self.stage_facts {
            return facts.push(fact);
        }
        let Some(incarnation) = self.nodes[node].incarnation else { return };
        self.checker.schedules.set_time(self.schedule.now_us());
        self.checker.clocks.set_time(self.schedule.now_us());
        match fact {
            Fact::Leads { epoch } => self.checker.leads(incarnation, epoch),
            Fact::Serves { epoch, applied } => {
                self.checker.serves(incarnation, epoch, applied);
                self.checker.takeovers.serves(epoch, self.schedule.now_us());
            }
            Fact::Consumers { epoch, fact } => {
                self.checker.consumer_fact(epoch, fact, self.schedule.now_us());
            }
            Fact::Applied { batch } => {
                self.checker.applied(incarnation, &batch);
                self.check_final_offset();
            }
            Fact::Confirms { epoch, end } => {
                self.check_forgetful_disk();
                let (nodes, forgetful) = (&self.nodes, self.forgetful_node());
                let disk_of = |member: Member| {
                    let index = member.broker.0 as usize - 1;
                    let disk = &nodes[index].disk;
                    // A disk that lost data counts once it holds these records, even if it never
                    // gets back the uncommitted ones that it also lost.
                    let is_excused = forgetful == Some(index) && disk.synced().end < end;
                    let is_intact = disk.store() == Some(member.store) && !is_excused;
                    is_intact.then(|| disk.synced())
                };
                self.checker.confirms(epoch, end, &self.ensemble, disk_of);
            }
            // A claim accepted by a deposed leader is harmless: that leader can neither deliver nor
            // confirm a settle.
            Fact::Claimed { epoch, .. } if epoch != self.ensemble.state().epoch => {}
            Fact::Claimed { held, .. } => self.checker.claimed(incarnation, &held),
            Fact::Overtakes { delivered, requeued } => {
                self.checker.overtakes(incarnation, delivered, requeued);
            }
            Fact::Delivers { epoch, within, run, messages, redelivered } => {
                if self.checker.is_follower(incarnation.broker, epoch) {
                    let checked =
                        self.checker.stream.check_follower_lease(epoch, self.schedule.now_us());
                    checked.unwrap_or_else(|violation| self.checker.report(violation));
                }
                self.checker.delivers(incarnation, epoch, within, run, &messages, redelivered);
            }
            Fact::Stopped { why } if why == STORE_FAILED => {}
            Fact::Guarded(guard) => self.counts.guarded(guard),
            Fact::Resigns { epoch } => {
                self.checker.resigned(epoch);
                self.may_lose_the_ensemble(node);
            }
            Fact::Stopped { why } => self.checker.stopped(incarnation, &why),
            Fact::Destroys(gone) => self.checker.destroys(incarnation, &gone),
            Fact::Lost { what } => self.checker.lost_durable_data(incarnation, &what),
        }
    }

    pub(crate) fn later(&mut self, node: usize, usual_us: u64, input: Input) {
        let delay = self.random.delay(usual_us);
        let generation = self.nodes[node].generation;
        self.schedule.after(delay, SimEvent::Input { node, generation, input });
    }

    fn read_begins(&mut self, node: usize, number: u64) {
        let (generation, input) = (self.nodes[node].generation, Input::Read { number });
        let may_be_slow =
            self.seed.is_multiple_of(SLOW_READS_EVERY) && !self.quiet && !self.has_minority_fault;
        let delay = if let Some(hangs_us) = self.begin_hung_read(node) {
            hangs_us
        } else if may_be_slow && self.random.chance(10) {
            self.random.between(50_000, 3_000_000)
        } else {
            self.random.delay(300)
        };
        self.schedule.after(delay, SimEvent::Input { node, generation, input });
    }
}
