//! Inline tasks: the thread that has an event finishes the work that it causes.
//!
//! A lone message passes several tasks, each of which needs a few microseconds. Tokio wakes a
//! second worker whenever a task wakes two others, or after three wake-ups in a row, and that costs
//! more than the work. So a shard's turn and an [`InlineTask`]'s poll collect the inline tasks that
//! they wake, and the same thread polls those afterwards. The tasks run their usual code, so the
//! order of frames and the check of a lease (G3) have no second path.
//!
//! Every inline task also has a Tokio task, its *owner*, which polls it in all other cases: when
//! the wake-up comes from a socket, a timer or another task, when either side is [busy](PollTime),
//! and beyond the limits below. Under load the work therefore spreads over the workers.
//!
//! *Invariant:* every wake-up is followed by a poll that begins after it, and one thread at a time
//! polls a task. No thread waits for another one's poll.

#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::runtime::{self, Handle};

/// A task whose polls take longer on average is worth a worker of its own.
const SHORT_POLL_MAX: Duration = Duration::from_micros(200);
/// The tasks that may wait for one thread. A wider fan-out is worth more workers.
const WOKEN_MAX: usize = 8;
/// The polls that follow one event on its thread.
const POLLS_MAX: usize = 32;
/// No further poll begins on that thread after this time.
const RUN_TIME_MAX: Duration = Duration::from_millis(1);

thread_local! {
    /// Set while this thread collects wake-ups.
    static COLLECTING: RefCell<Option<Woken>> = const { RefCell::new(None) };
}

/// A future that may be polled by the thread that wakes it. Spawn it as a task of its own, on the
/// runtime that created it. It must not block, or use the identity of its Tokio task.
#[must_use = "it does nothing until it is spawned"]
pub struct InlineTask(Arc<Task>);

/// The inline tasks that wait for this thread. Dropping it leaves them to their owners.
pub(crate) struct Woken {
    /// A task of another runtime would register its timers and sockets with the wrong one.
    runtime: runtime::Id,
    tasks: VecDeque<Arc<Task>>,
}

/// The moving average of a task's polls or a shard's turns, in nanoseconds.
#[derive(Default)]
pub(crate) struct PollTime(AtomicU64);

struct Task {
    runtime: runtime::Id,
    poll_time: PollTime,
    /// Never locked during a poll.
    stage: Mutex<Stage>,
    owner: Mutex<Waker>,
}

enum Stage {
    Waiting(Pin<Box<dyn Future<Output = ()> + Send>>),
    /// A thread has taken the future. `is_woken` if another thread has come to poll it meanwhile.
    Running {
        is_woken: bool,
    },
    /// The owner has yet to return, or to resume the panic.
    Finished(std::thread::Result<()>),
    /// The owner has returned, or was dropped.
    Gone,
}

impl InlineTask {
    /// Wraps `future`.
    ///
    /// # Panics
    /// Outside a Tokio runtime.
    pub fn new(future: impl Future<Output = ()> + Send + 'static) -> InlineTask {
        InlineTask(Arc::new(Task {
            runtime: Handle::current().id(),
            poll_time: PollTime::default(),
            stage: Mutex::new(Stage::Waiting(Box::pin(future))),
            owner: Mutex::new(Waker::noop().clone()),
        }))
    }
}

impl Future for InlineTask {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let task = &self.0;
        task.owner.lock().clone_from(cx.waker());
        if task.is_light() {
            let mut woken = Woken::new(task.runtime);
            woken.collect(|| task.poll());
            woken.run();
        } else {
            task.poll();
        }
        match task.take_outcome() {
            None => Poll::Pending,
            Some(Ok(())) => Poll::Ready(()),
            Some(Err(panic)) => resume_unwind(panic),
        }
    }
}

impl Drop for InlineTask {
    fn drop(&mut self) {
        // Drop the future outside the lock. If it is running, its thread drops it after that poll.
        let stage = std::mem::replace(&mut *self.0.stage.lock(), Stage::Gone);
        drop(stage);
    }
}

impl Woken {
    pub fn new(runtime: runtime::Id) -> Woken {
        Woken { runtime, tasks: VecDeque::new() }
    }

    /// Runs `work`, and adds the inline tasks that it wakes.
    pub fn collect(&mut self, work: impl FnOnce()) {
        let own = std::mem::replace(self, Woken::new(self.runtime));
        let _scope = Scope { outer: COLLECTING.replace(Some(own)), woken: self };
        work();
    }

