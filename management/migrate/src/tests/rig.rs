//! The test rig: runs the scheduler between a scripted source and a target whose confirms the test
//! controls.

use std::cell::Cell;
use std::time::Duration;

use bellwether_client::PublishError;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::LocalBoxFuture;
use tokio::net::TcpListener;
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use super::source::Script;
use crate::convert::Converted;
use crate::job::{Context, Job};
use crate::scheduler::run_jobs;
use crate::target::{Problem, Room, Target};
use crate::{Options, Plan, Progress, QueuePlan, QueueProgress, Source, SourceTls};

pub const BYTES_MAX: usize = 5 * 1024 * 1024;

/// A message that has reached the target.
pub struct Sent {
    pub body: Bytes,
    pub outcome: oneshot::Sender<Result<(), PublishError>>,
}

pub struct Rig {
    pub options: Options,
    pub plan: Plan,
    pub heartbeat_seconds: u16,
    pub stop: CancellationToken,
    /// The target's room in messages. Each send takes one.
    pub room: Cell<u64>,
    listener: TcpListener,
    sender: mpsc::Sender<Sent>,
    receiver: Mutex<mpsc::Receiver<Sent>>,
}

impl Rig {
    pub async fn new(queues: &[&str]) -> Rig {
        let queue = |name: &&str| QueuePlan {
            source: name.parse().unwrap(),
            target: name.parse().unwrap(),
            waiting: 0,
            consumers: 0,
            auto_delete: false,
            stream: None,
            session: None,
            counts_bodies_only: false,
            dropped_before: None,
        };
        let (sender, receiver) = mpsc::channel(100);
        let stall_timeout = Duration::from_mins(10);
        Rig {
            options: Options { follow: false, window: 10, concurrency: 1, stall_timeout },
            plan: Plan { queues: queues.iter().map(queue).collect(), ..Plan::default() },
            heartbeat_seconds: 600,
            stop: CancellationToken::new(),
            room: Cell::new(u64::MAX),
            listener: TcpListener::bind("127.0.0.1:0").await.unwrap(),
            sender,
            receiver: Mutex::new(receiver),
        }
    }

    /// Runs the migration beside `script`, and returns the result for the first queue.
    pub async fn run(&self, script: impl Future<Output = ()>) -> QueueProgress {
        let address = self.listener.local_addr().unwrap();
        let url = format!("amqp://{address}?heartbeat={}", self.heartbeat_seconds);
        let source = &Source::new(url.parse().unwrap(), &SourceTls::default()).unwrap();
        let progress = &Progress::new(&self.plan, |warning| println!("{warning}"));
        let (options, stop) = (self.options, &self.stop);
        let context = Context { source, options, progress, stop, unfinished: Cell::default() };
        let jobs = self.plan.queues.iter().enumerate().map(|(at, queue)| Job::new(at, queue, self));
        let both = futures::future::join(run_jobs(&context, jobs.collect()), script);
        tokio::time::timeout(Duration::from_mins(1), both).await.expect("the test hangs");
        progress.queues()[0].clone()
    }

    pub async fn accept(&self, messages: u32, consumers: u32) -> Script {
        Script::accept(&self.listener, (messages, consumers)).await
    }

    /// Accepts a connection as RabbitMQ, counts 0, and waits for the `basic.get` that checks this.
    pub async fn accept_check(&self) -> Script {
        let mut source = Script::accept_as("RabbitMQ", &self.listener, (0, 0)).await;
        source.until("basic.get").await;
        source
    }

    /// Accepts a connection, waits for its consumer and delivers all of the queue.
    pub async fn deliver(&self, bodies: &[&[u8]], redelivered: bool) -> Script {
        let mut source = self.accept(bodies.len() as u32, 0).await;
        source.until("basic.consume").await;
        for body in bodies {
            source.deliver(body, redelivered).await;
        }
        source
    }

    pub async fn sent(&self) -> Sent {
        self.receiver.lock().await.recv().await.unwrap()
    }

    /// Confirms the next message that reaches the target, and returns its body.
    pub async fn confirm(&self) -> Bytes {
        let Sent { body, outcome } = self.sent().await;
        outcome.send(Ok(())).unwrap();
        body
    }

    pub async fn has_sent_more(&self) -> bool {
        !self.receiver.lock().await.is_empty()
    }
}

impl Target for &Rig {
    type Confirm = LocalBoxFuture<'static, Result<(), PublishError>>;

    async fn attach(&mut self) -> Result<usize, Problem> {
        Ok(BYTES_MAX)
    }

    fn detach(&mut self) {}

    async fn room(&self) -> Result<Room, Problem> {
        Ok(Room { messages: self.room.get(), ..Room::UNLIMITED })
    }

    async fn send(&mut self, message: Converted) -> Result<Self::Confirm, String> {
        self.room.set(self.room.get().checked_sub(1).expect("the target has dropped its head"));
        let (outcome, confirm) = oneshot::channel();
        assert!(self.sender.try_send(Sent { body: message.body, outcome }).is_ok());
        Ok(confirm.map(Result::unwrap).boxed_local())
    }

    fn stall_reason(&self) -> Option<String> {
        None
    }
}
