//! Access to the cluster, and a snapshot of one virtual host's definitions.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_client::admin::{ManageError, PolicyDetails};
use bellwether_client::{
    Binding, Client, Destination, ExchangeName, PolicyName, QueryError, QueueName, VirtualHost,
};

use crate::steps::Present;
use crate::{Exchange, Queue};

/// Opens clients that act as the user who imports or exports.
pub trait Cluster: Sync {
    /// # Errors
    /// A description of why there is no client.
    fn client(&self, host: &VirtualHost) -> impl Future<Output = Result<Client, String>> + Send;

    /// Like [`Cluster::client`], for a client that is needed only once.
    ///
    /// # Errors
    /// A description of why there is no client.
    fn passing_client(
        &self,
        host: &VirtualHost,
    ) -> impl Future<Output = Result<Client, String>> + Send {
        self.client(host)
    }
}

/// Why an import or an export failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The definitions conflict with the cluster, or it would refuse them. Nothing was changed.
    #[error("{0}")]
    Refused(String),
    /// The cluster could not be read. Nothing was changed.
    #[error("{0}")]
    Unreadable(String),
    /// The import stopped partway. Running it again continues it.
    #[error("the import stopped after {done} of {total} changes: {why}\nRun it again to continue.")]
    Incomplete {
        done: usize,
        total: usize,
        why: String,
        /// Whether the change that failed may have taken effect.
        is_unknown: bool,
    },
}

impl From<QueryError> for Error {
    fn from(error: QueryError) -> Error {
        Error::Unreadable(error.to_string())
    }
}

impl From<ManageError> for Error {
    fn from(error: ManageError) -> Error {
        match error {
            ManageError::Unavailable { .. } | ManageError::Unknown { .. } | ManageError::Closed => {
                Error::Unreadable(error.to_string())
            }
            _ => Error::Refused(error.to_string()),
        }
    }
}

/// The definitions of one virtual host. Exclusive queues are not among them.
#[derive(Default)]
pub(crate) struct Snapshot {
    pub policies: BTreeMap<PolicyName, PolicyDetails>,
    pub exchanges: BTreeMap<ExchangeName, Exchange>,
    pub queues: BTreeMap<QueueName, Queue>,
    pub bindings: BTreeSet<Binding>,
    /// The exchanges and queues that were declared over AMQP, and so have a `durable` flag.
    pub declared: BTreeSet<Destination>,
}

impl Snapshot {
    pub async fn read(client: &Client) -> Result<Snapshot, Error> {
        let (exchanges, queues) = (client.exchanges().await?, client.definitions().await?);
        let declarations: BTreeMap<_, _> = client.amqp_declarations().await?.into_iter().collect();
        let mut snapshot = Snapshot::default();
        for found in exchanges.into_iter().filter(|found| !found.name.is_default()) {
            let declaration = declarations.get(&Destination::Exchange(found.name.clone()));
            let exchange = Exchange::existing(found.name.clone(), found.options, declaration);
            snapshot.exchanges.insert(found.name, exchange);
        }
        let mut updated = match queues.is_empty() {
            true => BTreeMap::new(),
            false => crate::updates::read(client).await?,
        };
        for (name, options) in queues {
            let declaration = declarations.get(&Destination::Queue(name.clone()));
            let mut queue = Queue::existing(name.clone(), options, declaration);
            queue.earlier_values = updated.remove(&name).unwrap_or_default();
            snapshot.queues.insert(name, queue);
        }
        let policies = client.policy_details().await?.into_iter();
        snapshot.policies = policies.map(|found| (found.policy.name.clone(), found)).collect();
        snapshot.bindings = client.bindings(None).await?.into_iter().collect();
        snapshot.declared = declarations.into_keys().collect();
        Ok(snapshot)
    }

    pub fn present(&self) -> Present {
        let mut exchanges = BTreeMap::new();
        for (name, exchange) in &self.exchanges {
            let is_declared = self.declared.contains(&Destination::Exchange(name.clone()));
            let amqp = is_declared.then(|| exchange.declaration());
            exchanges.insert(name.clone(), (exchange.options.clone(), amqp));
        }
        Present {
            policies: self.policies.keys().map(ToString::to_string).collect(),
            exchanges,
            bindings: self.bindings.iter().cloned().collect(),
        }
    }
}

/// The name that was set for the whole cluster, if any.
pub(crate) async fn name(client: &Client) -> Result<Option<String>, Error> {
    let settings = client.settings().await.map_err(|why| Error::Unreadable(why.to_string()))?;
    Ok(settings
        .into_iter()
        .find(|(key, _)| key == crate::CLUSTER_NAME_SETTING)
        .map(|(_, name)| name))
}
