//! The frames of an open connection that may wait for another broker: requests, stored offsets and
//! the answers of single active consumers.

use bellwether_frontends::common::errors::queue_name;
use bellwether_frontends::common::login::parse_plain;
use bellwether_protocol::names::CursorName;
use bellwether_protocol::stream::StreamPosition;
use bellwether_stream::{Answer, Code, CommandVersions, Request, ServerFrame, key};
use futures::FutureExt;

use crate::failure::Failure;
use crate::reader::Reader;
use crate::session::Session;
use crate::streams::{self, Stream};
use crate::subscription::{Options, Subscription};

/// The codes that do not say what was wrong, so that the log has to.
const VAGUE_CODES: [Code; 3] =
    [Code::PRECONDITION_FAILED, Code::INTERNAL_ERROR, Code::STREAM_UNAVAILABLE];

impl Session {
    pub async fn respond(&mut self, correlation: u32, request: Request) -> Result<(), Failure> {
        let key = request.key();
        let (result, ending) = match self.execute(request).await {
            Ok(answer) => (Ok(answer), (key == key::CLOSE).then_some(Failure::Left)),
            Err(Failure::Refused(error)) => {
                if VAGUE_CODES.contains(&error.code) {
                    self.connection.log_refusal(&error.text);
                }
                (Err(error.code), None)
            }
            Err(ending) if key == key::SASL_AUTHENTICATE => {
                (Err(Code::AUTHENTICATION_FAILED), Some(ending))
            }
            Err(ending) => return Err(ending),
        };
        ServerFrame::response(key, correlation, result).encode(&mut self.connection.output);
        ending.map_or(Ok(()), Err)
    }

    /// Consumers store offsets as they close, also without a name or after their stream's deletion.
    /// Nobody can ask for those.
    pub async fn store_offset(
        &mut self,
        name: String,
        stream: String,
        offset: u64,
    ) -> Result<(), Failure> {
        if name.is_empty() {
            self.connection.log_refusal("an offset cannot be stored without a consumer name");
            return Ok(());
        }
        let stream = match self.find(stream).await {
            Err(Failure::Refused(_)) => return Ok(()),
            found => found?,
        };
        let client = &self.connection.client;
        Ok(client.store_offset(
            stream.key(),
            CursorName::new(name)?,
            offset,
            &self.on_lost_offset,
        )?)
    }

    /// Handles the answer to a `ConsumerUpdate`. Its subscription may have ended meanwhile.
    pub async fn finish_update(
        &mut self,
        correlation: u32,
        start: Option<StreamPosition>,
    ) -> Result<(), Failure> {
        let Some(subscription) = self.subscriptions.awaiting(correlation) else { return Ok(()) };
        let Some(terms) = subscription.terms_after_update(start) else {
            subscription.finish_update(None);
            return Ok(());
        };
        let stream = subscription.stream().clone();
        let client = self.connection.client.clone();
        let attach = Reader::attach(client, stream.clone(), terms, self.connection.waker());
        match self.drive(attach.boxed()).await {
            Ok(reader) => {
                if let Some(subscription) = self.subscriptions.awaiting(correlation) {
                    subscription.finish_update(Some(reader));
                }
            }
            Err(Failure::Refused(error)) => {
                self.connection.log_refusal(&error.text);
                self.end_stream(&stream);
            }
            Err(ending) => return Err(ending),
        }
        Ok(())
    }

    async fn execute(&mut self, request: Request) -> Result<Answer, Failure> {
        let client = self.connection.client.clone();
        let operation = match request {
            Request::Create { stream, arguments } => {
                streams::create(client, stream, arguments).boxed()
            }
            Request::Delete { stream } => streams::delete(client, stream).boxed(),
            Request::StreamStats { stream } => streams::statistics(client, stream).boxed(),
            Request::QuerySequence { name, stream } => {
                streams::last_id(client, name, stream).boxed()
            }
            Request::QueryOffset { name, stream } => streams::offset(client, name, stream).boxed(),
            Request::CreateSuperStream { super_stream, partitions, keys, arguments } => {
                streams::create_super(client, super_stream, (partitions, keys), arguments).boxed()
            }
            Request::DeleteSuperStream { super_stream } => {
                streams::delete_super(client, super_stream).boxed()
            }
            Request::Partitions { super_stream } => {
                streams::partitions(client, super_stream, None).boxed()
            }
            Request::Route { routing_key, super_stream } => {
                streams::partitions(client, super_stream, Some(routing_key)).boxed()
            }
            Request::Metadata { streams } => {
                let directory = self.directory.clone();
                async move { Ok(directory.look_up(&client, streams).await) }.boxed()
            }
            other => return self.change_session(other).await,
        };
        self.drive(operation).await
    }

    async fn change_session(&mut self, request: Request) -> Result<Answer, Failure> {
        match request {
            Request::DeclarePublisher { publisher, name, stream } => {
                let permit = self.connection.client.admission.stream(&queue_name(&stream)?)?;
                let stream = self.find(stream).await?;
                self.publishers.declare((publisher, &name), stream, permit, &self.connection)?;
            }
            Request::DeletePublisher { publisher } => self.publishers.delete(publisher)?,
            Request::Subscribe { subscription, stream, start, credit, properties } => {
                let start = start.unwrap_or_default();
                let wants_committed = self.wants_committed;
                let options = Options { stream, start, credit, properties, wants_committed };
                self.subscribe(subscription, options).await?;
            }
            Request::Unsubscribe { subscription } => self.subscriptions.remove(subscription)?,
            Request::CommandVersions { versions } => {
                self.wants_committed |=
                    versions.iter().any(|it| it.key == key::DELIVER && it.max > 1);
                return Ok(Answer::Versions(CommandVersions::supported()));
            }
            // The Java client repeats the handshake before it renews a token.
            Request::SaslHandshake => return Ok(Answer::Names(vec!["PLAIN".to_owned()])),
            Request::SaslAuthenticate { response, .. } => {
                let malformed = || Failure::refused(Code::AUTHENTICATION_FAILED, "it is not PLAIN");
                let (_, secret) = parse_plain(&response).ok_or_else(malformed)?;
                Box::pin(self.connection.renew_login(&secret)).await?;
            }
            Request::Close { .. } => {}
            _ => return Err(Failure::refused(Code::PRECONDITION_FAILED, "the handshake is over")),
        }
        // The user may have changed while the request waited.
        self.check_permissions().map(|()| Answer::Empty)
    }

    async fn subscribe(&mut self, id: u8, options: Options) -> Result<(), Failure> {
        self.subscriptions.admit(id, &self.connection)?;
        let client = self.connection.client.clone();
        let open = Subscription::open(client, options, self.connection.waker());
        let subscription = self.drive(open.boxed()).await?;
        self.subscriptions.insert(id, subscription, &self.connection);
        Ok(())
    }

    async fn find(&mut self, name: String) -> Result<Stream, Failure> {
        let client = self.connection.client.clone();
        self.drive(async move { Stream::find(&client, &name).await }.boxed()).await
    }
}
