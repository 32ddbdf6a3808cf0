//! How a session ends: at the client's `end`, after an error, or with its connection.

use bellwether_amqp10::{End, Error, Performative};
use tokio::task::JoinHandle;

use super::Session;
use crate::context::Context;
use crate::farewell::Farewell;
use crate::linger::{Linger, Unfinished};
use crate::link::Link;

/// An `end` of the client that waits for the session's last transfers.
pub(super) struct Leaving {
    linger: Linger,
    /// The cleanups of the links that must deliver nothing more.
    cleanups: Vec<JoinHandle<()>>,
}

impl Session {
    pub fn is_over(&self) -> bool {
        self.farewell.as_ref().is_some_and(Farewell::is_over)
    }

    /// The earliest time by which the client must answer a `detach` or the `end`.
    pub fn answer_deadline(&self) -> Option<std::time::Instant> {
        match &self.farewell {
            Some(farewell) => farewell.answer_deadline(),
            None => self.links.values().filter_map(|link| link.answer_deadline()).min(),
        }
    }

    /// Frees the channel if the client has ended the session, and returns whether it is free.
    pub fn vacate(&mut self, cx: &mut Context) -> bool {
        if self.leaving.is_some() {
            self.end(None, cx);
        }
        self.farewell.as_mut().is_some_and(|farewell| farewell.vacate(&mut self.channel, cx))
    }

    /// Sends the `detach` of each link that has failed, or that the client has detached.
    pub fn write_last_detaches(&mut self, cx: &mut Context) {
        for link in self.links.values_mut() {
            link.report_failure(&mut self.channel, cx);
            if link.is_leaving() && link.unfinished() != Unfinished::Transfers {
                link.vacate(&mut self.channel, cx);
            }
        }
    }

    pub fn release_consumers(&mut self, cx: &mut Context) {
        for link in self.links.values_mut() {
            if link.may_consume() {
                link.release(cx);
            }
        }
    }

    pub fn release_all_but_publishers(&mut self, cx: &mut Context) {
        for link in self.links.values_mut() {
            if link.publisher_mut().is_none() {
                link.release(cx);
            }
        }
    }

    /// Cancel-safe.
    pub async fn publish_waiting(&mut self, cx: &mut Context) {
        for link in self.links.values_mut() {
            if let Some(publisher) = link.publisher_mut() {
                publisher.publish_waiting(&mut self.channel, cx).await;
            }
        }
    }

    pub(super) fn unfinished(&self) -> Unfinished {
        self.links().map(Link::unfinished).max().unwrap_or_default()
    }

    pub(super) fn handle_end(&mut self, cx: &mut Context) {
        if let Some(farewell) = &mut self.farewell {
            farewell.has_client_left = true;
            return cx.touch(self.slot(0));
        }
        let mut cleanups = Vec::new();
        for link in self.links.values_mut() {
            if link.may_consume() {
                cleanups.extend(link.release(cx));
            }
        }
        let linger = Linger::new(cx.waker(self.slot(0)));
        self.leaving = Some(Box::new(Leaving { linger, cleanups }));
        self.leave_if_finished(cx);
    }

    pub(super) fn leave_if_finished(&mut self, cx: &mut Context) {
        let is_renewing = cx.renewals.iter().any(|(slot, _)| slot.channel == self.channel.number);
        if self.leaving.is_none() || is_renewing {
            return;
        }
        let unfinished = self.unfinished();
        if self.leaving.as_mut().is_some_and(|leaving| leaving.linger.is_over(unfinished)) {
            self.end(None, cx);
        }
    }

    pub(super) fn end(&mut self, error: Option<Error>, cx: &mut Context) {
        self.write_last_detaches(cx);
        let slot = self.slot(0);
        cx.touch(slot);
        let has_client_left = self.leaving.is_some();
        let mut cleanups = self.leaving.take().map_or_else(Vec::new, |leaving| leaving.cleanups);
        let links = std::mem::take(&mut self.links).into_values();
        cleanups.extend(links.filter_map(|mut link| link.release(cx)));
        let mut farewell =
            Farewell::new(cleanups, Performative::End(End { error }), cx.waker(slot));
        farewell.has_client_left = has_client_left;
        self.farewell = Some(farewell);
    }
}
