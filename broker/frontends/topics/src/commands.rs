//! A hub's commands on their way into the log, and those who wait for their answers. The shared
//! publisher stores them once and in order (G5, G7), so the answers return in order too.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::Epoch;
use bellwether_telemetry::memory::{MemoryCharge, Pool};
use bellwether_topics::{Answer, Command, CommandWriter, ConnectionId, Content, NodeId, Step};
use futures::StreamExt;
use futures::future::{BoxFuture, try_join_all};
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep_until};
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::unavailable;
use bellwether_frontends_common::Service;

/// The appends in flight. Later commands wait and share the next one.
const APPENDS_MAX: usize = 3;

/// Up to [`LINGERING_MAX`] commands that no client waits for linger for this long after an append.
/// Each would otherwise put a sync of its own before the next message or connect.
const LINGER_INTERVAL: Duration = Duration::from_millis(5);
const LINGERING_MAX: u32 = 32;

/// The waiting bytes at which commands with an answer are refused. The others are acknowledgements
/// and disconnects, which the deliveries and the connections bound.
const WAITING_BYTES_MAX: u64 = 64 * 1024 * 1024;

pub(super) struct Commands {
    service: Arc<Service>,
    state: Mutex<State>,
    submitted: Notify,
}

struct State {
    writer: CommandWriter,
    charge: MemoryCharge,
    /// By command number.
    waiters: VecDeque<(u64, oneshot::Sender<Answer>)>,
    /// The unanswered commands that discard a will, by number. A connection has at most two.
    discards: VecDeque<(u64, ConnectionId)>,
    next_answer: u64,
    /// The number of commands that wait for their append. `None` once they must not linger.
    lingering: Option<u32>,
    /// Makes a stopping broker wait for the last acknowledgements and disconnects.
    work: Option<TaskTrackerToken>,
    is_closed: bool,
}

/// Completes once a command is committed and applied. Dropping it does not cancel the command.
pub struct Commit(Result<(u64, oneshot::Receiver<Answer>), ErrorBody>);

impl Commands {
    pub fn new(node: NodeId, forced_epoch: Epoch, service: Arc<Service>) -> Commands {
        let state = State {
            writer: CommandWriter::new(node, forced_epoch),
            charge: MemoryCharge::new(&service.metrics, Pool::Topics, 0),
            waiters: VecDeque::new(),
            discards: VecDeque::new(),
            next_answer: 0,
            lingering: Some(0),
            work: None,
            is_closed: false,
        };
        Commands { service, state: Mutex::new(state), submitted: Notify::new() }
    }

    /// Submits a command whose answer does not matter.
    pub fn tell(&self, command: &Command) {
        self.submit(command, matches!(command, Command::Session(_, Step::Acknowledge(_))));
    }

    /// Like [`Commands::tell`], for a command that can wait for the next append.
    pub fn tell_soon(&self, command: &Command) {
        self.submit(command, true);
    }

    fn submit(&self, command: &Command, may_linger: bool) {
        let mut state = self.state.lock();
        if let Command::Session(id, Step::DiscardWill | Step::Disconnect { with_will: false, .. }) =
            command
        {
            let number = state.writer.next_number();
            state.discards.push_back((number, *id));
        }
        if !state.is_closed {
            self.push(&mut state, command, may_linger);
        }
    }

    pub fn ask(&self, command: &Command) -> Commit {
        let mut state = self.state.lock();
        if state.is_closed || state.writer.bytes() >= WAITING_BYTES_MAX {
            return Commit::refused(unavailable());
        }
        let (sender, receiver) = oneshot::channel();
        let number = self.push(&mut state, command, false);
        state.waiters.push_back((number, sender));
        Commit(Ok((number, receiver)))
    }

    /// Returns `false` if the log lacks an earlier command, as after an unclean election.
    pub fn answer(&self, number: u64, answer: Answer) -> bool {
        let mut state = self.state.lock();
        if number != state.next_answer {
            return false;
        }
        state.next_answer += 1;
        if state.discards.front().is_some_and(|(awaited, _)| *awaited == number) {
            state.discards.pop_front();
        }
        if state.waiters.front().is_some_and(|(awaited, _)| *awaited == number)
            && let Some((_, waiter)) = state.waiters.pop_front()
        {
            let _caller_gone = waiter.send(answer);
        }
        true
    }

