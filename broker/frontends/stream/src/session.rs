//! The loop of a connection. It handles one frame at a time, and leaves requests to `pending`.
//! While a frame waits, the session reads nothing, but goes on sending chunks, confirms and
//! heartbeats.
//!
//! *Invariant:* the socket is read only when every complete frame has been handled, so a client
//! that closes right after its last frame loses nothing.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bellwether_admission::Refusal;
use bellwether_cluster::stats::ShedOffer;
use bellwether_frontends_common::{Connection, Ending, Event};
use bellwether_protocol::error::ErrorBody;
use bellwether_stream::{ClientFrame, Code, Entry, Error, Publish, Published, ServerFrame};
use bellwether_telemetry::memory::{MemoryCharge, Pool};
use futures::future::BoxFuture;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::failure::Failure;
use crate::metadata::Directory;
use crate::pending::Pending;
use crate::publishers::{LargeBatch, Publishers};
use crate::streams::Stream;
use crate::subscription::UPDATE_TIMEOUT;
use crate::subscriptions::Subscriptions;

/// The heartbeat intervals for which a client may be silent.
const SILENT_INTERVALS_MAX: u32 = 3;

/// How often the session looks whether its socket was found empty, while a fence waits for that.
const EMPTY_READ_CHECK_INTERVAL: Duration = Duration::from_millis(2);

/// What the client has chosen in `Tune`.
#[derive(Clone, Copy)]
pub struct Tuning {
    /// Limits the broker's frames. Some clients exceed it, so only `frame-bytes-max` limits theirs.
    pub frame_max: u32,
    /// Zero for none.
    pub heartbeat: Duration,
}

pub struct Session {
    pub connection: Connection,
    pub directory: Directory,
    pub publishers: Publishers,
    pub subscriptions: Subscriptions,
    pub pending: Pending,
    /// Whether the client knows the second version of `Deliver`.
    pub wants_committed: bool,
    /// Ends the socket, which is the only way to report that an offset was not stored.
    pub on_lost_offset: Arc<dyn Fn(ErrorBody) + Send + Sync>,
    lost_offset: Arc<OnceLock<ErrorBody>>,
    decompressors: Arc<Semaphore>,
    heartbeat: Duration,
    /// The requests since the last wait.
    requests: u32,
}

pub fn close_frame(Error { code, text }: Error) -> ServerFrame {
    ServerFrame::Close { correlation: 0, code, reason: text }
}

impl Session {
    pub fn new(
        mut connection: Connection,
        directory: Directory,
        tuning: Tuning,
        decompressors: Arc<Semaphore>,
    ) -> Session {
        connection.set_silence_limit(tuning.heartbeat * SILENT_INTERVALS_MAX);
        let lost_offset = Arc::new(OnceLock::new());
        let first_loss = Arc::clone(&lost_offset);
        let wake = connection.waker();
        Session {
            connection,
            directory,
            publishers: Publishers::new(tuning.frame_max as usize),
            subscriptions: Subscriptions::new(tuning.frame_max as usize),
            wants_committed: false,
            on_lost_offset: Arc::new(move |error: ErrorBody| {
                first_loss.get_or_init(|| error);
                wake();
            }),
            lost_offset,
            decompressors,
            heartbeat: tuning.heartbeat,
            requests: 0,
            pending: Pending::default(),
        }
    }

    pub async fn run(mut self: Box<Self>) {
        let failure = loop {
            if let Err(failure) = self.step().await {
                break failure;
            }
        };
        Box::pin(self.close(failure)).await;
    }

