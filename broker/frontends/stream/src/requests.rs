//! The frames of an open connection that may wait for another broker: requests, stored offsets and
//! the answers of single active consumers.

use std::time::Duration;

use bellwether_frontends_common::errors::queue_name;
use bellwether_frontends_common::login::parse_plain;
use bellwether_protocol::names::CursorName;
use bellwether_protocol::stream::StreamPosition;
use bellwether_stream::{Answer, Code, CommandVersions, Request, ServerFrame, key};
use futures::future::{BoxFuture, FutureExt, TryFutureExt};
use tokio::time::{Instant, sleep, timeout};

use crate::failure::Failure;
use crate::pending::{Effect, Finished, Success};
use crate::publishers::Declaration;
use crate::reader::Reader;
use crate::session::Session;
use crate::streams::{self, Stream};
use crate::subscription::{Options, Subscription};

/// The codes that do not say what was wrong, so that the log has to.
const VAGUE_CODES: [Code; 3] =
    [Code::PRECONDITION_FAILED, Code::INTERNAL_ERROR, Code::STREAM_UNAVAILABLE];

/// How long a request waits for its stream. Most clients give up after 10 s.
const REFUSE_AFTER: Duration = Duration::from_secs(5);
/// How long a create or a delete may take before its outcome is reported as unknown.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a query that must not be refused is repeated, and how often.
const QUERY_TIMEOUT: Duration = Duration::from_mins(1);
const QUERY_RETRY_DELAY: Duration = Duration::from_millis(500);

type Operation = BoxFuture<'static, Result<Success, Failure>>;

impl Session {
    pub async fn start_request(
        &mut self,
        correlation: u32,
        request: Request,
        frame_bytes: usize,
    ) -> Result<(), Failure> {
        let (key, effect) = (request.key(), Effect::of(&request));
        let finished = move |result| Finished::Request { key, correlation, result };
        match self.operation_for(request).await {
            Ok(operation) => self.start((effect, frame_bytes), operation.map(finished).boxed()),
            Err(failure) => self.finish(finished(Err(failure))),
        }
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
        let client = self.connection.client.clone();
        client.admission.consume_queue(&queue_name(&stream)?)?;
        let find = async move { Stream::find(&client, &stream).await };
        let stream = match self.drive(find.boxed()).await {
            Err(Failure::Refused(_)) => return Ok(()),
            found => found?,
        };
        let name = CursorName::new(name)?;
        Ok(self.connection.client.store_offset(stream.key(), name, offset, &self.on_lost_offset)?)
    }

    /// Handles the answer to a `ConsumerUpdate`. Its subscription may have ended meanwhile.
    pub fn start_update(
        &mut self,
        correlation: u32,
        start: Option<StreamPosition>,
    ) -> Result<(), Failure> {
        let Some(subscription) = self.subscriptions.awaiting(correlation) else { return Ok(()) };
        let client = self.connection.client.clone();
        let stream = subscription.stream().clone();
        let Some(attach) = subscription.answer_update(client, start, self.connection.waker())
        else {
            return Ok(());
        };
        let finished = move |result| Finished::Update { correlation, stream, result };
        self.start((Effect::None, 0), attach.map(finished).boxed())
    }

    pub fn finish(&mut self, finished: Finished) -> Result<(), Failure> {
        match finished {
            Finished::Request { key, correlation, result } => {
                let result = result.and_then(|success| self.apply(success));
                self.respond(key, correlation, result)
            }
            Finished::Update { correlation, stream, result } => {
                self.finish_update(correlation, &stream, result)
            }
        }
    }

    fn start(
        &mut self,
        about: (Effect, usize),
        operation: BoxFuture<'static, Finished>,
    ) -> Result<(), Failure> {
        self.pending.start(about, operation).map_or(Ok(()), |finished| self.finish(finished))
    }

