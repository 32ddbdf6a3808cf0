//! The offset of a stream's newest message, which the second version of `Deliver` carries so that a
//! consumer can tell its lag. It is refreshed in the background while chunks flow.

use std::time::{Duration, Instant};

use bellwether_frontends_common::Connection;
use bellwether_frontends_common::topology::Client;
use bellwether_protocol::error::ErrorBody;
use futures::future::{FutureExt, RemoteHandle};

use crate::streams::Stream;

const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

pub struct Committed {
    offset: u64,
    asked_at: Instant,
    /// Dropping it cancels the request.
    refresh: Option<RemoteHandle<Result<u64, ErrorBody>>>,
}

impl Committed {
    /// `end` is the offset of the stream's next message.
    pub fn new(end: u64) -> Committed {
        Committed { offset: end.saturating_sub(1), asked_at: Instant::now(), refresh: None }
    }

    pub fn offset(&mut self) -> u64 {
        if let Some(answer) = self.refresh.as_mut().and_then(FutureExt::now_or_never) {
            self.refresh = None;
            // The reader reports a stream that has failed, and the old offset remains committed.
            self.offset = answer.unwrap_or(self.offset);
        }
        self.offset
    }

    pub fn refresh_if_due(&mut self, stream: &Stream, connection: &Connection) {
        if self.refresh.is_none() && connection.now >= self.asked_at + REFRESH_INTERVAL {
            let (task, answer) = ask(connection.client.clone(), stream.clone()).remote_handle();
            tokio::spawn(task);
            self.asked_at = connection.now;
            self.refresh = Some(answer);
        }
    }
}

async fn ask(client: Client, stream: Stream) -> Result<u64, ErrorBody> {
    Ok(client.describe_stream(stream.key(), None).await?.end.saturating_sub(1))
}