    /// Serves the connection until `operation` has completed.
    pub async fn drive<T: 'static>(
        &mut self,
        mut operation: BoxFuture<'static, Result<T, Failure>>,
    ) -> Result<T, Failure> {
        loop {
            tokio::select! {
                biased;
                result = &mut operation => return result,
                turn = self.turn(false) => turn?,
            }
        }
    }

    /// Ends the publishers and subscriptions of a stream. Clients then look it up again.
    pub fn end_stream(&mut self, stream: &Stream) {
        let output = &mut self.connection.output;
        let had_publishers = self.publishers.end(stream.id, output);
        if self.subscriptions.end(stream.id) || had_publishers {
            let stream = stream.name.as_str().to_owned();
            ServerFrame::MetadataUpdate { code: Code::STREAM_UNAVAILABLE, stream }.encode(output);
        }
    }

    /// Closes the connection unless its user may still use all its publishers and subscriptions.
    pub fn check_permissions(&self) -> Result<(), Failure> {
        let admission = &self.connection.client.admission;
        let revoked = |refusal: Refusal| Ending::NotAuthorized(refusal.error.message);
        for stream in self.publishers.streams() {
            admission.stream(&stream.name).map_err(revoked)?;
        }
        for stream in self.subscriptions.streams() {
            admission.consume_queue(&stream.name).map_err(revoked)?;
        }
        Ok(())
    }

    async fn step(&mut self) -> Result<(), Failure> {
        let connection = &mut self.connection;
        // A publish waits in the input, where its memory is counted.
        if Publish::is_next_in(&connection.socket.input) && !connection.may_publish() {
            return self.turn(false).await;
        }
        let (bytes_max, unread) = (connection.frame_bytes_max(), connection.socket.input.len());
        match ClientFrame::decode(&mut connection.socket.input, bytes_max)
            .map_err(Failure::Fatal)?
        {
            // Boxed, so that an idle session stays small.
            Some(frame) => {
                let frame_bytes = unread - connection.socket.input.len();
                Box::pin(self.handle(frame, frame_bytes)).await
            }
            None => self.turn(true).await,
        }
    }

    async fn handle(&mut self, frame: ClientFrame, frame_bytes: usize) -> Result<(), Failure> {
        while self.pending.holds_up(&frame) {
            let _charge = self.charge_frame(frame_bytes as u64);
            self.turn(false).await?;
        }
        match frame {
            ClientFrame::Publish(publish) => self.publish(publish).await?,
            ClientFrame::Request { correlation, request } => {
                self.requests += 1;
                self.start_request(correlation, request, frame_bytes).await?;
            }
            ClientFrame::Credit { subscription, chunks } => self.add_credit(subscription, chunks),
            ClientFrame::StoreOffset { name, stream, offset } => {
                self.store_offset(name, stream, offset).await?;
            }
            ClientFrame::ConsumerUpdated { correlation, start, .. } => {
                self.start_update(correlation, start)?;
            }
            ClientFrame::Heartbeat | ClientFrame::Tune { .. } | ClientFrame::Closed { .. } => {
                self.connection.count_idle_frame();
            }
        }
        Ok(())
    }

    /// A frame of compressed batches can exceed any budget, so it may have to wait in its middle.
    async fn publish(&mut self, mut frame: Publish) -> Result<(), Failure> {
        let bytes = frame.bytes() as u64;
        while frame.bytes() > 0 {
            if self.publishers.needs_pause() {
                let _charge = self.charge_frame(bytes);
                self.pause().await?;
            }
            let publisher = frame.publisher;
            let large = self.publishers.publish(publisher, &mut frame, &mut self.connection);
            if let Some(large) = large.map_err(Failure::Fatal)? {
                let _charge = self.charge_frame(bytes);
                Box::pin(self.publish_large(publisher, large)).await?;
            }
        }
        Ok(())
    }

    fn charge_frame(&self, bytes: u64) -> MemoryCharge {
        MemoryCharge::new(&self.connection.client.service.metrics, Pool::Frames, bytes)
    }

    /// Lets other tasks run, and waits until the connection may publish.
    async fn pause(&mut self) -> Result<(), Failure> {
        self.write_pending()?;
        tokio::task::yield_now().await;
        while !self.connection.may_publish() {
            self.turn(false).await?;
        }
        Ok(())
    }

    /// Holds a permit until the memory of the messages is counted.
    async fn publish_large(&mut self, publisher: u8, large: LargeBatch) -> Result<(), Failure> {
        let LargeBatch { id, filter_value, batch } = large;
        let _permit = loop {
            self.pause().await?;
            let permit = self.acquire_decompressor().await?;
            // The batches ahead of this one may have used up the memory.
            if self.connection.may_publish() {
                break permit;
            }
        };
        let task = tokio::task::spawn_blocking(move || batch.decompress()).await;
        let plain = task.map_err(|error| Ending::Unavailable(error.to_string()))?;
        let entry = Entry::Batch(plain.map_err(Failure::Fatal)?);
        let mut entries = std::iter::once(Published { id, filter_value, entry });
        let published = self.publishers.publish(publisher, &mut entries, &mut self.connection);
        let is_done = published.map_err(Failure::Fatal)?.is_none() && entries.next().is_none();
        assert!(is_done, "after a pause, an uncompressed batch is published at once");
        self.write_pending()
    }

    /// Unlike [`Session::drive`], this gives up its place in line when the session ends.
    async fn acquire_decompressor(&mut self) -> Result<OwnedSemaphorePermit, Failure> {
        let mut acquire = std::pin::pin!(Arc::clone(&self.decompressors).acquire_owned());
        loop {
            tokio::select! {
                biased;
                permit = &mut acquire => return Ok(permit.expect("the semaphore is never closed")),
                turn = self.turn(false) => turn?,
            }
        }
    }

    fn add_credit(&mut self, id: u8, chunks: u16) {
        if let Some(subscription) = self.subscriptions.get_mut(id) {
            return subscription.add_credit(chunks);
        }
        self.requests += 1;
        let error = ServerFrame::CreditError { code: Code::NO_SUBSCRIPTION, subscription: id };
        error.encode(&mut self.connection.output);
    }

    /// Cancel-safe.
    async fn turn(&mut self, reads: bool) -> Result<(), Failure> {
        self.connection.count_answered_requests(std::mem::take(&mut self.requests));
        self.write_pending()?;
        let check_at =
            self.publishers.awaits_empty_read().then(|| Instant::now() + EMPTY_READ_CHECK_INTERVAL);
        // An answer may be waiting behind a frame that holds up reading.
        let answer_deadline = self.subscriptions.answer_deadline().filter(|_| reads);
        let wake_at = check_at.or(self.beat_at()).into_iter().chain(answer_deadline).min();
        let event = tokio::select! {
            event = self.connection.wait(reads, wake_at) => event?,
            () = self.publishers.progress() => Event::Progress,
            finished = self.pending.next() => return self.finish(finished),
        };
        match event {
            Event::Progress if answer_deadline.is_some_and(|at| self.is_silent_beyond(at)) => {
                let seconds = UPDATE_TIMEOUT.as_secs();
                let text =
                    format!("the client did not answer a consumer update within {seconds} s");
                return Err(Failure::Interrupted(text));
            }
            Event::Progress => {}
            Event::RightsChanged => self.check_permissions()?,
            Event::Shed(offer) => {
                // The session stops reading while a frame waits.
                if offer.answer(!reads || !self.pending.is_empty()) {
                    return Err(Ending::Closed(ShedOffer::REASON.to_owned()).into());
                }
            }
            Event::Inspect(kind, reply) => {
                let mut inspection = self.subscriptions.inspect(&self.connection, kind);
                inspection.stream_publishers = self.publishers.stats();
                let _caller_gone = reply.send(inspection);
            }
        }
        Ok(())
    }

    /// Whether `deadline` has passed, and the input holds no frame that could be the answer.
    fn is_silent_beyond(&self, deadline: Instant) -> bool {
        deadline <= self.connection.now && self.connection.socket.input.is_empty()
    }

    fn write_pending(&mut self) -> Result<(), Failure> {
        if let Some(error) = self.lost_offset.get() {
            return Err(Failure::Interrupted(error.message.clone()));
        }
        let mut ended = self.publishers.advance(&mut self.connection)?;
        ended.extend(self.subscriptions.advance(&mut self.connection));
        for stream in &ended {
            self.end_stream(stream);
        }
        let read = self.subscriptions.streams().map(|stream| stream.id);
        let reachable = self.connection.client.service.check_leaders_reachable(read);
        reachable.map_err(|reason| Ending::Unavailable(reason.text))?;
        if self.beat_at().is_some_and(|at| at <= self.connection.now) {
            ServerFrame::Heartbeat.encode(&mut self.connection.output);
        }
        Ok(())
    }

    /// After half of the agreed interval, so that a late heartbeat is still in time.
    fn beat_at(&self) -> Option<Instant> {
        let Connection { socket, output, .. } = &self.connection;
        let is_idle = output.is_empty() && !socket.is_broken;
        (is_idle && !self.heartbeat.is_zero()).then(|| socket.wrote_at + self.heartbeat / 2)
    }

    async fn close(mut self: Box<Self>, failure: Failure) {
        self.subscriptions.clear();
        self.pending = Pending::default();
        match failure {
            Failure::Refused(Error { text, .. }) | Failure::Interrupted(text) => {
                self.connection.log_failure(&text);
            }
            Failure::Fatal(error) => {
                self.connection.log_failure(&error.text);
                close_frame(error).encode(&mut self.connection.output);
            }
            Failure::Left => {}
        }
        self.publishers.flush(&mut self.connection);
        self.connection.hang_up().await;
        self.publishers.finish(&mut self.connection).await;
    }
}