    async fn operation_for(&mut self, request: Request) -> Result<Operation, Failure> {
        let client = self.connection.client.clone();
        Ok(match request {
            Request::Create { stream, arguments } => {
                change(streams::create(client, stream, arguments))
            }
            Request::Delete { stream } => change(streams::delete(client, stream)),
            Request::CreateSuperStream { super_stream, partitions, keys, arguments } => {
                change(streams::create_super(client, super_stream, (partitions, keys), arguments))
            }
            Request::DeleteSuperStream { super_stream } => {
                change(streams::delete_super(client, super_stream))
            }
            Request::QuerySequence { name, stream } => {
                unrefused(move || streams::last_id(client.clone(), name.clone(), stream.clone()))
            }
            Request::QueryOffset { name, stream } => {
                unrefused(move || streams::offset(client.clone(), name.clone(), stream.clone()))
            }
            Request::StreamStats { stream } => {
                soon(streams::statistics(client, stream).map_ok(Success::Answer))
            }
            Request::Partitions { super_stream } => {
                soon(streams::partitions(client, super_stream).map_ok(Success::Answer))
            }
            Request::Route { routing_key, super_stream } => {
                soon(streams::route(client, super_stream, routing_key).map_ok(Success::Answer))
            }
            Request::Metadata { streams } => {
                let directory = self.directory.clone();
                async move { Ok(Success::Answer(directory.look_up(&client, streams).await)) }
                    .boxed()
            }
            Request::DeclarePublisher { publisher, name, stream } => {
                let load =
                    Declaration::load(client, (publisher, name), stream, self.connection.waker());
                soon(load.map_ok(|declaration| Success::Declare(Box::new(declaration))))
            }
            Request::Subscribe { subscription: id, stream, start, credit, properties } => {
                self.subscriptions.admit(id, &self.connection)?;
                let (start, wants_committed) = (start.unwrap_or_default(), self.wants_committed);
                let options = Options { id, stream, start, credit, properties, wants_committed };
                let open = Subscription::open(client, options, self.connection.waker());
                soon(
                    open.map_ok(move |subscription| Success::Subscribe(id, Box::new(subscription))),
                )
            }
            other => {
                let answer = self.change_session(other).await?;
                std::future::ready(Ok(Success::Answer(answer))).boxed()
            }
        })
    }

    async fn change_session(&mut self, request: Request) -> Result<Answer, Failure> {
        match request {
            Request::DeletePublisher { publisher } => self.publishers.delete(publisher)?,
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
                self.check_permissions()?;
            }
            Request::Close { .. } => {}
            _ => return Err(Failure::refused(Code::PRECONDITION_FAILED, "the handshake is over")),
        }
        Ok(Answer::Empty)
    }

    fn apply(&mut self, success: Success) -> Result<Answer, Failure> {
        match success {
            Success::Answer(answer) => return Ok(answer),
            Success::Declare(declaration) => {
                self.publishers.declare(*declaration, &self.connection)?
            }
            Success::Subscribe(id, subscription) => {
                self.subscriptions.admit(id, &self.connection)?;
                self.subscriptions.insert(id, subscription, &self.connection);
            }
        }
        // The user may have changed while the request waited.
        self.check_permissions().map(|()| Answer::Empty)
    }

    fn respond(
        &mut self,
        key: u16,
        correlation: u32,
        result: Result<Answer, Failure>,
    ) -> Result<(), Failure> {
        let (result, ending) = match result {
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

    fn finish_update(
        &mut self,
        correlation: u32,
        stream: &Stream,
        result: Result<Reader, Failure>,
    ) -> Result<(), Failure> {
        let Some(subscription) = self.subscriptions.awaiting(correlation) else { return Ok(()) };
        match result {
            Ok(reader) => subscription.activate(reader),
            Err(Failure::Refused(error)) => {
                self.connection.log_refusal(&error.text);
                self.end_stream(stream);
            }
            Err(ending) => return Err(ending),
        }
        Ok(())
    }
}

/// Gives up an operation that cannot finish soon.
fn soon(operation: impl Future<Output = Result<Success, Failure>> + Send + 'static) -> Operation {
    Box::pin(async move {
        timeout(REFUSE_AFTER, operation).await.unwrap_or_else(|_elapsed| {
            let text = format!("the stream was unavailable for {REFUSE_AFTER:?}");
            Err(Failure::refused(Code::STREAM_UNAVAILABLE, text))
        })
    })
}

/// Runs a create or a delete as a task, so that neither a timeout nor a disconnect leaves it half
/// done.
fn change(operation: impl Future<Output = Result<Answer, Failure>> + Send + 'static) -> Operation {
    let task = tokio::spawn(operation);
    Box::pin(async move {
        let text = match timeout(CHANGE_TIMEOUT, task).await {
            Ok(Ok(result)) => return result.map(Success::Answer),
            Ok(Err(error)) => error.to_string(),
            Err(_elapsed) => {
                format!("a change has not finished within {CHANGE_TIMEOUT:?}, and goes on")
            }
        };
        Err(Failure::refused(Code::INTERNAL_ERROR, text))
    })
}

/// Repeats a query until its answer is certain, or ends the socket. The Java client takes any
/// refusal for "nothing is stored", and would reuse ids or skip messages.
fn unrefused<Query>(query: impl Fn() -> Query + Send + 'static) -> Operation
where
    Query: Future<Output = Result<Answer, Failure>> + Send,
{
    let deadline = Instant::now() + QUERY_TIMEOUT;
    Box::pin(async move {
        loop {
            let attempt = query();
            let error = match attempt.await {
                Err(Failure::Refused(error)) if !streams::is_certain(error.code) => error,
                result => return result.map(Success::Answer),
            };
            if Instant::now() >= deadline {
                return Err(Failure::Interrupted(error.text));
            }
            sleep(QUERY_RETRY_DELAY).await;
        }
    })
}
