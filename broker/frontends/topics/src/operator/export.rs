//! An export in progress: a snapshot of one moment, followed by its messages as they are read from
//! the log. A pin keeps those records from being trimmed meanwhile.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_protocol::client::SnapshotPart;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_topics::{Command, Machine, PIN_MS, Published, export};
use bytes::{Buf, Bytes, BytesMut};

use super::transfers::stale;
use crate::hub::Hub;
use crate::{contents, unavailable};

const RENEW_PIN_AFTER: Duration = Duration::from_millis(PIN_MS / 4);

pub(super) struct Export {
    hub: Arc<Hub>,
    /// The bytes from the last requested offset on, because that request may be repeated.
    buffer: BytesMut,
    offset: u64,
    unread: Box<dyn Iterator<Item = Published> + Send + Sync>,
    /// More than the unread messages will add.
    unread_bytes: u64,
    /// The pin's offset and when it was last renewed. A log that stores nothing has no pin.
    pin: Option<(u64, Instant)>,
}

impl Export {
    /// Exports everything that was confirmed before the call.
    pub async fn pinned(hub: Arc<Hub>) -> Result<Export, ErrorBody> {
        let from = hub.machine().needed_from();
        let uses_disk = hub.machine().uses_disk();
        let command = if uses_disk { Command::Pin(from) } else { Command::Tick };
        let pin = uses_disk.then(|| (from, Instant::now()));
        hub.commands.ask(&command).await?;
        Ok(Export { pin, ..Export::of(hub).await? })
    }

    /// Exports the state that the hub has.
    pub async fn of(hub: Arc<Hub>) -> Result<Export, ErrorBody> {
        let begin = |machine: &Machine| {
            let bytes: u64 = machine.messages_in_log().map(|message| message.bytes()).sum();
            (export::begin(machine), machine.messages_in_log(), bytes)
        };
        let (buffer, unread, unread_bytes) = hub.read_paused(begin).await?;
        // A closed hub has an empty state, which must not pass for the real one.
        if hub.commands.is_closed() {
            return Err(unavailable());
        }
        Ok(Export { hub, buffer, offset: 0, unread: Box::new(unread), unread_bytes, pin: None })
    }

    /// The part's `total` is an upper bound until the last message is read.
    pub async fn part(
        &mut self,
        id: u64,
        offset: u64,
        bytes_max: usize,
    ) -> Result<SnapshotPart, ErrorBody> {
        let received = offset.checked_sub(self.offset).filter(|it| *it <= self.buffer.len() as u64);
        self.buffer.advance(received.ok_or_else(stale)? as usize);
        self.offset = offset;
        if let Some((from, renewed_at)) = &mut self.pin
            && renewed_at.elapsed() >= RENEW_PIN_AFTER
        {
            self.hub.commands.tell(&Command::Pin(*from));
            *renewed_at = Instant::now();
        }
        while self.buffer.len() < bytes_max && self.unread_bytes > 0 {
            self.read_messages().await?;
        }
        let bytes = Bytes::copy_from_slice(&self.buffer[..self.buffer.len().min(bytes_max)]);
        let total = offset + self.buffer.len() as u64 + self.unread_bytes;
        Ok(SnapshotPart { id, total, offset, bytes })
    }

    /// Leaves out only the messages that a salvage has lost.
    async fn read_messages(&mut self) -> Result<(), ErrorBody> {
        for (message, content) in
            contents::read(&self.hub, contents::page(&mut self.unread)).await?
        {
            self.unread_bytes -= message.bytes();
            match content {
                Some(content) => export::put_message(&mut self.buffer, message.id, &content),
                None => self.check_is_lost(message).await?,
            }
        }
        Ok(())
    }

    async fn check_is_lost(&self, message: Published) -> Result<(), ErrorBody> {
        let Some(place) = message.place() else { return Ok(()) };
        if !contents::is_trimmed(&self.hub, place.offset).await? {
            return Ok(());
        }
        // No trim passes a place that the current state still has.
        if self.pin.is_some() {
            self.hub.commands.ask(&Command::Tick).await?;
        }
        let current = self.hub.machine().message(message.id).and_then(|it| it.place());
        if self.pin.is_some() && current == Some(place) {
            return Ok(());
        }
        let text = "the topic log was trimmed during the backup; try again";
        Err(ErrorBody::not_done(ErrorCode::Stale, text))
    }
}
