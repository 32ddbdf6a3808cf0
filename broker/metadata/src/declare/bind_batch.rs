//! Batched first binds. The first bind of a destination to an exchange rewrites that exchange's
//! document (see `bindings`), so concurrent ones would refuse each other. The binds that wait for one
//! exchange therefore share one read of its document, and one write that rewrites it once.
//!
//! *Invariants:*
//! - Each batch reads the source again. A cached one may be an earlier exchange of that name at the
//!   same version, and rewriting it would bring its options back.
//! - The outcome reported for a bind applies to that bind alone. A refused bind leaves its batch,
//!   and the rest is sent again.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use bellwether_coordinator::coordinator::{
    Coordinator, Path, ReadError, Version, WRITE_BYTES_MAX, Write,
};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::ExchangeRecord;
use bellwether_protocol::client::Binding;
use bellwether_protocol::error::{ErrorBody, Outcome};
use bellwether_protocol::names::{ExchangeName, VirtualHost};
use futures::future::try_join_all;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Declarations;
use super::bindings::{check_source, holds};
use super::exchanges::{RACES_MAX, no_such_exchange};
use super::queues::raced;
use super::writes::{Decision, timed_out};
use crate::cache::refresh::REQUEST_TIMEOUT;
use crate::cache::tree::without_destination;

/// Maximum number of binds per write. Each refused bind costs its batch one of its attempts.
const BATCH_MAX: usize = 64;
const _: () = assert!(BATCH_MAX < RACES_MAX);

/// Maximum size of the steps in a batch of several binds, well below the limit of a write.
const BYTES_MAX: usize = 256 * 1024;

type Source = (VirtualHost, ExchangeName);

/// The decision on a bind's own steps, and the version of the source that its batch has read.
type Answer = Result<(Decision, Version), ErrorBody>;

/// The binds that wait for each source exchange. An entry exists exactly while a task writes its
/// batches. Bounded by the number of requests in flight.
#[derive(Default)]
pub(super) struct BindBatches(Mutex<HashMap<Source, VecDeque<WaitingBind>>>);

struct WaitingBind {
    binding: Binding,
    /// The first step writes the document that gets the binding.
    steps: Vec<Write>,
    reply: oneshot::Sender<Answer>,
}

impl Declarations {
    /// Sends the `steps` of a bind together with a rewrite of its source exchange.
    pub(super) async fn write_with_source(
        &self,
        host: &VirtualHost,
        binding: &Binding,
        steps: Vec<Write>,
        deadline: Instant,
    ) -> Answer {
        let source = (host.clone(), binding.exchange.clone());
        let (reply, answered) = oneshot::channel();
        let bind = WaitingBind { binding: binding.clone(), steps, reply };
        if self.state.bind_batches.push(source.clone(), bind) {
            // A task of its own, because any of the callers may be dropped.
            tokio::spawn(self.clone().write_bind_batches(source));
        }
        let answer = tokio::time::timeout_at(deadline, answered).await;
        answer.map_err(|_elapsed| timed_out())?.map_err(|_stopped| timed_out())?
    }

    async fn write_bind_batches(self, source: Source) {
        while let Some(mut batch) = self.state.bind_batches.next_batch(&source) {
            let written = self.write_bind_batch(&source, &mut batch).await;
            for bind in batch {
                bind.answer(written.clone().map(|version| (Decision::Done, version)));
            }
        }
    }