    pub fn has_unanswered(&self) -> bool {
        let state = self.state.lock();
        state.next_answer < state.writer.next_number()
    }

    /// The size of the commands that wait for their append.
    pub fn waiting_bytes(&self) -> u64 {
        self.state.lock().writer.bytes()
    }

    pub fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }

    pub fn close(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        state.work = None;
        state.waiters.clear();
    }

    /// The connections that have discarded their wills, although the log may not have that.
    pub fn unanswered_discards(&self) -> Vec<ConnectionId> {
        self.state.lock().discards.iter().map(|(_, connection)| *connection).collect()
    }

    /// Appends the commands as they are submitted, until the log refuses one for good.
    pub async fn append_all(
        &self,
        append: impl Fn(&Content) -> BoxFuture<'static, Result<(), ErrorBody>>,
    ) -> Result<Infallible, ErrorBody> {
        let mut appends = FuturesUnordered::new();
        let (mut due_at, mut is_lingering) = (Instant::now(), false);
        loop {
            let may_append = appends.len() < APPENDS_MAX;
            tokio::select! {
                () = self.submitted.notified(), if may_append => {}
                () = sleep_until(due_at), if may_append && is_lingering => {}
                Some(stored) = appends.next() => {
                    stored?;
                    continue;
                }
            }
            let now = Instant::now();
            is_lingering = now < due_at && self.state.lock().lingering.is_some();
            if is_lingering {
                continue;
            }
            due_at = now + LINGER_INTERVAL;
            let (batches, work) = self.take();
            let stored = try_join_all(batches.iter().map(&append).collect::<Vec<_>>());
            appends.push(async move {
                let result = stored.await;
                // A stopping broker waits until this token is dropped.
                drop(work);
                result.map(drop)
            });
        }
    }

    fn push(&self, state: &mut State, command: &Command, may_linger: bool) -> u64 {
        if state.work.is_none() {
            state.work = Some(self.service.track_connection());
            self.submitted.notify_one();
        }
        if let Some(count) = state.lingering {
            state.lingering = (may_linger && count < LINGERING_MAX).then_some(count + 1);
            if state.lingering.is_none() {
                self.submitted.notify_one();
            }
        }
        let number = state.writer.push(command);
        state.charge.set(state.writer.bytes());
        number
    }

    fn take(&self) -> (Vec<Content>, Option<TaskTrackerToken>) {
        let mut state = self.state.lock();
        state.charge.set(0);
        state.lingering = Some(0);
        (state.writer.take(), state.work.take())
    }
}

impl Commit {
    pub(super) fn refused(error: ErrorBody) -> Commit {
        Commit(Err(error))
    }

    /// The command's number.
    pub(super) fn number(&self) -> Result<u64, ErrorBody> {
        match &self.0 {
            Ok((number, _)) => Ok(*number),
            Err(error) => Err(error.clone()),
        }
    }

    pub(super) async fn answer(self) -> Result<Answer, ErrorBody> {
        let (_, receiver) = self.0?;
        checked(receiver.await.ok())
    }
}

impl Future for Commit {
    type Output = Result<(), ErrorBody>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut self.0 {
            Ok((_, receiver)) => {
                let received = ready!(Pin::new(receiver).poll(cx));
                Poll::Ready(checked(received.ok()).map(drop))
            }
            Err(error) => Poll::Ready(Err(error.clone())),
        }
    }
}

/// Turns a refusal into the error for the client. `None` means that the hub has closed.
fn checked(answer: Option<Answer>) -> Result<Answer, ErrorBody> {
    let (code, text) = match answer.ok_or_else(unavailable)? {
        Answer::Fenced => (ErrorCode::Stale, "the connection has lost its session; connect again"),
        Answer::Full => (
            ErrorCode::LimitReached,
            "the virtual host's sessions and retained messages are at their limit, which other \
             virtual hosts can lower; remove some, or raise the one that \
             `bellwether session totals` shows as reached: mqtt-disk-bytes-max, or \
             mqtt-state-bytes-max and memory-limit",
        ),
        Answer::Invalid => {
            (ErrorCode::InvalidOption, "the saved sessions are corrupt or from a newer release")
        }
        Answer::OtherUser => (ErrorCode::InUse, "another user's session has this client id"),
        done @ (Answer::Done | Answer::Connected(_) | Answer::Each(_) | Answer::Changed(_)) => {
            return Ok(done);
        }
    };
    Err(ErrorBody::not_done(code, text))
}
