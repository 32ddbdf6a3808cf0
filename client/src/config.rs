//! Client configuration: the validated settings that the cluster and its connections read.

use std::sync::Arc;
use std::time::Duration;

use bellwether_net::Resolver;
use bellwether_protocol::error::BrokerAddress;
use bellwether_protocol::names::VirtualHost;

use crate::dialer::{self, Dialer};
use crate::login::Login;
use crate::tls::TlsContext;

/// Maximum number of bootstrap and discovered addresses. Further discovered addresses are ignored,
/// so that a broker cannot exhaust its clients' memory.
pub(crate) const ADDRESSES_MAX: usize = 128;

/// A checked [`ClientBuilder`].
///
/// [`ClientBuilder`]: crate::ClientBuilder
#[derive(Clone, Debug)]
pub(crate) struct Config {
    pub(crate) resolver: Resolver,
    pub(crate) name: String,
    pub(crate) virtual_host: VirtualHost,
    pub(crate) deadline: Duration,
    pub(crate) heartbeat: Duration,
    pub(crate) tls: Option<Arc<TlsContext>>,
    pub(crate) login: Option<Login>,
    pub(crate) dialer: Option<Arc<dyn Dialer>>,
    /// Shared by all of the client's connections.
    pub(crate) received: crate::received::Received,
    pub(crate) monitor: Arc<crate::monitor::Monitor>,
}

impl Config {
    pub(crate) fn has_password(&self) -> bool {
        matches!(self.login, Some(Login::Password(_)))
    }

    /// The address at which this client reaches a broker that advertises `broker`.
    pub(crate) fn address_of(&self, broker: &BrokerAddress) -> BrokerAddress {
        match self.dialer {
            Some(_) => dialer::address_of(broker.broker),
            None => broker.clone(),
        }
    }
}
