//! A client for an application's unit tests. It talks to a mock in the same process, which records
//! what the code under test publishes and answers its requests.

mod connection;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::{fmt, io};

use bellwether_protocol::client::{LoginData, LoginStart, PLAIN};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::BrokerId;
use futures::future::BoxFuture;
use parking_lot::Mutex;

use crate::consumer::StepTarget;
use crate::dialer::{Dialed, Dialer};
use crate::{Client, Delivery, Message, MockOutcome};

const BROKER: BrokerId = BrokerId(1);
const PIPE_BYTES: usize = 64 * 1024;

type Responder = Arc<dyn Fn(&Delivery) -> Message + Send + Sync>;

/// The other end of a [`Client::mock`].
#[derive(Clone, Default)]
pub struct MockBroker(Arc<Mutex<Script>>);

#[derive(Default)]
struct Script {
    published: Vec<Message>,
    /// By queue.
    responders: HashMap<String, Responder>,
    refused_keys: HashSet<String>,
}

/// # Testing
impl Client {
    /// A client for a unit test, which needs no broker. Its producers and [requests](Self::request)
    /// work, and so do the steps of a [`MockBroker::delivery`]. Every other operation fails.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use bellwether_client::{Client, Message};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let (client, broker) = Client::mock().await;
    /// broker.reply_to("prices", |_request| Message::new("12.40"));
    ///
    /// let price = client.request("prices", "apples", Duration::from_secs(1)).await?;
    /// let invoices = client.producer().to_queue("invoices").start().await?;
    /// invoices.send_and_confirm(price.body().clone()).await?;
    ///
    /// assert_eq!(broker.published_to("invoices")[0].body(), "12.40");
    /// # Ok(()) }
    /// ```
    pub async fn mock() -> (Client, MockBroker) {
        let broker = MockBroker::default();
        let client = Client::builder().connect_through(Arc::new(broker.clone())).await;
        (client.expect("the mock accepts every connection"), broker)
    }
}

impl MockBroker {
    /// Like [`Delivery::mock`], but the messages of its [step](Delivery::finish) count as
    /// [`published`](Self::published), and can be [refused](Self::refuse).
    pub fn delivery(&self, message: impl Into<Message>) -> (Delivery, MockOutcome) {
        let (delivery, outcome) = Delivery::mock(message);
        outcome.send_steps_to(Arc::new(self.clone()));
        (delivery, outcome)
    }

    /// The messages and requests that the mock has confirmed, in order, as deliveries from which
    /// to read them.
    #[must_use]
    pub fn published(&self) -> Vec<Delivery> {
        let published = self.0.lock().published.clone();
        published.into_iter().map(|message| Delivery::mock(message).0).collect()
    }

    /// Those of the [`published`](Self::published) messages that have this routing key. A message
    /// to a queue has the queue's name as its key.
    #[must_use]
    pub fn published_to(&self, routing_key: &str) -> Vec<Delivery> {
        let mut published = self.published();
        published.retain(|message| message.routing_key() == routing_key);
        published
    }

    /// Answers each request to `queue` with what `respond` returns. Other requests get no reply.
    pub fn reply_to(
        &self,
        queue: impl Into<String>,
        respond: impl Fn(&Delivery) -> Message + Send + Sync + 'static,
    ) {
        self.0.lock().responders.insert(queue.into(), Arc::new(respond));
    }

    /// Fails the later messages and requests with this routing key as not done, as for a user
    /// without permission.
    pub fn refuse(&self, routing_key: impl Into<String>) {
        self.0.lock().refused_keys.insert(routing_key.into());
    }
}

impl Script {
    fn check_key(&self, routing_key: &str) -> Result<(), ErrorBody> {
        if self.refused_keys.contains(routing_key) {
            let text = format!("the mock refuses messages to {routing_key}");
            return Err(ErrorBody::not_done(ErrorCode::AccessRefused, text));
        }
        Ok(())
    }
}

impl StepTarget for MockBroker {
    fn publish_all(&self, messages: &[Message]) -> Result<(), ErrorBody> {
        let mut script = self.0.lock();
        for key in messages.iter().filter_map(|message| message.routing_key.as_ref()) {
            script.check_key(key.as_str())?;
        }
        script.published.extend_from_slice(messages);
        Ok(())
    }
}

impl fmt::Debug for MockBroker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MockBroker({} messages)", self.0.lock().published.len())
    }
}

impl Dialer for MockBroker {
    fn home(&self) -> BrokerId {
        BROKER
    }

    fn dial(&self, _: BrokerId) -> BoxFuture<'_, io::Result<Dialed>> {
        let (near, far) = tokio::io::duplex(PIPE_BYTES);
        tokio::spawn(connection::serve(self.clone(), far));
        let initial_response = LoginData::from(String::new());
        let login = LoginStart { mechanism: PLAIN.to_owned(), initial_response };
        Box::pin(std::future::ready(Ok(Dialed { stream: Box::new(near), login })))
    }
}
