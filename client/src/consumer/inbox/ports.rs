//! Ports: forwards the calls of a connection and of the cluster to [`Inbox`].

use std::sync::Arc;

use bellwether_protocol::client::Deliver;
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::{ConsumerHandle, OffsetRange};
use futures::future::BoxFuture;

use super::Inbox;
use crate::cluster::ConsumerEndpoint;
use crate::error::{ConsumeError, FlushError};
use crate::link::{ConsumerHandler, LinkId};

impl ConsumerHandler for Inbox {
    fn on_deliver(self: Arc<Self>, link: LinkId, deliver: Deliver) -> Result<(), String> {
        Inbox::on_deliver(&self, link, deliver)
    }

    fn on_settled(self: Arc<Self>, link: LinkId, handle: ConsumerHandle, up_to: u64) {
        Inbox::on_settled(&self, link, handle, up_to);
    }

    fn on_settle_failed(
        self: Arc<Self>,
        link: LinkId,
        handle: ConsumerHandle,
        number: u64,
        error: &ErrorBody,
    ) {
        Inbox::on_settle_failed(&self, link, handle, number, error);
    }

    fn on_revoked(&self, link: LinkId, handle: ConsumerHandle, ranges: &[OffsetRange]) {
        Inbox::on_revoked(self, link, handle, ranges);
    }

    fn on_closed_by_broker(&self, link: LinkId, handle: ConsumerHandle, error: ErrorBody) {
        Inbox::on_closed_by_broker(self, link, handle, error);
    }

    fn on_link_lost(&self, link: LinkId) {
        Inbox::on_link_lost(self, link);
    }
}

impl ConsumerEndpoint for Inbox {
    fn stop(&self) {
        self.stop_with_client();
    }

    fn finish(&self) -> BoxFuture<'_, ()> {
        Box::pin(Inbox::finish(self))
    }

    fn abandon(&self) {
        self.end(ConsumeError::Closed);
    }

    fn take_unconfirmed(&self) -> Option<FlushError> {
        self.with_settles(|settles| settles.take_unconfirmed())
    }
}
