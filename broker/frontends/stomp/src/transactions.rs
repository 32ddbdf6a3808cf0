//! Transactions. As in RabbitMQ, a transaction holds back its frames until the commit, and is not
//! atomic across queues.

use std::collections::BTreeMap;

use bellwether_amqp::Exception;
use bellwether_stomp::{Command, Frame};
use bellwether_telemetry::memory::TransactionMemory;
use bytes::Bytes;

use super::checked_id;
use super::session::{Session, Stop};
use bellwether_frontends_common::Connection;
use bellwether_frontends_common::errors::{precondition, refused};
use bellwether_frontends_common::senders::Settling;

/// The open transactions of one connection. Clients use one per message in progress.
const OPEN_MAX: usize = 1_024;

pub(super) struct Transactions {
    open: BTreeMap<String, Vec<Frame>>,
    memory: TransactionMemory,
    /// Ending the connection now would apply a commit in part.
    is_committing: bool,
}

impl Transactions {
    pub fn new(connection: &Connection) -> Transactions {
        let memory = TransactionMemory::new(&connection.client.service.metrics);
        Transactions { open: BTreeMap::new(), memory, is_committing: false }
    }

    pub fn begin(&mut self, frame: &Frame) -> Result<(), Exception> {
        let id = checked_id(frame.required("transaction")?)?;
        if self.open.contains_key(&id) {
            return Err(precondition(format!("transaction '{id}' is already open")));
        }
        if self.open.len() >= OPEN_MAX {
            return Err(precondition(format!("at most {OPEN_MAX} transactions may be open")));
        }
        self.open.insert(id, Vec::new());
        Ok(())
    }

    pub fn add(&mut self, frame: Frame, connection: &Connection) -> Result<(), Exception> {
        let id = frame.required("transaction")?;
        let frames = self.open.get_mut(id).ok_or_else(|| not_open(id))?;
        let (bytes, waker) = (frame.bytes(), || connection.waker());
        connection.client.admission.transaction(&mut self.memory, bytes, waker).map_err(refused)?;
        // The copy does not keep the read buffer alive.
        frames.push(Frame { body: Bytes::copy_from_slice(&frame.body), ..frame });
        Ok(())
    }

    /// Ends a transaction, and returns its frames.
    pub fn end(&mut self, frame: &Frame) -> Result<Vec<Frame>, Exception> {
        let id = frame.required("transaction")?;
        let frames = self.open.remove(id).ok_or_else(|| not_open(id))?;
        self.memory.release(frames.iter().map(Frame::bytes).sum::<usize>() as u64);
        Ok(frames)
    }

    /// Fails if the open transactions must give up their memory.
    pub fn check(&self, connection: &Connection) -> Result<(), Exception> {
        if self.is_committing {
            return Ok(());
        }
        connection.client.admission.open_transaction(&self.memory).map_err(refused)
    }

    pub fn has_sends(&self, commit: &Frame) -> bool {
        let frames = commit.required("transaction").ok().and_then(|id| self.open.get(id));
        frames.is_some_and(|frames| frames.iter().any(|frame| frame.command == Command::Send))
    }
}

impl Session {
    /// Checks all frames before the first takes effect.
    pub async fn commit(&mut self, commit: &Frame) -> Result<(), Stop> {
        self.transactions.is_committing = true;
        let (mut publishes, mut settles) = (Vec::new(), Vec::new());
        for frame in self.transactions.end(commit)? {
            if frame.command == Command::Send {
                publishes.push(self.prepare(frame).await?);
            } else {
                self.subscriptions.check_held(&frame)?;
                settles.push(frame);
            }
        }
        if publishes.iter().any(|publish| publish.is_deduplicated()) {
            self.connection.set_settling(self.subscriptions.removed_by(&settles)?);
        }
        for publish in publishes {
            self.publish(&publish);
        }
        self.connection.set_settling(Settling::default());
        // The acks wait for the publishes. A crash in between then redelivers a message that was
        // being forwarded, instead of losing it.
        self.until(|this| this.receipts.all_confirmed() != Ok(false)).await?;
        self.receipts.all_confirmed()?;
        let needs_commit = commit.header("receipt").is_some();
        for frame in settles {
            self.receipts.wait_for(self.subscriptions.settle(&frame, needs_commit)?);
        }
        self.transactions.is_committing = false;
        Ok(())
    }
}

fn not_open(id: &str) -> Exception {
    precondition(format!("transaction '{id:.100}' is not open; send BEGIN first"))
}
