//! Stall detection in the simulator: feeds each broker's production
//! [`StallWatch`](bellwether_replication::StallWatch), and carries its reports. It runs only where
//! [`World::watches_stalls`] is set, so that fixed seeds keep their histories.

use std::time::Duration;

use bellwether_protocol::ids::BrokerIncarnation;
use bellwether_protocol::peer::{PeerFrame, StallReport};
use bellwether_replication::{DiskWaits, WatchedPeer};
use bytes::Bytes;

use crate::ports::{Input, Side};
use crate::world::World;

/// Probe rounds, of 50 ms, between padded reports, and between reports of a stalled slow peer.
const ROUNDS_PER_REPORT: u64 = 10;
const ROUND_US: u64 = 50_000;

impl World {
    /// Runs one round of the stall watch of `node`, whose live peers are `peers`.
    pub(crate) fn watch_stalls(
        &mut self,
        node: usize,
        peers: &[BrokerIncarnation],
        threshold: Duration,
    ) {
        if !self.watches_stalls {
            return;
        }
        let watched: Vec<WatchedPeer> = (peers.iter())
            .map(|peer| WatchedPeer { incarnation: *peer, is_slow: self.is_announced_slow(*peer) })
            .collect();
        let now = self.now_of(node);
        let disk = DiskWaits { sync: Duration::ZERO, reads: self.reads_blocked_for(node) };
        let stalls = &mut self.nodes[node].degradation.stalls;
        stalls.set_peers(&watched);
        stalls.poll(now, threshold, disk);
        let stalled = stalls.stalled_slow_peers(now);
        for peer in peers {
            self.send_stall_report(node, *peer);
        }
        if (self.schedule.now_us() / ROUND_US).is_multiple_of(ROUNDS_PER_REPORT) {
            // A broker pads its reports less often, but also soon after each reconnection.
            for peer in peers {
                self.send_large_frame(node, *peer, Side::Accepted);
            }
            for peer in stalled {
                self.feed(node, Input::Unreachable(peer));
            }
        }
    }

    /// A new connection shows that the peer makes progress, and carries a report at once.
    pub(crate) fn watch_new_connection(
        &mut self,
        node: usize,
        peer: BrokerIncarnation,
        side: Side,
    ) {
        match side {
            Side::Dialed => self.watch_data(node, peer),
            Side::Accepted => self.send_stall_report(node, peer),
        }
    }

    /// Records that a frame has arrived on the connection that `node` dialed.
    pub(crate) fn watch_data(&mut self, node: usize, peer: BrokerIncarnation) {
        self.nodes[node].degradation.stalls.record_data(peer);
    }

    pub(crate) fn handle_stall_report(
        &mut self,
        node: usize,
        peer: BrokerIncarnation,
        report: StallReport,
    ) {
        let now = self.now_of(node);
        let degradation = &mut self.nodes[node].degradation;
        degradation.stalls.record_disk_stalls(now, peer, report.own_disk);
        degradation.judge.record_stalls(now, peer.broker, report);
    }

    fn send_stall_report(&mut self, node: usize, peer: BrokerIncarnation) {
        if self.watches_stalls {
            let report = self.nodes[node].degradation.stalls.report(self.now_of(node), peer);
            let frame = PeerFrame::Stalls { report, padding: Bytes::new() };
            self.send_frame(node, peer, Side::Accepted, frame);
        }
    }
}
