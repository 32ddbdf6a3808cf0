//! The requests with which `bellwether backup` and `restore` save and restore a queue's state.

use bellwether_protocol::client::{
    BacklogRequest, BacklogResponse, BackupRequest, BackupResponse, BackupStep, KeyPosition,
    QueueOutline, QueueSummary, Request, Response, SavedCursor,
};
use bellwether_protocol::error::{BrokerAddress, ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Offset, OffsetRange, QueueId};
use bellwether_protocol::names::{CursorName, QueueName};
use bellwether_protocol::saved::SavedPage;
use bytes::Bytes;

use crate::backoff::Backoff;
use crate::client::Client;
use crate::cluster::Target;
use crate::error::{CallError, QueryError, unexpected};

/// Sends each [`BackupStep`] to one queue's leader, and repeats it across failovers.
#[derive(Clone, Debug)]
pub struct QueueBackup {
    client: Client,
    name: QueueName,
    id: QueueId,
    leader: Option<BrokerAddress>,
}

impl QueueBackup {
    /// A handle for this queue, but not for a later one of the same name.
    #[must_use]
    pub fn new(client: &Client, queue: &QueueSummary) -> QueueBackup {
        QueueBackup { client: client.clone(), name: queue.name.clone(), id: queue.id, leader: None }
    }

    /// The queue's name.
    #[must_use]
    pub fn name(&self) -> &QueueName {
        &self.name
    }

    /// Sets a stream's cursor, even beyond the messages that are restored so far. It leaves a
    /// cursor alone that a reader holds.
    ///
    /// # Errors
    /// Returns [`QueryError`], also if the stream has no room for another cursor.
    pub async fn restore_cursor(&self, name: CursorName, offset: Offset) -> Result<(), QueryError> {
        let (queue, id) = (self.name.clone(), self.id);
        let offsets = vec![(name, offset)];
        let request = BacklogRequest::StoreOffsets { queue, id, offsets, sent_ms: None };
        match self.client.call_once(Request::Backlog(request)).await? {
            Response::Backlog(BacklogResponse::Changed { messages: 0 }) => Ok(()),
            Response::Backlog(BacklogResponse::Changed { .. }) => {
                let text = format!("stream {} has no room for another cursor", self.name);
                Err(CallError::Refused(ErrorBody::not_done(ErrorCode::LimitReached, text)).into())
            }
            other => Err(unexpected(&other).into()),
        }
    }

    /// See [`BackupStep::Outline`].
    pub async fn outline(&mut self) -> Result<QueueOutline, QueryError> {
        self.call_for_outline(BackupStep::Outline).await
    }

    /// See [`BackupStep::BeginCut`].
    pub async fn begin_cut(&mut self, holder: u64) -> Result<QueueOutline, QueryError> {
        self.call_for_outline(BackupStep::BeginCut(holder)).await
    }

    /// See [`BackupStep::EndCut`].
    pub async fn end_cut(&mut self, holder: u64) -> Result<QueueOutline, QueryError> {
        self.call_for_outline(BackupStep::EndCut(holder)).await
    }

    /// Pauses the queue, and waits for the transfers under way, which the broker times out.
    pub async fn pause(&mut self, holder: u64) -> Result<(), QueryError> {
        let mut backoff = Backoff::default();
        loop {
            match self.call(BackupStep::Pause(holder)).await? {
                BackupResponse::Paused { is_quiet: true } => return Ok(()),
                BackupResponse::Paused { is_quiet: false } => {
                    tokio::time::sleep(backoff.next()).await
                }
                other => return Err(mismatch(other)),
            }
        }
    }

    /// See [`BackupStep::Renew`].
    pub async fn renew(&mut self, holder: u64) -> Result<(), QueryError> {
        self.call(BackupStep::Renew(holder)).await.map(drop)
    }

    /// See [`BackupStep::Resume`].
    pub async fn resume(&mut self, holder: u64) -> Result<(), QueryError> {
        self.call(BackupStep::Resume(holder)).await.map(drop)
    }

    /// See [`BackupStep::Export`].
    pub async fn export(
        &mut self,
        in_transfer: bool,
        within: OffsetRange,
    ) -> Result<SavedPage, QueryError> {
        self.call_for_page(BackupStep::Export { in_transfer, within }, within).await
    }

