//! The plain broker: a minimal wrapper around the replication and queue state machines. It takes
//! inputs and the time, and returns outputs that the world delivers.

use std::collections::BTreeMap;
use std::time::Instant;

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::racks::Racks;
use bellwether_coordinator::records::Committed;
use bellwether_log::{Batch, Record};
use bellwether_protocol::ids::{BrokerIncarnation, Offset, QueueId, StoreId};
use bellwether_protocol::peer::PeerFrame;
use bellwether_queue::Queue;
use bellwether_replication::{CasOutcome, Effect, Event, Identity, LogState, Replica, Timing};

use crate::disk::{Disk, Image, Write};
use crate::ports::{Fact, Input, Output, Side};
use crate::serving::Leader;
use crate::stalling::DiskMonitor;

/// The one queue of the simulation.
pub const QUEUE: QueueId = QueueId(uuid::Uuid::from_u128(7));

/// A plain broker process.
pub struct Process {
    pub incarnation: Option<BrokerIncarnation>,
    pub replica: Replica,
    /// Whether this broker hosts a replica. Without one, it ignores all queue events except a state
    /// that assigns it one.
    pub(crate) hosts: bool,
    pub(crate) identity: Identity,
    pub(crate) connected: bool,
    /// The latest state version received.
    known: Option<Version>,
    /// A sync failed, so no present or future replica of this process may take part.
    pub(crate) store_failed: bool,
    /// The source of fresh store ids for rebuilt replicas.
    pub(crate) next_store: u128,
    pub machine: Queue,
    pub log: Image,
    pub(crate) leader: Option<Leader>,
    /// For each inbound peer, the expiry of its lease grant, if any.
    pub(crate) granted_until: BTreeMap<BrokerIncarnation, Option<Instant>>,
    pub(crate) asked: BTreeMap<(BrokerIncarnation, u64), Instant>,
    next_ask: u64,
    ask_again_at: Instant,
    /// A snapshot is being installed. Nothing else may change the log meanwhile.
    pub(crate) installing: bool,
    /// The number of the latest snapshot fetch.
    pub(crate) fetch: u64,
    pub(crate) timing: Timing,
    pub(crate) disk_monitor: DiskMonitor,
    pub(crate) now: Instant,
    /// The delivery limit, or 0 for unlimited requeues.
    pub(crate) delivery_limit: u32,
    /// The log counts as verified after a restart.
    pub(crate) trusts_logs: bool,
    /// Set if the rack floor is on.
    pub(crate) racks: Option<Racks>,
    /// The origin of the process's clock.
    began: Instant,
    last_tick: Instant,
    pub(crate) out: Vec<Output>,
}

/// The stop reason after a disk failure. Any other stop reason is a bug.
pub const STORE_FAILED: &str = "a sync failed";

impl Process {
    /// Starts a process from the contents of `disk`. `began` is the clock's origin, and `stores` is
    /// the start of its range of fresh store ids.
    pub fn start(
        (began, now): (Instant, Instant),
        identity: Identity,
        timing: Timing,
        disk: &Disk,
        stores: u128,
    ) -> Process {
        let log = if disk.is_known_corrupt() { Image::default() } else { disk.synced().clone() };
        let checkpoint = log.checkpoint.as_ref();
        let machine = checkpoint.map_or_else(Queue::new, |checkpoint| {
            Queue::restore(&checkpoint.state).expect("a checkpoint was written by this very build")
        });
        let facts = LogState {
            epochs: log.epochs.clone(),
            start: log.start,
            end: log.end,
            durable: log.end,
            high_watermark: checkpoint.map_or(Offset(0), |checkpoint| checkpoint.high_watermark),
        };
        Process {
            incarnation: None,
            replica: Replica::new(identity.clone(), timing, facts),
            hosts: disk.has_log(),
            identity,
            connected: false,
            known: None,
            store_failed: false,
            next_store: stores,
            machine,
            log,
            leader: None,
            granted_until: BTreeMap::new(),
            asked: BTreeMap::new(),
            next_ask: 0,
            ask_again_at: now,
            installing: false,
            fetch: 0,
            timing,
            disk_monitor: DiskMonitor::begins(now),
            now,
            delivery_limit: 0,
            trusts_logs: false,
            racks: None,
            began,
            last_tick: now,
            out: Vec::new(),
        }
    }

