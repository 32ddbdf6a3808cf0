//! Carries questions about web UI sessions between the brokers' HTTP services.

use std::sync::Weak;
use std::time::Duration;

use async_trait::async_trait;
use bellwether_protocol::client::stats::{ReportRequest, StatsRequest, StatsResponse};
use bellwether_protocol::client::{LoginData, Request, Response};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::BrokerId;
use bytes::Bytes;
use tokio::time::timeout;

use super::Statistics;

/// Longer than for a report, because the other broker may have to ask an identity provider.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// The sessions that began on this broker.
#[async_trait]
pub trait UiSessions: Send + Sync {
    async fn answer(&self, question: &[u8]) -> String;
}

impl Statistics {
    pub fn set_ui_sessions(&self, sessions: Weak<dyn UiSessions>) {
        self.ui_sessions.get_or_init(|| sessions);
    }

    /// Asks the HTTP service of another broker. `None` if that broker is not live.
    ///
    /// # Errors
    /// Why a live broker gave no answer.
    pub async fn ask_ui_sessions(
        &self,
        broker: BrokerId,
        question: String,
    ) -> Result<Option<Bytes>, String> {
        let Some(record) = self.sources.catalog.members().remove(&broker).flatten() else {
            return Ok(None);
        };
        let request = StatsRequest::Report(ReportRequest::UiSession(question.into()));
        let asked = self.peers.relay().ask(record.incarnation, Request::Stats(request));
        match timeout(ANSWER_TIMEOUT, asked).await {
            Ok(Ok(Response::Stats(StatsResponse::UiSession(answer)))) => Ok(Some(answer.0)),
            Ok(Ok(_)) => Err("an unexpected response".to_owned()),
            Ok(Err(error)) => Err(error.message),
            Err(_elapsed) => Err(format!("no response within {} s", ANSWER_TIMEOUT.as_secs())),
        }
    }

    pub(super) async fn answer_ui_session(&self, question: &[u8]) -> Result<LoginData, ErrorBody> {
        let Some(sessions) = self.ui_sessions.get().and_then(Weak::upgrade) else {
            return Err(ErrorBody::not_done(ErrorCode::NotAllowed, "no HTTP port is open"));
        };
        Ok(sessions.answer(question).await.into())
    }
}