    /// See [`BackupStep::ExportCut`].
    pub async fn export_cut(
        &mut self,
        holder: u64,
        within: OffsetRange,
    ) -> Result<SavedPage, QueryError> {
        self.call_for_page(BackupStep::ExportCut { holder, within }, within).await
    }

    /// See [`BackupStep::PrepareStream`].
    pub async fn prepare_stream(
        &mut self,
        first: Offset,
        cursors: Vec<SavedCursor>,
    ) -> Result<(), QueryError> {
        self.call(BackupStep::PrepareStream { first, cursors }).await.map(drop)
    }

    /// The number of messages that the queue has from this restore.
    pub async fn imported(&mut self, restore: u64) -> Result<u64, QueryError> {
        self.import(restore, 0, false, SavedPage::default()).await
    }

    /// See [`BackupStep::Import`].
    pub async fn import(
        &mut self,
        restore: u64,
        stored: u64,
        keeps_offsets: bool,
        page: SavedPage,
    ) -> Result<u64, QueryError> {
        match self.call(BackupStep::Import { restore, stored, keeps_offsets, page }).await? {
            BackupResponse::Imported(stored) => Ok(stored),
            other => Err(mismatch(other)),
        }
    }

    /// All pages of [`BackupStep::ExportKeys`] that are not empty.
    pub async fn export_keys(&mut self) -> Result<Vec<Bytes>, QueryError> {
        self.export_keys_from(KeyPosition::default()).await
    }

    /// The log offset below which the queue's current keys lie.
    pub async fn keys_end(&mut self) -> Result<Offset, QueryError> {
        let (_, next) = self.export_key_page(KeyPosition::default()).await?;
        Ok(next.and_then(|next| next.keys).map_or(Offset(0), |(_, end)| end))
    }

    /// One page of [`BackupStep::ExportKeys`], which may be empty, and where the next one starts.
    pub async fn export_key_page(
        &mut self,
        from: KeyPosition,
    ) -> Result<(Bytes, Option<KeyPosition>), QueryError> {
        match self.call(BackupStep::ExportKeys { from }).await? {
            BackupResponse::Keys { page, next } => Ok((page, next)),
            other => Err(mismatch(other)),
        }
    }

    /// The pages of the publishing ids, without the keys.
    pub async fn export_publishing_ids(&mut self) -> Result<Vec<Bytes>, QueryError> {
        let from = KeyPosition { keys: Some((Offset(0), Offset(0))), names_from: 0 };
        self.export_keys_from(from).await
    }

    /// The pages from `start` on that are not empty.
    pub async fn export_keys_from(&mut self, start: KeyPosition) -> Result<Vec<Bytes>, QueryError> {
        let mut pages = Vec::new();
        let mut position = Some(start);
        while let Some(from) = position {
            let (page, next) = self.export_key_page(from).await?;
            if !page.is_empty() {
                pages.push(page);
            }
            position = next;
        }
        Ok(pages)
    }

    /// See [`BackupStep::ImportKeys`].
    pub async fn import_keys(&mut self, page: Bytes) -> Result<(), QueryError> {
        match self.call(BackupStep::ImportKeys { page }).await? {
            BackupResponse::Done => Ok(()),
            other => Err(mismatch(other)),
        }
    }

    async fn call_for_outline(&mut self, step: BackupStep) -> Result<QueueOutline, QueryError> {
        match self.call(step).await? {
            BackupResponse::Outline(outline) => Ok(outline),
            other => Err(mismatch(other)),
        }
    }

    async fn call_for_page(
        &mut self,
        step: BackupStep,
        within: OffsetRange,
    ) -> Result<SavedPage, QueryError> {
        if within.first >= within.end {
            return Ok(SavedPage::default());
        }
        match self.call(step).await? {
            BackupResponse::Page(page) => Ok(page),
            other => Err(mismatch(other)),
        }
    }

    async fn call(&mut self, step: BackupStep) -> Result<BackupResponse, QueryError> {
        let request = Box::new(BackupRequest { queue: self.name.clone(), id: self.id, step });
        let at = self.leader.take().map_or(Target::Anywhere, Target::Broker);
        let found = self.client.call_at(Request::Backup(request), at).await?;
        self.leader = Some(found.link.broker_address());
        match found.response {
            Response::Backup(response) => Ok(*response),
            other => Err(unexpected(&other).into()),
        }
    }
}

fn mismatch(response: BackupResponse) -> QueryError {
    unexpected(&Response::Backup(Box::new(response))).into()
}