    /// Handles one input.
    pub fn handle_input(&mut self, now: Instant, disk: &mut Disk, input: Input) -> Vec<Output> {
        self.now = now;
        match input {
            Input::Incarnation(incarnation) => {
                self.incarnation = incarnation;
                self.step(disk, Event::Incarnation(incarnation));
            }
            Input::Connected(connected) => {
                self.connected = connected;
                self.step(disk, Event::Connected(connected));
            }
            Input::State { state, version, synced } => {
                // Like the catalog, never go back to an older version.
                if self.known > Some(version) {
                    return Vec::new();
                }
                self.known = Some(version);
                if !self.hosts && self.is_asked_to_host(disk, &state) {
                    self.create_replica(disk);
                }
                self.step(disk, Event::State { state, version, synced });
            }
            Input::Cas { version, state, outcome } => {
                if let CasOutcome::Done { version } = outcome {
                    self.known = self.known.max(Some(version));
                }
                self.step(disk, Event::Cas { version, state, outcome });
            }
            Input::Gone(incarnation) => self.step(disk, Event::SessionExpired { incarnation }),
            Input::Dead(incarnation) => self.step(disk, Event::ProcessDead { incarnation }),
            Input::Unreachable(peer) => self.step(disk, Event::PeerUnreachable { peer }),
            Input::Up { peer, side: Side::Dialed, .. } => {
                self.step(disk, Event::OutboundUp { peer })
            }
            Input::Up { peer, side: Side::Accepted, .. } => {
                self.granted_until.insert(peer, None);
            }
            Input::Down { peer, side: Side::Dialed, .. } => {
                self.step(disk, Event::OutboundDown { peer })
            }
            Input::Down { peer, side: Side::Accepted, .. } => {
                self.granted_until.remove(&peer);
                self.step(disk, Event::InboundDown { peer });
            }
            Input::Frame { peer, side, frame, .. } => self.frame(disk, peer, side, frame),
            Input::Synced => self.synced(disk),
            Input::SnapshotAsked { from, epoch, fetch } => self.give_snapshot(from, epoch, fetch),
            Input::Snapshot { epoch, fetch, image } if fetch == self.fetch && !self.installing => {
                self.snapshot(disk, epoch, image);
            }
            // The fetch was abandoned, or another snapshot is being installed.
            Input::Snapshot { .. } => self.guarded(crate::guards::Guard::OldSnapshotRefused),
            Input::Client { client, request } => self.request(disk, client, request),
            Input::ClientLost { client } => self.client_lost(disk, client),
            Input::ShutDown => self.step(disk, Event::ShutDown(self.commit_position())),
            Input::HandOver => self.step(disk, Event::HandOver),
            Input::Force { state, version, gone, order } => {
                self.known = self.known.max(Some(version));
                self.step(disk, Event::State { state, version, synced: true });
                if let Some(incarnation) = gone {
                    self.step(disk, Event::SessionExpired { incarnation });
                }
                self.step(disk, Event::ForceLeader(order));
            }
            Input::StoreFailed => {
                self.store_failed = true;
                self.step(disk, Event::StoreFailed { why: STORE_FAILED.to_owned() });
            }
            Input::LogLost(store) => {
                self.step(disk, Event::LogLost { store, why: "bits have turned".to_owned() });
            }
            Input::Clean => self.clean(disk),
            Input::Tick => self.tick(disk),
            Input::Turn | Input::Read { .. } => {
                unreachable!("a plain broker requests no turns or reads")
            }
        }
        self.finish_turn(disk);
        std::mem::take(&mut self.out)
    }