    /// Answers and removes the binds that have an outcome of their own. The result applies to the
    /// rest.
    async fn write_bind_batch(
        &self,
        (host, name): &Source,
        batch: &mut Vec<WaitingBind>,
    ) -> Result<Version, ErrorBody> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let path = paths::exchange(host, name);
        for _ in 0..RACES_MAX {
            let found = self.read_exchange(&path, deadline).await?;
            let (source, version) = found.ok_or_else(|| no_such_exchange(host, name))?;
            retain_valid(batch, &source);
            if batch.is_empty() {
                return Ok(version);
            }
            let (writes, is_rewrite_deferred) = steps_of(batch, &path, source, version);
            let (decision, stored) = self.decide_batch(batch, writes, deadline).await?;
            let Decision::Refused { index, conflict } = decision else {
                if is_rewrite_deferred {
                    self.rewrite_source(host, name, deadline).await?;
                }
                return Ok(version);
            };
            if stored.contains(&true) {
                // The write may have been refused because of an earlier attempt that was applied.
                for (bind, is_stored) in std::mem::take(batch).into_iter().zip(stored) {
                    match is_stored {
                        true => bind.answer(Ok((Decision::Done, version))),
                        false => batch.push(bind),
                    }
                }
            } else if let Some((bind, index)) = remove_owner_of_step(batch, index) {
                bind.answer(Ok((Decision::Refused { index, conflict }, version)));
            }
        }
        Err(raced())
    }

    /// Also returns which of the bindings were found stored, if an attempt was undecided.
    async fn decide_batch(
        &self,
        batch: &[WaitingBind],
        writes: Vec<Write>,
        deadline: Instant,
    ) -> Result<(Decision, Vec<bool>), ErrorBody> {
        let stored = Mutex::new(Vec::new());
        let last_found = &stored;
        let is_done = |session: Arc<dyn Coordinator>| async move {
            let found = try_join_all(batch.iter().map(|bind| bind.is_stored(&*session))).await?;
            let are_all_stored = !found.contains(&false);
            *last_found.lock() = found;
            Ok(are_all_stored)
        };
        let decision = self.writer.decide(writes, deadline, is_done).await?;
        Ok((decision, stored.into_inner()))
    }

    /// The second write of a large batch. From then on, a delete of the exchange that did not see
    /// the bindings fails its version check.
    async fn rewrite_source(
        &self,
        host: &VirtualHost,
        name: &ExchangeName,
        deadline: Instant,
    ) -> Result<(), ErrorBody> {
        // The bindings exist by now, unless they were deleted with their exchange (G11).
        let unknown = |error| ErrorBody { outcome: Outcome::Unknown, ..error };
        let path = &paths::exchange(host, name);
        for _ in 0..RACES_MAX {
            let found = self.read_exchange(path, deadline).await.map_err(unknown)?;
            let (source, version) = found.ok_or_else(|| no_such_exchange(host, name))?;
            let writes = vec![source_write(path, source, version)];
            // Rewriting twice is harmless, so an undecided write is simply repeated.
            let decided = self.writer.decide_once(writes, deadline, |_| async { Ok(false) }).await;
            if decided.map_err(unknown)? == Some(Decision::Done) {
                return Ok(());
            }
        }
        Err(unknown(raced()))
    }
}

impl BindBatches {
    /// Returns whether the caller must start the task for `source`.
    fn push(&self, source: Source, bind: WaitingBind) -> bool {
        let mut sources = self.0.lock();
        let is_idle = !sources.contains_key(&source);
        sources.entry(source).or_default().push_back(bind);
        is_idle
    }

    /// `None` ends the task for `source`.
    fn next_batch(&self, source: &Source) -> Option<Vec<WaitingBind>> {
        let mut sources = self.0.lock();
        let waiting = sources.get_mut(source)?;
        if waiting.is_empty() {
            sources.remove(source);
            return None;
        }
        let mut bytes = 0;
        let fitting = waiting.iter().take(BATCH_MAX).take_while(|bind| {
            bytes += Write::total_bytes(&bind.steps);
            bytes <= BYTES_MAX
        });
        let count = fitting.count().max(1);
        Some(waiting.drain(..count).collect())
    }
}

impl WaitingBind {
    fn answer(self, answer: Answer) {
        // The caller may have gone away.
        let _gone = self.reply.send(answer);
    }

    async fn is_stored(&self, session: &dyn Coordinator) -> Result<bool, ReadError> {
        holds(session, self.steps[0].path(), &without_destination(&self.binding)).await
    }
}

/// Refuses the binds whose key does not fit `source`, and drops those whose caller is gone.
fn retain_valid(batch: &mut Vec<WaitingBind>, source: &ExchangeRecord) {
    for bind in std::mem::take(batch) {
        match check_source(&bind.binding, source) {
            Err(error) => bind.answer(Err(error)),
            Ok(()) if bind.reply.is_closed() => {}
            Ok(()) => batch.push(bind),
        }
    }
}

/// The steps of all binds, followed by [`source_write`], or only by a version check if that does
/// not fit. Also returns whether the source still has to be rewritten.
fn steps_of(
    batch: &[WaitingBind],
    path: &Path,
    source: ExchangeRecord,
    version: Version,
) -> (Vec<Write>, bool) {
    let mut writes: Vec<Write> = batch.iter().flat_map(|bind| bind.steps.clone()).collect();
    writes.push(source_write(path, source, version));
    let is_too_large = Write::total_bytes(&writes) > WRITE_BYTES_MAX;
    if is_too_large {
        writes.pop();
        writes.push(Write::Check { path: path.clone(), version });
    }
    (writes, is_too_large)
}

/// The step that conflicts with any change or deletion of the source exchange.
fn source_write(path: &Path, mut source: ExchangeRecord, version: Version) -> Write {
    source.used |= source.options.auto_delete;
    Write::Set { path: path.clone(), bytes: source.to_bytes(), version }
}

/// Removes the bind to which step `index` of the batch's write belongs, and returns it with that
/// step's index among its own. `None` for the source's step.
fn remove_owner_of_step(
    batch: &mut Vec<WaitingBind>,
    mut index: usize,
) -> Option<(WaitingBind, usize)> {
    for at in 0..batch.len() {
        match index.checked_sub(batch[at].steps.len()) {
            Some(rest) => index = rest,
            None => return Some((batch.remove(at), index)),
        }
    }
    None
}
