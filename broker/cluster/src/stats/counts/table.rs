//! This broker's own counts. A tenant has an entry only while it has a connection here.

use std::collections::HashMap;
use std::sync::Arc;

use bellwether_protocol::client::stats::ClientCount;
use bellwether_protocol::names::{UserName, VirtualHost};
use parking_lot::Mutex;

/// Whom a limit restricts.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Tenant {
    VirtualHost(VirtualHost),
    User(UserName),
}

#[derive(Default)]
pub(super) struct Table(Mutex<HashMap<Tenant, Entry>>);

#[derive(Default)]
struct Entry {
    own: ClientCount,
    /// What the other brokers last reported for a user.
    channels_elsewhere: u64,
}

/// Counts a connection and its channels until it is dropped. The default counts for nobody.
#[derive(Default)]
pub struct CountedConnection {
    table: Arc<Table>,
    tenants: Vec<Tenant>,
    /// What this connection adds to each tenant's count.
    share: ClientCount,
}

impl Table {
    /// Counts a pending connection. Also returns each tenant's count without it.
    pub fn add_pending(
        self: &Arc<Self>,
        tenants: Vec<Tenant>,
    ) -> (CountedConnection, Vec<ClientCount>) {
        let mut entries = self.0.lock();
        let mut before = Vec::new();
        for tenant in &tenants {
            let entry = entries.entry(tenant.clone()).or_default();
            before.push(entry.own);
            entry.own.pending += 1;
        }
        let share = ClientCount { pending: 1, ..ClientCount::default() };
        (CountedConnection { table: Arc::clone(self), tenants, share }, before)
    }

    pub fn count(&self, tenant: &Tenant) -> ClientCount {
        self.0.lock().get(tenant).map(|entry| entry.own).unwrap_or_default()
    }

    /// The connected users that are `wanted`.
    pub fn users(&self, wanted: impl Fn(&UserName) -> bool) -> Vec<UserName> {
        let entries = self.0.lock();
        let users = entries.keys().filter_map(|tenant| match tenant {
            Tenant::User(name) => wanted(name).then(|| name.clone()),
            Tenant::VirtualHost(_) => None,
        });
        users.collect()
    }

    pub fn set_channels_elsewhere(&self, user: &UserName, channels: u64) {
        if let Some(entry) = self.0.lock().get_mut(&Tenant::User(user.clone())) {
            entry.channels_elsewhere = channels;
        }
    }
}

impl CountedConnection {
    /// Counts one more channel, unless the user has `max` of them. Returns whether it did.
    #[must_use]
    pub fn try_add_channel(&mut self, max: u64) -> bool {
        let table = Arc::clone(&self.table);
        let mut entries = table.0.lock();
        let user = self.tenants.iter().find(|tenant| matches!(tenant, Tenant::User(_)));
        let entry = user.and_then(|user| entries.get(user));
        if entry.is_some_and(|entry| entry.own.channels + entry.channels_elsewhere >= max) {
            return false;
        }
        self.set_share_in(
            &mut entries,
            ClientCount { channels: self.share.channels + 1, ..self.share },
        );
        true
    }

    pub fn remove_channel(&mut self) {
        // A closing connection has already given up all its channels.
        let channels = self.share.channels.saturating_sub(1);
        self.set_share(ClientCount { channels, ..self.share });
    }

    /// Stops counting before the connection has finished closing, so that its client can return.
    pub fn release(&mut self) {
        self.set_share(ClientCount::default());
        self.tenants.clear();
    }

    pub(super) fn admitted(mut self) -> CountedConnection {
        self.set_share(ClientCount { connections: 1, ..ClientCount::default() });
        self
    }

    fn set_share(&mut self, share: ClientCount) {
        let table = Arc::clone(&self.table);
        self.set_share_in(&mut table.0.lock(), share);
    }

    fn set_share_in(&mut self, entries: &mut HashMap<Tenant, Entry>, share: ClientCount) {
        let before = std::mem::replace(&mut self.share, share);
        for tenant in &self.tenants {
            let Some(Entry { own, .. }) = entries.get_mut(tenant) else { continue };
            own.connections = own.connections - before.connections + share.connections;
            own.pending = own.pending - before.pending + share.pending;
            own.channels = own.channels - before.channels + share.channels;
            if *own == ClientCount::default() {
                entries.remove(tenant);
            }
        }
    }
}

impl Drop for CountedConnection {
    fn drop(&mut self) {
        self.release();
    }
}
