//! The plain broker's peer protocol: log streaming, durability reports and lease grants.

use bellwether_log::Batch;
use bellwether_protocol::ids::BrokerIncarnation;
use bellwether_protocol::peer::{AppendRun, NoPosition, PeerFrame};
use bellwether_replication::{Admit, Event};
use bytes::{Bytes, BytesMut};

use crate::disk::{Disk, Write};
use crate::guards::Guard;
use crate::ports::Side;
use crate::process::{Process, QUEUE};

/// Maximum number of batches per append frame.
const FRAME_BATCHES_MAX: usize = 3;

impl Process {
    pub(crate) fn frame(
        &mut self,
        disk: &mut Disk,
        peer: BrokerIncarnation,
        side: Side,
        frame: PeerFrame,
    ) {
        match frame {
            PeerFrame::Append(_) | PeerFrame::EpochEnd { .. } if self.installing => {
                self.guarded(Guard::SnapshotInstallBlocksWrites);
            }
            PeerFrame::Subscribe(subscriptions) => {
                for subscription in subscriptions {
                    self.step(disk, Event::Subscribe { from: peer, subscription });
                }
            }
            PeerFrame::Unsubscribe(queues) => {
                for (_, epoch) in queues {
                    self.step(disk, Event::Unsubscribe { from: peer, epoch });
                }
            }
            PeerFrame::Durable(ends) => {
                for (_, epoch, end) in ends {
                    self.step(disk, Event::Durable { from: peer, epoch, end });
                }
            }
            PeerFrame::Committed(ends) => {
                for (_, epoch, high_watermark) in ends {
                    self.step(disk, Event::Committed { from: peer, epoch, high_watermark });
                }
            }
            PeerFrame::Append(runs) => {
                for run in runs {
                    self.streamed(disk, peer, run);
                }
            }
            PeerFrame::EpochEnd { epoch, last_epoch, end, number, .. } => {
                self.step(disk, Event::EpochEnd { from: peer, epoch, last_epoch, end, number });
            }
            PeerFrame::NotLeading { epoch, seen, .. } => {
                self.step(disk, Event::NotLeading { from: peer, epoch, seen });
            }
            PeerFrame::SnapshotNeeded { epoch, .. } => {
                self.step(disk, Event::SnapshotNeeded { from: peer, epoch });
            }
            PeerFrame::PositionAsk(_) => {
                let begins =
                    NoPosition { queue: QUEUE, member: self.identity.member, stopped: false };
                let position = if self.hosts { self.replica.position() } else { Err(begins) };
                let frame = match position {
                    Ok(position) => PeerFrame::Positions(vec![position], Vec::new()),
                    Err(none) => {
                        self.guarded(Guard::UnreadAnswersNobody);
                        PeerFrame::Positions(Vec::new(), vec![none])
                    }
                };
                self.send(peer, side, frame);
                if side == Side::Accepted {
                    self.step(disk, Event::PositionRequested { from: peer });
                }
            }
            PeerFrame::Positions(positions, without) => {
                for position in positions {
                    self.step(disk, Event::Position { from: peer, position });
                }
                for without in without {
                    self.step(disk, Event::NoPosition { from: peer, without });
                }
            }
            // The grant comes from this incarnation, and follows any unsubscribes that it has sent.
            PeerFrame::PromiseAsk { number } => {
                if self.incarnation.is_some() {
                    self.send(peer, side, PeerFrame::Promise { number });
                }
            }
            PeerFrame::Promise { number } => self.handle_lease_grant(peer, number),
            other => panic!("the simulation sends no {other:?}"),
        }
    }

    fn handle_lease_grant(&mut self, peer: BrokerIncarnation, number: u64) {
        let asked = self.asked.remove(&(peer, number));
        if let (Some(asked), Some(granted_until)) = (asked, self.granted_until.get_mut(&peer)) {
            *granted_until = (*granted_until).max(Some(asked + self.timing.lease_grant * 2 / 3));
        }
    }

    fn streamed(&mut self, disk: &mut Disk, from: BrokerIncarnation, run: AppendRun) {
        let mut bytes = run.batches;
        while !bytes.is_empty() {
            let batch = Batch::decode(&mut bytes).expect("the network corrupts nothing");
            match self.replica.admit(self.now, from, run.epoch, batch.base()) {
                Admit::From(end) if batch.end() <= end => {}
                Admit::From(end) => {
                    assert_eq!(batch.base(), end, "a batch that straddles the log's end");
                    let start = (batch.epoch(), batch.base());
                    let end = batch.end();
                    self.write(disk, Write::Append(batch));
                    self.replica.record_replicated(&[start], end);
                }
                Admit::Drop | Admit::Gap => return,
            }
        }
        let (epoch, high_watermark) = (run.epoch, run.high_watermark);
        self.step(disk, Event::Committed { from, epoch, high_watermark });
    }

    pub(crate) fn stream(&mut self) {
        let high_watermark = self.replica.log().high_watermark;
        let Some(leader) = &mut self.leader else { return };
        let epoch = leader.epoch;
        let send_committed = std::mem::take(&mut leader.committed_changed);
        let mut frames = Vec::new();
        let mut ended = Vec::new();
        for (to, next) in &mut leader.streams {
            if *next < self.log.start {
                ended.push(*to);
                frames.push((*to, PeerFrame::SnapshotNeeded { queue: QUEUE, epoch }));
                continue;
            }
            let batches: Vec<&Batch> = self.log.batches.range(*next..).map(|(_, b)| b).collect();
            for some in batches.chunks(FRAME_BATCHES_MAX) {
                let mut bytes = BytesMut::new();
                some.iter().for_each(|batch| bytes.extend_from_slice(batch.bytes()));
                let batches: Bytes = bytes.freeze();
                let run = AppendRun { queue: QUEUE, epoch, high_watermark, batches };
                frames.push((*to, PeerFrame::Append(vec![run])));
            }
            *next = self.log.end;
            if send_committed {
                frames.push((*to, PeerFrame::Committed(vec![(QUEUE, epoch, high_watermark)])));
            }
        }
        for to in ended {
            leader.streams.remove(&to);
        }
        for (to, frame) in frames {
            self.send(to, Side::Accepted, frame);
        }
    }
}
