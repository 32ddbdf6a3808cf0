//! What the connection tells: confirms, routes, failures, credit; and what it takes along.

use std::sync::Arc;
use std::time::Instant;

use bellwether_protocol::client::{ClientFrame, Publish, Withheld};
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::frame::Frame;
use bellwether_protocol::ids::{ProducerHandle, SeqRange};
use bytes::BytesMut;

use super::{Flow, NOBODY_REACHED, NOT_ANSWERED, Pipe, SentAway, State};
use crate::error::PublishError;
use crate::link::{LinkId, Source};
use crate::producer::fate::Fate;
use crate::producer::remedy::Remedy;

impl Pipe {
    pub(crate) fn confirmed(&self, ranges: &[SeqRange]) {
        let mut wake = Vec::new();
        let mut state = self.state.lock();
        for range in ranges {
            state.window.resolve(*range, &Fate::Confirmed, &mut wake);
        }
        if !ranges.is_empty() {
            state.headway += 1;
            NOT_ANSWERED.clone_into(&mut state.obstacle);
        }
        self.resolved(state, wake);
    }

    /// Where messages go, by bindings that `stamp` stands for.
    pub(crate) fn routed(
        &self,
        link: LinkId,
        handle: ProducerHandle,
        range: SeqRange,
        (queues, stamp): (u32, u64),
    ) {
        let mut state = self.state.lock();
        if state.is_attached(link, handle) {
            state.window.routed(range, queues, stamp);
        }
    }

    pub(crate) fn failed(
        &self,
        link: LinkId,
        handle: ProducerHandle,
        range: SeqRange,
        error: &ErrorBody,
    ) {
        let mut wake = Vec::new();
        let mut state = self.state.lock();
        if !state.is_attached(link, handle) {
            // Of an attachment that was given up. These messages are sent again on another, which will say.
            return;
        }
        state.obstacle.clone_from(&error.message);
        let doubt = error.outcome == Outcome::Unknown;
        let bare = state.window.copies_failed(range, doubt);
        if bare.is_empty() {
            return;
        }
        let remedy = Remedy::of(error, self.fail_fast);
        if matches!(remedy, Remedy::Tell | Remedy::TakeAnotherName) {
            let fate = Fate::Refused(PublishError::refused(error));
            for run in bare {
                state.window.resolve(run, &fate, &mut wake);
            }
        }
        // Who answers many must not pause ever longer for those that are gone.
        state.headway +=
            u64::from(error.code == ErrorCode::NoSuchQueue && matches!(remedy, Remedy::Tell));
        match remedy {
            Remedy::Tell => {}
            // Later messages may be under way. Were this one sent again behind them, a queue would take it for a copy
            // of what it has. So nothing more goes out, and then all goes out again, in order.
            Remedy::SendAgain => state.turn(Flow::Paused),
            Remedy::AttachAnew => state.turn(Flow::Over),
            Remedy::GoElsewhere => {
                let by = state.attachment.as_ref().map(|here| here.link.broker());
                state.sent_away = by.map(|by| SentAway { by, to: error.leader.clone() });
                state.turn(Flow::Over);
            }
            Remedy::TakeAnotherName => {
                state.forgotten = true;
                state.turn(Flow::Over);
            }
        }
        self.news.notify_one();
        self.resolved(state, wake);
    }

    pub(crate) fn credited(
        self: &Arc<Self>,
        link: LinkId,
        handle: ProducerHandle,
        granted: (u64, u64),
        withheld: Option<Withheld>,
    ) {
        let line = {
            let mut state = self.state.lock();
            if let Some(attachment) = state.attached_to(link, handle) {
                attachment.granted = granted;
                attachment.hear_of_credit(withheld);
                if state.obstacle == NOBODY_REACHED {
                    NOT_ANSWERED.clone_into(&mut state.obstacle);
                }
            }
            state.line_up()
        };
        self.stand_in_line(line);
    }
}

impl Source for Pipe {
    fn pull(&self, link: LinkId, budget: usize, out: &mut BytesMut) -> bool {
        let mut state = self.state.lock();
        let State { window, attachment, queued, .. } = &mut *state;
        let Some(attachment) = attachment.as_mut().filter(|here| here.link.id() == link) else {
            return false;
        };
        let start = out.len();
        while attachment.flow == Flow::Open && out.len() - start < budget {
            let Some(piece) = window.next_piece(attachment.left()) else {
                *queued = false;
                return false;
            };
            attachment.used.0 += u64::from(piece.messages.count());
            attachment.used.1 += piece.messages.len() as u64;
            attachment.sent = piece.first.0 + u64::from(piece.messages.count()) - 1;
            ClientFrame::Publish(Publish {
                waited_ms: piece.waited_ms(Instant::now),
                producer: attachment.handle,
                first: piece.first,
                resent: piece.resent,
                exchange: piece.address.exchange,
                routing_key: piece.address.routing_key,
                messages: piece.messages,
                mandatory: self.mandatory,
                route: piece.route,
            })
            .encode(out);
        }
        *queued = attachment.flow == Flow::Open;
        *queued
    }
}
