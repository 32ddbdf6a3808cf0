//! No wake-up is lost, whichever thread gets it, and a panic or a drop stays with its own task.

use std::future::poll_fn;

use tokio::sync::mpsc;

use super::*;

const TIMEOUT: Duration = Duration::from_mins(1);

/// Counts the wake-ups of a task's owner.
#[derive(Default)]
struct Owner(AtomicU64);

impl Wake for Owner {
    fn wake(self: Arc<Owner>) {
        self.0.fetch_add(1, Relaxed);
    }
}

/// A task whose owner is the test. It has been polled once.
struct Probe {
    task: InlineTask,
    owner: Arc<Owner>,
    polls: Arc<AtomicU64>,
}

impl Probe {
    /// `later` is each poll after the first.
    fn new(mut later: impl FnMut(&Waker) -> Poll<()> + Send + 'static) -> Probe {
        let polls = Arc::new(AtomicU64::new(0));
        let count = Arc::clone(&polls);
        let task = InlineTask::new(poll_fn(move |cx| match count.fetch_add(1, Relaxed) {
            0 => Poll::Pending,
            _ => later(cx.waker()),
        }));
        let mut probe = Probe { task, owner: Arc::default(), polls };
        assert!(probe.poll_as_owner().is_pending());
        // The test must not depend on how long that poll took.
        probe.task.0.poll_time.0.store(0, Relaxed);
        probe
    }

    fn idle() -> Probe {
        Probe::new(|_| Poll::Pending)
    }

    fn poll_as_owner(&mut self) -> Poll<()> {
        let waker = Waker::from(Arc::clone(&self.owner));
        Pin::new(&mut self.task).poll(&mut Context::from_waker(&waker))
    }

    fn waker(&self) -> Waker {
        Waker::from(Arc::clone(&self.task.0))
    }

    /// The polls after the first, and the wake-ups of the owner.
    fn counts(&self) -> (u64, u64) {
        (self.polls.load(Relaxed) - 1, self.owner.0.load(Relaxed))
    }
}

fn collect(work: impl FnOnce()) -> Woken {
    let mut woken = Woken::new(Handle::current().id());
    woken.collect(work);
    woken
}

fn wake_and_run(waker: Waker) {
    collect(|| waker.wake()).run_until(Instant::now() + TIMEOUT);
}

#[tokio::test]
async fn a_chain_of_tasks_runs_on_the_waking_thread() {
    let last = Probe::idle();
    let next = last.waker();
    let first = Probe::new(move |_| {
        next.wake_by_ref();
        next.wake_by_ref();
        Poll::Pending
    });
    wake_and_run(first.waker());
    assert_eq!((first.counts(), last.counts()), ((1, 0), (1, 0)));
}

#[tokio::test]
async fn the_owner_gets_a_wake_up_from_outside_or_for_a_busy_task() {
    let probe = Probe::idle();
    probe.waker().wake();
    assert_eq!(probe.counts(), (0, 1));
    probe.task.0.poll_time.record(SHORT_POLL_MAX * 5);
    wake_and_run(probe.waker());
    assert_eq!(probe.counts(), (0, 2));
    probe.task.0.poll_time.record(Duration::ZERO);
    wake_and_run(probe.waker());
    assert_eq!(probe.counts(), (1, 2));
}

#[tokio::test]
async fn the_owners_get_what_exceeds_the_limits() {
    let probes = Vec::from_iter((0..=WOKEN_MAX).map(|_| Probe::idle()));
    let woken = collect(|| probes.iter().for_each(|probe| probe.waker().wake()));
    assert_eq!(probes[WOKEN_MAX].counts(), (0, 1));
    woken.run_until(Instant::now());
    assert_eq!(probes[0].counts(), (1, 0));
    assert!(probes[1..].iter().all(|probe| probe.counts() == (0, 1)));

    let restless = Probe::new(|waker| {
        waker.wake_by_ref();
        Poll::Pending
    });
    wake_and_run(restless.waker());
    let (polls, handed_over) = restless.counts();
    assert!(polls <= POLLS_MAX as u64);
    assert_eq!(handed_over, 1);
}

#[test]
fn a_task_of_another_runtime_is_left_to_its_owner() {
    let runtime = || runtime::Builder::new_current_thread().build().unwrap();
    let (own, other) = (runtime(), runtime());
    let probe = own.block_on(async { Probe::idle() });
    other.block_on(async { wake_and_run(probe.waker()) });
    assert_eq!(probe.counts(), (0, 1));
}

#[tokio::test]
async fn a_poll_that_finds_the_task_running_is_made_up_for() {
    let mut probe = Probe::idle();
    let task = Arc::clone(&probe.task.0);
    let future = task.take_future().unwrap();
    assert!(probe.poll_as_owner().is_pending());
    assert_eq!(probe.counts(), (0, 0));
    task.end_poll(Stage::Waiting(future));
    assert_eq!(probe.counts(), (0, 1));
}

#[tokio::test]
async fn a_task_that_is_aborted_during_a_poll_is_dropped_after_it() {
    let Probe { task, polls, .. } = Probe::idle();
    let shared = Arc::clone(&task.0);
    let future = shared.take_future().unwrap();
    drop(task);
    assert_eq!(Arc::strong_count(&polls), 2);
    shared.end_poll(Stage::Waiting(future));
    assert_eq!(Arc::strong_count(&polls), 1);
}

#[tokio::test]
async fn an_end_and_a_panic_reach_the_owner_and_spare_the_waking_thread() {
    let mut ending = Probe::new(|_| Poll::Ready(()));
    wake_and_run(ending.waker());
    assert_eq!(ending.counts(), (1, 1));
    assert!(ending.poll_as_owner().is_ready());

    let mut failing = Probe::new(|_| panic!("a faulty connection"));
    wake_and_run(failing.waker());
    assert_eq!(failing.counts(), (1, 1));
    assert!(catch_unwind(AssertUnwindSafe(|| failing.poll_as_owner())).is_err());
}

/// Several tokens circle through a ring, so that threads meet at its tasks.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn no_wake_up_is_lost_between_threads() {
    const TASKS: usize = 6;
    const TOKENS: usize = 4;
    const HOPS: u32 = 10_000;
    let (senders, receivers): (Vec<_>, Vec<_>) =
        (0..TASKS).map(|_| mpsc::channel::<u32>(TOKENS)).unzip();
    let (finish, mut finished) = mpsc::channel(TOKENS);
    for (index, mut tokens) in receivers.into_iter().enumerate() {
        let (next, finish) = (senders[(index + 1) % TASKS].clone(), finish.clone());
        tokio::spawn(InlineTask::new(async move {
            while let Some(hops) = tokens.recv().await {
                let to = if hops == HOPS { &finish } else { &next };
                to.send(hops + 1).await.unwrap();
            }
        }));
    }
    for sender in &senders[..TOKENS] {
        sender.send(0).await.unwrap();
    }
    for _ in 0..TOKENS {
        let hops = tokio::time::timeout(TIMEOUT, finished.recv()).await.unwrap();
        assert_eq!(hops, Some(HOPS + 1));
    }
}