    pub(crate) fn step(&mut self, disk: &mut Disk, event: Event) {
        if !self.hosts {
            return;
        }
        let mut effects = Vec::new();
        self.replica.step(self.now, event, &mut effects);
        for effect in effects {
            self.perform(disk, effect);
        }
    }

    fn perform(&mut self, disk: &mut Disk, effect: Effect) {
        let (dialed, accepted) = (Side::Dialed, Side::Accepted);
        match effect {
            Effect::ReadState => self.out.push(Output::ReadState),
            Effect::Cas { version, state } => {
                if state.leader.is_none() {
                    self.asks_for_no_leader(state.epoch);
                }
                self.out.push(Output::Cas { version, state });
            }
            Effect::Subscribe { leader, subscription } => {
                self.send(leader, dialed, PeerFrame::Subscribe(vec![subscription]));
            }
            Effect::Unsubscribe { leader, epoch } => {
                self.send(leader, dialed, PeerFrame::Unsubscribe(vec![(QUEUE, epoch)]));
            }
            Effect::ReportDurable { leader, epoch, end } => {
                self.send(leader, dialed, PeerFrame::Durable(vec![(QUEUE, epoch, end)]));
            }
            Effect::FetchSnapshot { leader, epoch } => {
                self.fetch += 1;
                self.out.push(Output::FetchSnapshot { leader, epoch, fetch: self.fetch });
            }
            Effect::SendEpochEnd { to, epoch, last_epoch, end, number } => {
                let frame = PeerFrame::EpochEnd { queue: QUEUE, epoch, last_epoch, end, number };
                self.send(to, accepted, frame);
            }
            Effect::SendNotLeading { to, epoch, seen } => {
                self.send(to, accepted, PeerFrame::NotLeading { queue: QUEUE, epoch, seen });
            }
            Effect::SendSnapshotNeeded { to, epoch } => {
                self.send(to, accepted, PeerFrame::SnapshotNeeded { queue: QUEUE, epoch });
            }
            Effect::Stream { to, from } => {
                if let Some(leader) = &mut self.leader {
                    leader.streams.insert(to, from);
                    leader.committed_changed = true;
                }
            }
            Effect::StopStream { to } => {
                if let Some(leader) = &mut self.leader {
                    leader.streams.remove(&to);
                }
            }
            Effect::RequestPositions { brokers } => {
                for broker in brokers {
                    let frame = PeerFrame::PositionAsk(vec![QUEUE]);
                    self.out.push(Output::SendToBroker { broker, frame });
                }
            }
            Effect::Truncate { to } => self.write(disk, Write::Truncate(to)),
            Effect::AppendEpochStart { epoch: _ } => {
                if let Some(leader) = self.incarnation {
                    let time_ms = self.machine.time_ms();
                    self.append(disk, &Record::EpochStart { leader, time_ms });
                }
            }
            Effect::HighWatermark { end: _ } => {
                if let Some(leader) = &mut self.leader {
                    leader.committed_changed = true;
                }
            }
            Effect::Lead { epoch } => {
                self.leader = Some(Leader::new(epoch));
                self.begins_to_lead(epoch);
                self.out.push(Output::Fact(Fact::Leads { epoch }));
            }
            Effect::Serve { epoch, deliver_from } => self.serve(disk, epoch, deliver_from),
            Effect::StopLeading { epoch: _ } => self.stop_leading(),
            Effect::LeaseChanged
            | Effect::IsrChanged { .. }
            | Effect::ForceResult(_)
            | Effect::Warn(_) => {}
            Effect::Superseded { from: _, why } => {
                self.next_store += 1;
                let store = StoreId(uuid::Uuid::from_u128(self.next_store));
                self.step(disk, Event::LogLost { store, why });
            }
            Effect::MoveAborted => self.take_held(disk),
            Effect::Removed => self.remove_replica(disk),
            Effect::RebuildStarted => {
                self.machine = Queue::new();
                self.log = Image::default();
            }
            Effect::Stopped { why: _ } if self.replica.awaits_snapshot() => self.stop_leading(),
            Effect::Stopped { why } => {
                self.stop_leading();
                self.out.push(Output::Fact(Fact::Stopped { why }));
            }
        }
    }