    /// Polls the tasks, and those that they wake in turn, within the limits.
    pub fn run(self) {
        if !self.tasks.is_empty() {
            self.run_until(Instant::now() + RUN_TIME_MAX);
        }
    }

    fn run_until(mut self, deadline: Instant) {
        for _ in 0..POLLS_MAX {
            let Some(task) = self.tasks.pop_front() else { return };
            self.collect(|| task.poll());
            if Instant::now() >= deadline {
                return;
            }
        }
    }

    /// Returns whether this thread now sees to the task.
    fn add(&mut self, task: &Arc<Task>) -> bool {
        if self.tasks.iter().any(|known| Arc::ptr_eq(known, task)) {
            return true;
        }
        let fits = task.runtime == self.runtime && self.tasks.len() < WOKEN_MAX;
        if fits {
            self.tasks.push_back(Arc::clone(task));
        }
        fits
    }
}

impl Drop for Woken {
    fn drop(&mut self) {
        for task in self.tasks.drain(..) {
            task.wake_owner();
        }
    }
}

/// Ends a collection, also after a panic.
struct Scope<'a> {
    woken: &'a mut Woken,
    outer: Option<Woken>,
}

impl Drop for Scope<'_> {
    fn drop(&mut self) {
        if let Some(collected) = COLLECTING.replace(self.outer.take()) {
            *self.woken = collected;
        }
    }
}

impl PollTime {
    /// Adds a poll with a weight of a quarter. Only the thread that polls calls this.
    pub fn record(&self, took: Duration) {
        let took = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        let average = self.0.load(Relaxed);
        self.0.store(average - average / 4 + took / 4, Relaxed);
    }

    pub fn is_short(&self) -> bool {
        Duration::from_nanos(self.0.load(Relaxed)) <= SHORT_POLL_MAX
    }
}

impl Task {
    fn is_light(&self) -> bool {
        self.poll_time.is_short()
    }

    /// Polls the future, or has the thread that is polling it do so again.
    fn poll(self: &Arc<Task>) {
        let Some(mut future) = self.take_future() else { return };
        let waker = Waker::from(Arc::clone(self));
        let began = Instant::now();
        // A panic belongs to the owner, and must not end the shard that happens to poll.
        let polled = catch_unwind(AssertUnwindSafe(move || {
            future.as_mut().poll(&mut Context::from_waker(&waker)).is_pending().then_some(future)
        }));
        self.poll_time.record(began.elapsed());
        self.end_poll(match polled {
            Ok(Some(future)) => Stage::Waiting(future),
            Ok(None) => Stage::Finished(Ok(())),
            Err(panic) => Stage::Finished(Err(panic)),
        });
    }

    fn take_future(&self) -> Option<Pin<Box<dyn Future<Output = ()> + Send>>> {
        let mut stage = self.stage.lock();
        match std::mem::replace(&mut *stage, Stage::Running { is_woken: false }) {
            Stage::Waiting(future) => return Some(future),
            Stage::Running { .. } => *stage = Stage::Running { is_woken: true },
            over @ (Stage::Finished(_) | Stage::Gone) => *stage = over,
        }
        None
    }

    fn end_poll(self: &Arc<Task>, next: Stage) {
        let mut stage = self.stage.lock();
        let Stage::Running { is_woken } = *stage else {
            // The owner is gone, so `next` is dropped, after the lock.
            return drop(stage);
        };
        let is_finished = matches!(next, Stage::Finished(_));
        *stage = next;
        drop(stage);
        if is_finished {
            self.wake_owner();
        } else if is_woken {
            self.wake_by_ref();
        }
    }

    fn take_outcome(&self) -> Option<std::thread::Result<()>> {
        let mut stage = self.stage.lock();
        match std::mem::replace(&mut *stage, Stage::Gone) {
            Stage::Finished(outcome) => return Some(outcome),
            other @ (Stage::Waiting(_) | Stage::Running { .. } | Stage::Gone) => *stage = other,
        }
        None
    }

    fn wake_owner(&self) {
        // Outside the lock: a runtime that is shutting down may drop the owner in this call.
        let owner = self.owner.lock().clone();
        owner.wake();
    }
}

impl Wake for Task {
    fn wake(self: Arc<Task>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Task>) {
        let add = |woken: &RefCell<Option<Woken>>| {
            woken.borrow_mut().as_mut().is_some_and(|woken| woken.add(self))
        };
        // A thread that is ending has no `COLLECTING` any more.
        let is_collected = self.is_light() && COLLECTING.try_with(add).unwrap_or(false);
        if !is_collected {
            self.wake_owner();
        }
    }
}
