//! Client and operator subcommands, and their shared connection flags.

mod accept_empty;
pub mod backup;
mod balance_tables;
pub mod bench;
pub mod binding;
mod binding_args;
mod blocked_moves;
mod bodies;
mod body;
mod browse;
pub mod certs;
pub mod cluster;
mod cluster_status;
pub mod confirms;
pub mod consume;
mod deduplication;
mod describe;
pub mod elections;
mod ensemble;
mod error_tail;
pub mod exchange;
mod exec;
pub mod explain;
pub mod explain_login;
mod finalize_upgrade;
mod forward;
pub mod get;
mod groups;
pub mod health;
pub mod kubernetes;
mod limits;
pub mod link;
pub mod login;
pub mod migrate;
mod moving;
mod new_name;
pub mod operator_policy;
mod orphaned_logs;
mod outage;
mod output;
mod paced_pipe;
pub mod patterns;
mod peeked_input;
mod placement;
pub mod policy;
mod policy_change;
pub mod publish;
mod publish_target;
pub mod queue;
mod queue_actions;
mod queue_update;
mod quotas;
mod rack_warnings;
mod rebalance;
mod rebalance_connections;
mod rebuild;
pub mod recover;
pub mod request;
mod route_changes;
mod scheduled;
mod search;
pub mod session;
pub mod set_aside;
pub mod setup;
mod sink;
pub mod stats;
pub mod stream;
pub mod table;
pub mod tenant_limits;
mod tls;
mod token;
pub mod top;
mod unbind;
pub mod user;
pub mod vhost;
mod waiting;

use bellwether_client::{Client, ConnectError, ErrorCode};
use bellwether_net::mask_credentials;
use bellwether_protocol::names::VirtualHost;
use clap::Args;

use crate::connect_url;
use crate::outcome::Failure;
use crate::values::DurationArg;
use login::LoginArgs;
use tls::ClientTlsArgs;

/// The environment variable that stands for `--vhost`.
pub const VHOST_VARIABLE: &str = "BELLWETHER_VHOST";

/// Connection and output flags shared by all client commands.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Connection and output")]
pub struct ClientArgs {
    /// Bootstrap brokers; one reachable broker is enough. Or a URL:
    /// `bellwether[s]://USER:PASSWORD@HOST,…/VHOST`
    #[arg(
        long,
        global = true,
        value_name = "HOST:PORT,…",
        value_delimiter = ',',
        env = "BELLWETHER_CONNECT",
        default_value = "127.0.0.1:7400,127.0.0.1:7401,127.0.0.1:7402"
    )]
    pub connect: Vec<String>,
    #[command(flatten)]
    pub tls: ClientTlsArgs,
    /// Virtual host to operate in
    #[arg(long, global = true, value_name = "NAME", env = VHOST_VARIABLE, default_value = "/")]
    pub vhost: VirtualHost,
    /// How long to keep retrying before giving up
    #[arg(long, global = true, value_name = "TIME", default_value = "30s")]
    pub timeout: DurationArg,
    /// Print the output as JSON
    #[arg(long, global = true)]
    pub json: bool,
    #[command(flatten)]
    pub login: LoginArgs,
}

impl ClientArgs {
    /// Connects to the cluster.
    pub async fn client(&self) -> Result<Client, Failure> {
        self.connect(self.builder()?).await
    }

    /// Connects for a command that lists or selects, and so needs its virtual host to exist.
    pub async fn client_in_existing_vhost(&self) -> Result<Client, Failure> {
        let client = self.client().await?;
        vhost::check_exists(&client).await?;
        Ok(client)
    }

    /// The bootstrap brokers, also if a URL names them.
    pub fn addresses(&self) -> Vec<String> {
        // An invalid URL was refused with the command line.
        let url = connect_url::parse(&self.connect).ok().flatten().unwrap_or_default();
        match url.get("connect") {
            Some(brokers) => brokers.split(',').map(str::to_owned).collect(),
            None => self.connect.clone(),
        }
    }

    /// The client's settings. May ask for the password.
    pub fn builder(&self) -> Result<bellwether_client::ClientBuilder, Failure> {
        // Check the whole list, because a comma in a password splits it over several addresses.
        let addresses = self.addresses().join(",");
        if addresses.contains('@') {
            return Err(Failure::usage(format!(
                "--connect {} is not HOST:PORT; log in with --user and --password-file",
                mask_credentials(&addresses)
            )));
        }
        let builder = Client::builder()
            .name("bellwether-cli")
            .virtual_host(self.vhost.as_str())
            .deadline(self.timeout.0);
        let builder = match self.tls.options()? {
            Some(tls) => builder.tls(tls),
            None => builder,
        };
        let builder = self.login.with_token(builder)?;
        let builder = if self.login.send_password { builder.send_password() } else { builder };
        let url = connect_url::parse(&self.connect).map_err(Failure::usage)?.unwrap_or_default();
        if let (Some(user), Some(password)) = (url.get("user"), url.get("password"))
            && self.login.user.as_ref().is_some_and(|chosen| chosen.as_str() == user)
            && self.login.password_file.is_none()
            && !self.login.external
        {
            return Ok(builder.login(user, password));
        }
        Ok(match self.login.credentials()? {
            Some((user, password)) => match &self.login.password_file {
                Some(file) if file.as_os_str() != "-" => {
                    builder.login(user, password).reread_password(file)
                }
                Some(_) | None => builder.login(user, password),
            },
            None if self.login.external => builder.login_by_certificate(),
            None => builder,
        })
    }

    /// Connects with the settings of [`ClientArgs::builder`].
    pub async fn connect(
        &self,
        builder: bellwether_client::ClientBuilder,
    ) -> Result<Client, Failure> {
        builder.connect(self.addresses()).await.map_err(|error| self.connect_failure(error))
    }

    /// Like [`ClientArgs::client`], but also for a user that has only a RabbitMQ password hash,
    /// which SCRAM cannot use. After a refusal it sends the password, over TLS or loopback only.
    pub async fn client_of_imported_user(&self) -> Result<Client, Failure> {
        let builder = self.builder()?;
        let connected = match builder.clone().connect(self.addresses()).await {
            Err(refusal @ ConnectError::Refused { code: ErrorCode::LoginRefused, .. })
                if self.login.user.is_some() && !self.login.send_password =>
            {
                match builder.send_password().connect(self.addresses()).await {
                    // The broker does not take the password on this connection.
                    Err(ConnectError::Refused { code: ErrorCode::LoginRequired, .. }) => {
                        Err(refusal)
                    }
                    second => second,
                }
            }
            first => first,
        };
        connected.map_err(|error| self.connect_failure(error))
    }

    fn connect_failure(&self, error: ConnectError) -> Failure {
        let LoginArgs { user, external, .. } = &self.login;
        // The broker's text names SASL mechanisms, which is of use only to a client's author.
        if let ConnectError::Refused { code: ErrorCode::LoginRequired, .. } = &error
            && user.is_none()
            && !external
            && let Some((why, rest)) = error.to_string().split_once("; log in with ")
        {
            let ways_out = rest.find(". ").map_or("", |at| &rest[at..]);
            return Failure::NotDone(format!(
                "{why}; log in with --user NAME (BELLWETHER_USER), --token-file FILE or \
                 --external{ways_out}"
            ));
        }
        match Failure::from(error) {
            Failure::NotDone(why) => Failure::NotDone(self.login.without_password(why)),
            other => other,
        }
    }
}
