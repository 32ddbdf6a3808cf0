//! Serves the HTTP API and the web UI in front of a running `bellwether dev`, so that work on them
//! needs no rebuild of the broker. With a directory, the UI's files are read from there.
//!
//! ```text
//! cargo run -p bellwether-management --example standalone -- 127.0.0.1:8080 127.0.0.1:7400 [DIR]
//! ```
//!
//! It keeps passwords in memory and reads the users without a login, so it is only for development.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use async_trait::async_trait;
use bellwether_client::admin::{ClusterId, UserName};
use bellwether_client::{BrokerId, Client, ClientBuilder, ConnectError, VirtualHost};
use bellwether_management::{
    Assets, Gateway, Identity, Listener, LoginError, Management, Node, Options, Peer, Tag,
};
use sha2::{Digest, Sha256};
use tokio::net::TcpListener;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

/// A gateway that uses native logins.
struct NativeGateway {
    cluster: ClusterId,
    broker: String,
    listen: SocketAddr,
    anonymous: Client,
    /// The password that each user last logged in with.
    passwords: Mutex<HashMap<UserName, String>>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let usage = "usage: standalone LISTEN_ADDRESS BROKER_ADDRESS [UI_DIRECTORY]";
    let mut arguments = std::env::args().skip(1);
    let listener = TcpListener::bind(arguments.next().context(usage)?).await?;
    let listen = listener.local_addr()?;
    ensure!(listen.ip().is_loopback(), "listen on a loopback address");
    let broker = arguments.next().context(usage)?;
    let assets = arguments.next().map_or(Assets::Embedded, |path| Assets::Directory(path.into()));
    let anonymous = Client::connect([&broker]).await?;
    let cluster = anonymous.cluster_id().await?;
    let gateway = NativeGateway { cluster, broker, listen, anonymous, passwords: Mutex::default() };
    let management = Management::new(Arc::new(gateway), Options { assets, ..Options::default() });
    println!("http://{listen}/");
    loop {
        let (socket, from) = listener.accept().await?;
        let peer = Peer { address: from.ip(), tls: false, local: true, may_log_in: true };
        let management = management.clone();
        tokio::spawn(async move { management.serve(socket, peer, CancellationToken::new()).await });
    }
}

#[async_trait]
impl Gateway for NativeGateway {
    async fn login(&self, user: &str, password: &str, _: Peer) -> Result<Identity, LoginError> {
        let name = UserName::new(user).map_err(|_| refused())?;
        let identity = self.look_up(&name, Sha256::digest(password).into()).await?;
        if identity.unrestricted {
            return if password == "guest" { Ok(identity) } else { Err(refused()) };
        }
        if self.passwords.lock().await.get(&name).is_none_or(|known| known != password) {
            let host = identity.permissions.first().map_or("/", |(host, _)| host.as_str());
            let login = builder(host).login(user, password).connect([&self.broker]);
            login.await.map_err(|error| LoginError::Refused(error.to_string()))?;
            self.passwords.lock().await.insert(name, password.to_owned());
        }
        Ok(identity)
    }

    async fn refresh(&self, identity: &Identity, _: Peer) -> Result<Identity, LoginError> {
        self.look_up(&identity.name, identity.credentials_id).await
    }

    async fn connect(
        &self,
        identity: &Identity,
        host: &VirtualHost,
        _: Peer,
    ) -> Result<Client, ConnectError> {
        let builder = match self.passwords.lock().await.get(&identity.name) {
            Some(password) => builder(host.as_str()).login(identity.name.as_str(), password),
            None => builder(host.as_str()),
        };
        builder.connect([&self.broker]).await
    }

    fn audit_refusal(&self, identity: &Identity, _: Peer, request: &str, reason: &str) {
        eprintln!("refused {request} for {}: {reason}", identity.name);
    }

    fn node(&self) -> Node {
        let listeners = vec![Listener { protocol: "http", address: self.listen }];
        Node {
            cluster: self.cluster,
            cluster_name: None,
            is_full: false,
            broker: BrokerId(1),
            listeners,
            certificate_expiry: None,
        }
    }
}

impl NativeGateway {
    async fn look_up(&self, name: &UserName, id: [u8; 32]) -> Result<Identity, LoginError> {
        let account = self.anonymous.account(name, false).await;
        let account = account.map_err(|error| LoginError::Unavailable(error.to_string()))?;
        let (tags, permissions, unrestricted) = match account {
            Some(account) => {
                let tags = account.tags.iter().filter_map(|tag| Tag::from_name(tag));
                let grants = account.grants.into_iter().map(|g| (g.virtual_host, g.permissions));
                (tags.collect(), grants.collect(), false)
            }
            None if name.as_str() == "guest" => (vec![Tag::Administrator], vec![], true),
            None => return Err(refused()),
        };
        Ok(Identity {
            name: name.clone(),
            tags,
            permissions,
            unrestricted,
            credentials_id: id,
            outside: None,
        })
    }
}

fn builder(host: &str) -> ClientBuilder {
    Client::builder().name("management").virtual_host(host).deadline(Duration::from_secs(10))
}

fn refused() -> LoginError {
    LoginError::Refused("unknown user or wrong password".to_owned())
}
