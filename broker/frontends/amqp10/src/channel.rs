//! The part of a session that its links write to: the transfer windows (2.5.6), the delivery ids,
//! and the outcomes that wait to be sent as one range.

use bellwether_amqp10::condition::FRAME_SIZE_TOO_SMALL;
use bellwether_amqp10::{
    Begin, DeliveryState, Disposition, Error, Flow, Performative, Role, Transfer,
};

use super::HANDLE_MAX;
use super::context::Context;
use super::unsettled::Unsettled;

/// The transfer frames that the client may send ahead. Link credit and the socket limit the memory,
/// so the window is renewed whenever half of it is used.
const INCOMING_WINDOW: u32 = 65_536;
/// Some clients read a window as a signed number.
const OUTGOING_WINDOW: u32 = i32::MAX as u32;

pub(super) struct Channel {
    pub number: u16,
    pub unsettled: Unsettled,
    /// The handle of the link whose message the client's window has cut short. It continues first,
    /// because some clients cannot receive interleaved messages.
    pub interrupted: Option<u32>,
    next_incoming_id: u32,
    /// The transfer frames received since the broker last stated its window.
    received: u32,
    next_outgoing_id: u32,
    client_window: u32,
    /// The first and last id of accepted deliveries that the client has not been told about.
    accepted: Option<(u32, u32)>,
}

impl Channel {
    /// Answers the client's `begin`.
    pub fn begin(number: u16, begin: &Begin, cx: &mut Context) -> Channel {
        let answer = Begin {
            remote_channel: Some(number),
            incoming_window: INCOMING_WINDOW,
            outgoing_window: OUTGOING_WINDOW,
            handle_max: HANDLE_MAX.min(begin.handle_max),
            ..Begin::default()
        };
        answer.encode(number, &mut cx.connection.output);
        Channel {
            number,
            unsettled: Unsettled::default(),
            interrupted: None,
            next_incoming_id: begin.next_outgoing_id,
            received: 0,
            next_outgoing_id: 0,
            client_window: begin.incoming_window,
            accepted: None,
        }
    }

    /// The transfer frames that the client accepts now.
    pub fn window(&self) -> u32 {
        self.client_window
    }

    pub fn update_window(&mut self, flow: &Flow) {
        let seen = flow.next_incoming_id.unwrap_or(0);
        self.client_window = still_granted(flow.incoming_window, seen, self.next_outgoing_id);
    }

    pub fn count_incoming_transfer(&mut self, cx: &mut Context) {
        self.next_incoming_id = self.next_incoming_id.wrapping_add(1);
        self.received += 1;
        if self.received >= INCOMING_WINDOW / 2 {
            self.send_flow(Flow::default(), cx);
        }
    }

    /// Sends a link's `flow` with the session's fields filled in.
    pub fn send_flow(&mut self, of_link: Flow, cx: &mut Context) {
        self.received = 0;
        let flow = Flow {
            next_incoming_id: Some(self.next_incoming_id),
            incoming_window: INCOMING_WINDOW,
            next_outgoing_id: self.next_outgoing_id,
            outgoing_window: OUTGOING_WINDOW,
            ..of_link
        };
        self.send(&Performative::Flow(flow), cx);
    }

    /// Sends as much of `payload` as the window allows, and advances it.
    pub fn send_transfer(&mut self, transfer: &Transfer, payload: &mut &[u8], cx: &mut Context) {
        while self.client_window > 0 && !payload.is_empty() {
            transfer.encode(self.number, payload, cx.frame_bytes_max, &mut cx.connection.output);
            self.client_window -= 1;
            self.next_outgoing_id = self.next_outgoing_id.wrapping_add(1);
        }
        self.interrupted = (!payload.is_empty()).then_some(transfer.handle);
    }

    /// Settles a delivery of the client. [`Channel::flush`] must follow before the connection waits.
    pub fn settle(&mut self, id: u32, outcome: DeliveryState, cx: &mut Context) {
        if !matches!(outcome, DeliveryState::Accepted) {
            return self.send(&Performative::Disposition(settled(id, id, outcome)), cx);
        }
        match &mut self.accepted {
            Some((_, last)) if last.checked_add(1) == Some(id) => *last = id,
            Some(_) | None => {
                self.flush(cx);
                self.accepted = Some((id, id));
            }
        }
    }

    pub fn flush(&mut self, cx: &mut Context) {
        if let Some((first, last)) = self.accepted.take() {
            settled(first, last, DeliveryState::Accepted)
                .encode(self.number, &mut cx.connection.output);
        }
    }

    /// Sends a frame that cannot be split. If it is too large for the client, the connection fails.
    pub fn send(&mut self, performative: &Performative, cx: &mut Context) {
        self.flush(cx);
        if cx.failure.is_some() {
            return;
        }
        let output = &mut cx.connection.output;
        let start = output.len();
        performative.encode(self.number, output);
        let size = output.len() - start;
        if size > cx.frame_bytes_max {
            output.truncate(start);
            let text = format!("an answer needs a max-frame-size of {size}");
            cx.failure = Some(Error::new(FRAME_SIZE_TOO_SMALL, text));
        }
    }
}

/// What is left of a window or credit that the client `granted` when it had `seen` fewer transfers
/// or deliveries than were `sent`. Both counts wrap around.
pub(super) fn still_granted(granted: u32, seen: u32, sent: u32) -> u32 {
    granted.saturating_add_signed(seen.wrapping_sub(sent).cast_signed())
}

fn settled(first: u32, last: u32, outcome: DeliveryState) -> Disposition {
    Disposition {
        role: Role::Receiver,
        first,
        last: (last != first).then_some(last),
        settled: true,
        state: Some(outcome),
        batchable: false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_crossed_a_grant_counts_against_it() {
        assert_eq!(still_granted(10, 5, 8), 7);
        assert_eq!(still_granted(10, u32::MAX, 2), 7);
        assert_eq!(still_granted(0, 5, 8), 0);
        assert_eq!(still_granted(u32::MAX, 5, 5), u32::MAX);
    }
}