    pub(crate) fn send(&mut self, peer: BrokerIncarnation, side: Side, frame: PeerFrame) {
        self.out.push(Output::Send { peer, side, frame });
    }

    pub(crate) fn write(&mut self, disk: &mut Disk, write: Write) {
        self.log.apply(&write);
        disk.write(write);
    }

    /// Appends a record as leader and returns the log's new end.
    pub(crate) fn append(&mut self, disk: &mut Disk, record: &Record) -> Offset {
        let epoch = self.leader.as_ref().map(|leader| leader.epoch).unwrap_or_default();
        let batch = Batch::encode(QUEUE, epoch, self.log.end, record);
        let end = batch.end();
        self.write(disk, Write::Append(batch));
        self.step(disk, Event::Appended { end });
        end
    }

    /// The time for new records. It never decreases within a queue, even if the clock does.
    pub(crate) fn time_ms(&self) -> u64 {
        let clock = self.now.saturating_duration_since(self.began).as_millis() as u64;
        clock.max(self.machine.time_ms())
    }

    fn commit_position(&self) -> Committed {
        let counts = self.machine.counts();
        Committed {
            end: self.machine.applied(),
            enqueued: counts.enqueued,
            settled: counts.gone(),
            at_ms: 0,
            term: None,
            content: None,
        }
    }

    fn tick(&mut self, disk: &mut Disk) {
        if self.now - self.last_tick > std::time::Duration::from_millis(250) {
            self.step(disk, Event::Paused);
        }
        self.last_tick = self.now;
        self.poll_disk(disk);
        if self.now >= self.ask_again_at {
            self.ask_again_at = self.now + self.timing.lease_grant / 6;
            let peers: Vec<BrokerIncarnation> = self.granted_until.keys().copied().collect();
            for peer in peers {
                let number = self.next_ask;
                self.next_ask += 1;
                self.asked.insert((peer, number), self.now);
                self.send(peer, Side::Accepted, PeerFrame::PromiseAsk { number });
            }
            let forget = self.now - self.timing.lease_grant;
            self.asked.retain(|_, asked| *asked >= forget);
        }
        if self.replica.should_record_committed() {
            self.step(disk, Event::RecordCommitted(self.commit_position()));
        }
        if self.replica.leadership_move_target(self.now).is_some() {
            self.step(disk, Event::MoveLeadership);
        }
        if self.replica.wants_ticks() || self.replica.wants_slow_ticks() {
            self.step(disk, Event::Tick);
        }
        self.resume_consumers();
    }

    pub(crate) fn finish_turn(&mut self, disk: &mut Disk) {
        self.apply_committed(disk);
        self.expire(disk);
        self.stream();
        self.deliver();
        if disk.begin_sync() {
            self.disk_monitor.syncing_since = Some(self.now);
            self.out.push(Output::Sync);
        }
    }

    pub(crate) fn apply_committed(&mut self, disk: &mut Disk) {
        while self.hosts
            && self.replica.stop_reason().is_none()
            && self.machine.applied() < self.replica.log().high_watermark
        {
            let from = self.machine.applied();
            let applied = match self.log.batches.get(&from) {
                Some(batch) => {
                    let record = batch.record().expect("this build wrote it");
                    let mut effects = Vec::new();
                    self.out.push(Output::Fact(Fact::Applied { batch: batch.clone() }));
                    self.machine.apply(from, &record, &mut effects).map_err(|e| e.to_string())
                }
                None => Err(format!("committed records from {from} on are missing")),
            };
            if let Err(why) = applied {
                self.step(disk, Event::InvariantViolated { why });
            }
        }
        self.answer_committed();
    }
}
