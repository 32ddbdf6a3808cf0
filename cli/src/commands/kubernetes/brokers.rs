//! The scaling job's access to the brokers. At its first use it creates a temporary administrator
//! in ZooKeeper, because the first one may have a new password or be gone.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use bellwether_client::admin::{Drain, DrainError, MoveKind, Password, UserName, UserTag};
use bellwether_client::{BrokerId, Client};
use bellwether_coordinator::coordinator::Coordinator;
use bellwether_coordinator::paths;
use bellwether_coordinator::users::{ApplyError, UserChange, UserError, apply};
use bellwether_protocol::scram::Credentials;
use tokio::sync::OnceCell;
use uuid::Uuid;

use super::scale::Brokers;
use crate::commands::ensemble::{self, EnsembleArgs};
use crate::commands::table::print_notice;
use crate::commands::{ClientArgs, blocked_moves, cluster};
use crate::outcome::Failure;

const USER: &str = "bellwether-helm-hook";
/// The brokers learn of the user a moment after its creation.
const LOGIN_RETRIES_MAX: u32 = 2;
const LOGIN_RETRY_DELAY: Duration = Duration::from_secs(2);

pub struct RunningBrokers {
    ensemble: EnsembleArgs,
    args: ClientArgs,
    client: OnceCell<Client>,
    may_have_user: Cell<bool>,
}

impl RunningBrokers {
    pub fn new(ensemble: EnsembleArgs, args: ClientArgs) -> RunningBrokers {
        RunningBrokers { ensemble, args, client: OnceCell::new(), may_have_user: Cell::new(false) }
    }

    /// Deletes the temporary administrator.
    pub async fn log_out(&self) -> Result<(), Failure> {
        if !self.may_have_user.get() {
            return Ok(());
        }
        self.change_user(&[UserChange::Delete]).await
    }

    async fn client(&self) -> Result<&Client, Failure> {
        let client = self.client.get_or_try_init(|| Box::pin(self.log_in())).await;
        client.inspect_err(|_| {
            print_notice(
                "Scaling needs a running cluster. Repair it first, with the former number of replicas.",
            );
        })
    }

    async fn log_in(&self) -> Result<Client, Failure> {
        let text = Uuid::new_v4().to_string();
        let password = Password::new(&text).map_err(Failure::not_done)?;
        let credentials = Credentials::derive(&password, rand::random());
        let tags = BTreeSet::from([UserTag::Administrator]);
        self.change_user(&[UserChange::Delete, UserChange::Add { credentials, tags }]).await?;
        let builder = self.args.builder()?.login(USER, text);
        for _ in 0..LOGIN_RETRIES_MAX {
            match self.args.connect(builder.clone()).await {
                Ok(client) => return Ok(client),
                Err(_) => tokio::time::sleep(LOGIN_RETRY_DELAY).await,
            }
        }
        self.args.connect(builder).await
    }

    async fn change_user(&self, changes: &[UserChange]) -> Result<(), Failure> {
        let session = self.ensemble.connect(&self.args).await?;
        let timeout = self.args.timeout;
        let written = tokio::time::timeout(timeout.0, self.write(&*session, changes)).await;
        let late = |_| Failure::Unknown(format!("ZooKeeper did not respond within {timeout}"));
        let written = written.map_err(late)?;
        ensemble::close(&*session).await;
        written
    }

    async fn write(
        &self,
        session: &dyn Coordinator,
        changes: &[UserChange],
    ) -> Result<(), Failure> {
        let cluster = session.read(&paths::cluster()).await.map_err(Failure::not_done)?;
        let outdated = session.read(&paths::outdated()).await.map_err(Failure::not_done)?;
        if cluster.is_none() || outdated.is_some() {
            return Err(Failure::not_done("ZooKeeper is empty or outdated"));
        }
        let user = UserName::new(USER).map_err(Failure::not_done)?;
        self.may_have_user.set(true);
        for change in changes {
            match apply(session, &user, change).await {
                Ok(()) | Err(ApplyError::User(UserError::NoSuchUser(_))) => {}
                Err(error @ ApplyError::Undecided(_)) => {
                    return Err(Failure::Unknown(error.to_string()));
                }
                Err(error) => return Err(Failure::not_done(error)),
            }
        }
        Ok(())
    }
}

impl Brokers for RunningBrokers {
    async fn connect(&self) -> Result<(), Failure> {
        self.client().await.map(drop)
    }

    async fn retire(&self, broker: BrokerId) -> Result<bool, Failure> {
        match self.client().await?.retire(broker).await {
            Ok(()) => Ok(true),
            Err(DrainError::NoSuchBroker { .. }) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    async fn reinstate(&self, broker: BrokerId) -> Result<(), Failure> {
        match self.client().await?.drain(broker, None).await {
            Ok(()) | Err(DrainError::NoSuchBroker { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    async fn obstacles(&self, broker: BrokerId) -> Result<Vec<String>, Failure> {
        let client = self.client().await?;
        let mut stuck = blocked_moves::of_drain(client, (broker, Drain::Copies)).await?;
        // A leadership can move once its queue's new replica is in sync.
        stuck.queues.retain(|queues| queues.what == MoveKind::Copy);
        Ok(blocked_moves::lines(&stuck, &client.cluster_status().await?, Some(broker)))
    }

    async fn wait_until_empty(&self, broker: BrokerId) -> Result<(), Failure> {
        cluster::wait_until_empty(self.client().await?, broker.0).await
    }
}
