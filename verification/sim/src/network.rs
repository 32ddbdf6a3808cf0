//! Connections between brokers: ordered within a lane, and subject to delays, freezes and resets.
//! Frames are never corrupted, and none arrives after its receiver has seen the connection close.

use bellwether_protocol::ids::BrokerIncarnation;
use bellwether_protocol::peer::PeerFrame;

use crate::ports::Side;

/// The extra delay of an append on a slow connection, in microseconds.
const DATA_SLOW_US: u64 = 150_000;

/// A connection between two broker incarnations.
#[derive(Debug)]
pub struct Connection {
    pub dialer: (usize, BrokerIncarnation),
    pub acceptor: (usize, BrokerIncarnation),
    /// Whether each end considers the connection open.
    pub open: [bool; 2],
    /// The connection is broken, and further frames are lost.
    pub cut: bool,
    /// For each side, the earliest time at which its frames arrive.
    pub frozen_until_us: [u64; 2],
    /// Appends are slow until this time.
    pub data_slow_until_us: u64,
    /// When the last frame of each lane arrives: [dialed control, dialed data, accepted control,
    /// accepted data].
    lanes: [u64; 4],
}

impl Connection {
    #[must_use]
    pub fn new(
        dialer: (usize, BrokerIncarnation),
        acceptor: (usize, BrokerIncarnation),
    ) -> Connection {
        Connection {
            dialer,
            acceptor,
            open: [false; 2],
            cut: false,
            frozen_until_us: [0; 2],
            data_slow_until_us: 0,
            lanes: [0; 4],
        }
    }

    /// The node and incarnation on `side`.
    #[must_use]
    pub fn end(&self, side: Side) -> (usize, BrokerIncarnation) {
        match side {
            Side::Dialed => self.dialer,
            Side::Accepted => self.acceptor,
        }
    }

    /// Delays all frames in both directions until `until_us`.
    pub fn freeze(&mut self, until_us: u64) {
        self.frozen_until_us = [until_us; 2];
    }

    #[must_use]
    pub fn is_open(&self, side: Side) -> bool {
        self.open[side as usize]
    }

    /// The arrival time of a frame sent from `side`, at least `arrives_us`. Appends have their own
    /// lane: other frames may overtake them, but they overtake nothing.
    pub fn arrival(&mut self, side: Side, frame: &PeerFrame, arrives_us: u64) -> u64 {
        let control = side as usize * 2;
        let is_data = matches!(frame, PeerFrame::Append(_));
        let (behind, takes) = if is_data {
            let slow = if arrives_us < self.data_slow_until_us { DATA_SLOW_US } else { 0 };
            (self.lanes[control].max(self.lanes[control + 1]), slow)
        } else {
            (self.lanes[control], 0)
        };
        let at = behind.max(arrives_us + takes).max(self.frozen_until_us[side as usize]);
        self.lanes[control + usize::from(is_data)] = at;
        at
    }
}

/// The other end.
#[must_use]
pub fn other(side: Side) -> Side {
    match side {
        Side::Dialed => Side::Accepted,
        Side::Accepted => Side::Dialed,
    }
}
