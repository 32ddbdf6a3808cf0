//! The pool of clients: one per user, virtual host and HTTP peer, so that the audit log names the
//! address that a request came from.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bellwether_client::admin::UserName;
use bellwether_client::{Client, ConnectError, Producer, VirtualHost};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::OnceCell;

use crate::gateway::{Gateway, Identity, Peer};

/// Each client may hold a connection to every broker. At the limit, the least recently used one
/// leaves the pool, and closes when its last request ends.
const CLIENTS_MAX: usize = 128;

/// Longer than the usual polling interval of monitoring tools.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);

/// Producers kept per client. Requests beyond this many at once start their own.
const IDLE_PRODUCERS_MAX: usize = 8;

#[derive(Clone, PartialEq, Eq, Hash)]
struct Key {
    user: UserName,
    credentials_id: [u8; 32],
    host: VirtualHost,
    peer: Peer,
}

impl Key {
    fn new(identity: &Identity, host: &VirtualHost, peer: Peer) -> Key {
        Key {
            user: identity.name.clone(),
            credentials_id: identity.credentials_id,
            host: host.clone(),
            peer,
        }
    }
}

#[derive(Clone)]
struct Entry {
    /// Concurrent requests share one attempt to connect.
    client: Arc<OnceCell<Client>>,
    producers: IdleProducers,
    last_used: Instant,
}

/// The producers of one client that no request is using.
#[derive(Clone, Default)]
pub(crate) struct IdleProducers(Arc<Mutex<Vec<Producer>>>);

impl IdleProducers {
    pub fn take(&self) -> Option<Producer> {
        self.0.lock().pop()
    }

    pub fn put(&self, producer: Producer) {
        let mut idle = self.0.lock();
        if idle.len() < IDLE_PRODUCERS_MAX {
            idle.push(producer);
        }
    }
}

pub(crate) struct Pool {
    gateway: Arc<dyn Gateway>,
    entries: Mutex<HashMap<Key, Entry>>,
}

impl Pool {
    /// Starts a task that closes idle clients until the pool is dropped.
    pub fn start(gateway: Arc<dyn Gateway>) -> Arc<Pool> {
        let pool = Arc::new(Pool { gateway, entries: Mutex::default() });
        tokio::spawn(expire_idle(Arc::downgrade(&pool)));
        pool
    }

    pub fn gateway(&self) -> &dyn Gateway {
        &*self.gateway
    }

    pub async fn client(
        &self,
        identity: &Identity,
        host: &VirtualHost,
        peer: Peer,
    ) -> Result<Client, ConnectError> {
        let cell = self.entry(identity, host, peer).client;
        cell.get_or_try_init(|| self.gateway.connect(identity, host, peer)).await.cloned()
    }

    /// Like [`Pool::client`], but a full pool stays as it is. A pass over more virtual hosts than
    /// it holds would otherwise replace every client before its next use.
    pub async fn passing_client(
        &self,
        identity: &Identity,
        host: &VirtualHost,
        peer: Peer,
    ) -> Result<Client, ConnectError> {
        let fits = {
            let entries = self.entries();
            entries.len() < CLIENTS_MAX || entries.contains_key(&Key::new(identity, host, peer))
        };
        match fits {
            true => self.client(identity, host, peer).await,
            false => self.gateway.connect(identity, host, peer).await,
        }
    }

    pub fn producers(&self, identity: &Identity, host: &VirtualHost, peer: Peer) -> IdleProducers {
        self.entry(identity, host, peer).producers
    }

    fn entry(&self, identity: &Identity, host: &VirtualHost, peer: Peer) -> Entry {
        let key = Key::new(identity, host, peer);
        let mut entries = self.entries();
        if entries.len() >= CLIENTS_MAX && !entries.contains_key(&key) {
            // Failed attempts go first, so that they cannot push out working clients.
            let rank = |entry: &Entry| (entry.client.initialized(), entry.last_used);
            let evicted = entries.iter().min_by_key(|(_, entry)| rank(entry));
            if let Some(evicted) = evicted.map(|(key, _)| key.clone()) {
                entries.remove(&evicted);
            }
        }
        let last_used = Instant::now();
        let (client, producers) = Default::default();
        let entry = entries.entry(key).or_insert(Entry { client, producers, last_used });
        entry.last_used = last_used;
        entry.clone()
    }

    fn entries(&self) -> MutexGuard<'_, HashMap<Key, Entry>> {
        self.entries.lock()
    }
}

async fn expire_idle(pool: Weak<Pool>) {
    loop {
        tokio::time::sleep(IDLE_TIMEOUT / 6).await;
        let Some(pool) = pool.upgrade() else { return };
        pool.entries().retain(|_, entry| entry.last_used.elapsed() < IDLE_TIMEOUT);
    }
}
