//! Ports: forwards the calls of a connection and of the cluster to [`ProducerCore`].

use std::sync::Arc;

use bellwether_protocol::client::Withheld;
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::{ProducerHandle, SeqRange};
use futures::future::BoxFuture;

use super::ProducerCore;
use crate::cluster::ProducerEndpoint;
use crate::error::FlushError;
use crate::link::{LinkId, ProducerHandler};

impl ProducerHandler for ProducerCore {
    fn on_confirmed(&self, ranges: &[SeqRange]) {
        ProducerCore::on_confirmed(self, ranges);
    }

    fn on_duplicates(&self, ranges: &[SeqRange]) {
        self.with_window(|window| window.mark_duplicates(ranges));
    }

    fn on_routed(&self, link: LinkId, handle: ProducerHandle, range: SeqRange, route: (u32, u64)) {
        ProducerCore::on_routed(self, link, handle, range, route);
    }

    fn on_publish_failed(
        &self,
        link: LinkId,
        handle: ProducerHandle,
        range: SeqRange,
        error: &ErrorBody,
    ) {
        ProducerCore::on_publish_failed(self, link, handle, range, error);
    }

    fn on_credit(
        self: Arc<Self>,
        link: LinkId,
        handle: ProducerHandle,
        granted: (u64, u64),
        withheld: Option<Withheld>,
    ) {
        ProducerCore::on_credit(&self, link, handle, granted, withheld);
    }
}

impl ProducerEndpoint for ProducerCore {
    fn close(&self, reason: &str) {
        ProducerCore::close(self, reason);
    }

    fn resolved(&self) -> BoxFuture<'_, ()> {
        Box::pin(ProducerCore::resolved(self))
    }

    fn take_unseen(&self) -> Option<FlushError> {
        self.with_window(|window| window.failures.take_unseen())
    }
}
