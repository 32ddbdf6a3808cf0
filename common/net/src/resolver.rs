//! The resolver: runs look-ups in the background and remembers each name's last good addresses.
//!
//! glibc waits 5 s for a silent name server before it asks the next one, which is longer than every
//! connect timeout. A look-up therefore outlives the caller that started it, and its result serves
//! the next one.

use std::collections::HashMap;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io, thread};

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// How long a look-up may delay a caller that could use the last good addresses.
pub const FRESH_WAIT: Duration = Duration::from_millis(100);

/// The wait for a name's first addresses. glibc gives up on three silent name servers by then.
pub const LOOKUP_WAIT: Duration = Duration::from_secs(30);

/// Maximum names remembered. Each has at most one look-up thread.
pub(crate) const NAMES_MAX: usize = 1024;

/// Maximum addresses kept for one name.
const ADDRESSES_MAX: usize = 32;

type Lookup = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

/// Resolves `host:port` strings. Clones share what they know.
#[derive(Clone)]
pub struct Resolver {
    lookup: Arc<Lookup>,
    names: Arc<Mutex<HashMap<String, watch::Sender<Name>>>>,
}

/// What is known about one name.
#[derive(Default)]
struct Name {
    /// The last good addresses, in the order to try them.
    addresses: Vec<SocketAddr>,
    /// Why the last look-up failed, if it did.
    failure: Option<String>,
    /// When the latest look-up started.
    started: Option<Instant>,
    running: bool,
}

impl Default for Resolver {
    /// Uses the system's resolver.
    fn default() -> Resolver {
        Resolver::with_lookup(|name| Ok(name.to_socket_addrs()?.collect()))
    }
}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Resolver").finish_non_exhaustive()
    }
}

impl Resolver {
    /// Uses `lookup`, which may block, instead of the system's resolver.
    pub fn with_lookup(
        lookup: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static,
    ) -> Resolver {
        Resolver { lookup: Arc::new(lookup), names: Arc::default() }
    }

    /// The addresses of `name`: at least one, in the order to try them. If the look-up fails or
    /// takes longer than [`FRESH_WAIT`], they are the last good ones. A name without any waits for
    /// up to `wait`.
    ///
    /// # Errors
    /// The name has never resolved.
    pub async fn resolve(&self, name: &str, wait: Duration) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = name.parse() {
            return Ok(vec![address]);
        }
        let mut state = self.refresh(name);
        let deadline = match &*state.borrow() {
            Name { addresses, started: Some(at), .. } if !addresses.is_empty() => *at + FRESH_WAIT,
            _ => Instant::now() + wait,
        };
        // The state below tells whether the look-up ended in time.
        drop(timeout_at(deadline, state.wait_for(|name| !name.running)).await);
        let state = state.borrow();
        if state.addresses.is_empty() {
            let why = state.failure.as_deref().unwrap_or("no name server has answered yet");
            return Err(io::Error::other(format!("cannot resolve the host name: {why}")));
        }
        Ok(state.addresses.clone())
    }

    /// Starts the first look-up of `name`, so that a later connect does not wait for it.
    pub fn prefetch(&self, name: &str) {
        if name.parse::<SocketAddr>().is_err() && !self.names().contains_key(name) {
            self.refresh(name);
        }
    }

    /// Tries `address` last from now on. For an address that accepts connections and then fails.
    pub fn demote(&self, name: &str, address: SocketAddr) {
        self.reorder(name, |other| *other == address);
    }

    /// Moves the addresses for which `is_last` holds behind the others.
    pub(crate) fn reorder(&self, name: &str, is_last: impl FnMut(&SocketAddr) -> bool) {
        if let Some(state) = self.names().get(name) {
            state.send_modify(|state| state.addresses.sort_by_key(is_last));
        }
    }

    /// Starts a look-up of `name`, unless one is running.
    fn refresh(&self, name: &str) -> watch::Receiver<Name> {
        let state = self.entry(name);
        let was_idle = state.send_if_modified(|state| {
            if !state.running {
                state.started = Some(Instant::now());
            }
            !std::mem::replace(&mut state.running, true)
        });
        if was_idle {
            // Not tokio's blocking pool: a runtime that shuts down would wait for the look-up.
            let (lookup, owned, result) = (self.lookup.clone(), name.to_owned(), state.clone());
            let spawned = thread::Builder::new().name("resolver".to_owned()).spawn(move || {
                let found = lookup(&owned);
                result.send_modify(|state| state.finish(&owned, found));
            });
            if let Err(error) = spawned {
                state.send_modify(|state| state.finish(name, Err(error)));
            }
        }
        state.subscribe()
    }

    /// The state of `name`. A new name replaces the least recently used one if the map is full.
    fn entry(&self, name: &str) -> watch::Sender<Name> {
        let mut names = self.names();
        if names.len() >= NAMES_MAX && !names.contains_key(name) {
            let oldest = names.iter().min_by_key(|(_, state)| state.borrow().started);
            if let Some(oldest) = oldest.map(|(name, _)| name.clone()) {
                names.remove(&oldest);
            }
        }
        names.entry(name.to_owned()).or_default().clone()
    }

    fn names(&self) -> parking_lot::MutexGuard<'_, HashMap<String, watch::Sender<Name>>> {
        self.names.lock()
    }
}

impl Name {
    /// Records the result of a look-up. Addresses that remain keep their order, before new ones.
    fn finish(&mut self, name: &str, found: io::Result<Vec<SocketAddr>>) {
        self.running = false;
        let why = match found {
            Ok(found) if !found.is_empty() => {
                self.addresses.retain(|address| found.contains(address));
                for address in found {
                    if self.addresses.len() < ADDRESSES_MAX && !self.addresses.contains(&address) {
                        self.addresses.push(address);
                    }
                }
                self.failure = None;
                return;
            }
            Ok(_) => "it has no address".to_owned(),
            Err(error) => error.to_string(),
        };
        if self.failure.is_none() && !self.addresses.is_empty() {
            tracing::warn!(
                name,
                error = why,
                "a host name does not resolve; keeping its last addresses"
            );
        }
        self.failure = Some(why);
    }
}
