//! ZooKeeper ACL enforcement: restricts Bellwether's znodes to the configured login. A
//! znode keeps the ACL that it was created with, so those created before a login was configured are
//! open to anyone who can reach the ensemble.
//!
//! *Invariant:* a session with a login relies on no well-known document that others may read or
//! change. Only a chroot that other applications share stays open, with a warning.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::future::join_all;
use sha1::{Digest as _, Sha1};
use tokio::time::Instant;
use tracing::{info, warn};
use zookeeper_client as zk;

use super::config::{Digest, Login};
use super::errors::NO_LOGIN_HINT;
use crate::coordinator::Path;
use crate::paths;
use crate::session::DialError;

/// Maximum requests in flight. A tree of 100,000 queues is walked in seconds, and no response waits
/// long.
const IN_FLIGHT_MAX: usize = 256;

/// Maximum walks of the tree, which repeat until one finds nothing open. Nobody can create open
/// znodes under restricted parents, so two walks suffice unless someone is actively reopening them.
const WALKS_MAX: usize = 8;

/// How many session timeouts to wait for the registrations of stopped brokers that had no login to
/// expire.
const STALE_BROKER_WAIT_FACTOR: u32 = 2;

/// How often to check whether those registrations are gone.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Maximum number of users named in the warning.
const USERS_NAMED_MAX: usize = 20;

/// The login that must own the tree, as ZooKeeper writes it in ACLs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Owner {
    /// A user name and the digest of name and password.
    Digest(String),
    /// A SASL user name.
    Sasl(String),
    /// The certificate's subject, or whichever part the servers are configured to use.
    Certificate(String),
}

impl Owner {
    /// This session's identity in ZooKeeper. For a certificate, only the ensemble can tell, because
    /// a subject has several spellings.
    pub(super) async fn of(
        login: &Login,
        client: &zk::Client,
        timeout: Duration,
    ) -> Result<Owner, DialError> {
        match login {
            Login::Digest(digest) => return Ok(Owner::Digest(identity(digest))),
            Login::Sasl(digest) => return Ok(Owner::Sasl(digest.user.clone())),
            Login::Certificate => {}
        }
        let told = tokio::time::timeout(timeout, client.list_auth_users()).await;
        let told = told.map_err(|_| {
            DialError::Unreachable(
                "no answer to the request for this session's identity".to_owned(),
            )
        })?;
        let users = match told {
            Ok(users) => users,
            Err(zk::Error::Unimplemented) => {
                return Err(DialError::Invalid(
                    "ZooKeeper reports a certificate's identity only from version 3.7 on: upgrade \
                     it, or log in with --zookeeper-auth user:password"
                        .to_owned(),
                ));
            }
            Err(error) => return Err(DialError::Unreachable(error.to_string())),
        };
        let subject = users.iter().find(|user| user.scheme() == X509);
        subject.map(|user| Owner::Certificate(user.user().to_owned())).ok_or_else(|| {
            DialError::Invalid(
                "ZooKeeper does not accept the certificate of --zookeeper-tls-cert as a login: its \
                 servers must require certificates (ssl.clientAuth=need) and support the scheme \
                 x509"
                    .to_owned(),
            )
        })
    }

    fn scheme(&self) -> &'static str {
        match self {
            Owner::Digest(_) => "digest",
            Owner::Sasl(_) => "sasl",
            Owner::Certificate(_) => X509,
        }
    }

    fn id(&self) -> &str {
        let (Owner::Digest(id) | Owner::Sasl(id) | Owner::Certificate(id)) = self;
        id
    }
}

/// ZooKeeper's ACL scheme for certificate logins.
const X509: &str = "x509";

/// The ACL of a session's znodes. It names a password login explicitly, because ZooKeeper's `auth`
/// scheme stands for all identities of the session, and would admit its TLS certificate alone.
pub(super) fn acl_for(login: Option<&Login>) -> [zk::Acl; 1] {
    let id = match login {
        None => zk::AuthId::anyone(),
        Some(Login::Digest(digest)) => zk::AuthId::new("digest", &identity(digest)),
        Some(Login::Sasl(digest)) => zk::AuthId::new("sasl", &digest.user),
        Some(Login::Certificate) => zk::AuthId::authed(),
    };
    [zk::Acl::new(zk::Permission::ALL, id)]
}

/// Restricts the tree below the chroot to `owner`, over one session.
pub(super) struct AclEnforcer<'a> {
    pub(super) client: &'a zk::Client,
    pub(super) chroot: &'a str,
    /// A znode of another application. If there is one, the chroot itself is not Bellwether's.
    pub(super) foreign: Option<Path>,
    pub(super) owner: &'a Owner,
    pub(super) acl: &'a [zk::Acl],
    /// The timeout of one response. The whole walk has none.
    pub(super) timeout: Duration,
}

/// How a znode's ACL relates to the owner.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Access {
    Restricted,
    /// Others have access, or the owner lacks it. Holds the ACL as text.
    Open(String),
    /// The ACL cannot be read.
    Hidden,
    /// The znode does not exist.
    Absent,
}

impl AclEnforcer<'_> {
    /// Checks the well-known znodes, and restricts the whole tree if any of them is open.
    pub(super) async fn restrict_tree(&self) -> Result<(), DialError> {
        let sync = self.with_timeout(self.client.sync("/")).await?;
        sync.map_err(|error| DialError::Unreachable(error.to_string()))?;
        let root = Path("/".to_owned());
        if let Some(foreign) = &self.foreign
            && self.access(&root).await? != Access::Restricted
        {
            warn!(
                chroot = self.chroot,
                znode = foreign.0,
                "the chroot's ACL was not restricted, because the chroot has another application's \
                 znodes; any client that this ACL permits can create and delete Bellwether's \
                 top-level znodes"
            );
        }
        let fixed = self.well_known_paths().await?;
        if self.unrestricted(&fixed).await?.is_empty() {
            return Ok(());
        }
        self.await_stale_brokers().await?;
        let mut users = self.open_below(&paths::users()).await?;
        users.retain(|(path, _)| *path != paths::users());
        let mut closed = 0;
        for _ in 0..WALKS_MAX {
            let mut open = self.open_below(&root).await?;
            // Children before parents and the root last, so that after an interruption a well-known
            // znode is still open and the walk restarts.
            open.sort_by_key(|(path, _)| std::cmp::Reverse(depth(path)));
            if open.is_empty() {
                self.log_restricted(closed, &users);
                return Ok(());
            }
            closed += open.len();
            for open in open.chunks(IN_FLIGHT_MAX) {
                self.set(open).await?;
            }
        }
        Err(DialError::Invalid(format!(
            "the ACLs of documents below {} keep being reopened: stop whatever is changing them, then start again",
            self.chroot
        )))
    }

    fn log_restricted(&self, closed: usize, users: &[(Path, Access)]) {
        warn!(
            chroot = self.chroot,
            documents = closed,
            "documents in ZooKeeper were accessible without this login; their ACLs are now restricted"
        );
        if !users.is_empty() {
            let names: Vec<&str> =
                users.iter().take(USERS_NAMED_MAX).map(|(path, _)| path.0.as_str()).collect();
            warn!(
                documents = ?names,
                count = users.len(),
                "anyone with access to ZooKeeper may have created or changed these users: check \
                 them with `bellwether user list`, and change their passwords"
            );
        }
    }

    /// The chroot, the znodes that every cluster has, and the users. A third party that creates one
    /// first must not own it.
    async fn well_known_paths(&self) -> Result<Vec<Path>, DialError> {
        let mut fixed = vec![
            Path("/".to_owned()),
            paths::brokers(),
            paths::cluster(),
            paths::login(),
            paths::settings(),
            paths::controller(),
        ];
        fixed.extend(paths::directories());
        let users = self.children(&paths::users()).await?;
        fixed.extend(users.iter().map(|user| paths::users().child(user)));
        Ok(fixed)
    }

    /// Fails if brokers are running without the login, because restricting the tree would lock them
    /// out. Waits first, since a stopped broker stays registered until its session expires.
    async fn await_stale_brokers(&self) -> Result<(), DialError> {
        let until = Instant::now() + self.client.session_timeout() * STALE_BROKER_WAIT_FACTOR;
        let mut told = false;
        loop {
            let live = self.open_below(&paths::live_brokers()).await?;
            let live: Vec<&str> = live
                .iter()
                .filter(|(path, _)| *path != paths::live_brokers())
                .filter_map(|(path, _)| path.0.rsplit('/').next())
                .collect();
            if live.is_empty() {
                return Ok(());
            }
            if Instant::now() >= until {
                return Err(DialError::Invalid(format!(
                    "brokers are running without --zookeeper-auth below {}: {}. Restricting the \
                     ACLs now would lock them out: stop all brokers, then start them with it",
                    self.chroot,
                    live.join(", ")
                )));
            }
            if !told {
                info!(
                    ?live,
                    "brokers are registered without a login for ZooKeeper; waiting for their sessions to end"
                );
                told = true;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Bellwether's unrestricted znodes at and below `top`.
    async fn open_below(&self, top: &Path) -> Result<Vec<(Path, Access)>, DialError> {
        let mut open = Vec::new();
        let mut level = vec![top.clone()];
        while !level.is_empty() {
            open.extend(self.unrestricted(&level).await?);
            let mut next = Vec::new();
            for parents in level.chunks(IN_FLIGHT_MAX) {
                let children = join_all(parents.iter().map(|parent| self.children(parent))).await;
                for (parent, children) in parents.iter().zip(children) {
                    next.extend(
                        children?.iter().map(|child| parent.child(child)).filter(paths::is_own),
                    );
                }
            }
            level = next;
        }
        Ok(open)
    }

    async fn unrestricted(&self, paths: &[Path]) -> Result<Vec<(Path, Access)>, DialError> {
        let mut open = Vec::new();
        let paths =
            Vec::from_iter(paths.iter().filter(|path| path.0 != "/" || self.foreign.is_none()));
        for paths in paths.chunks(IN_FLIGHT_MAX) {
            let found = join_all(paths.iter().map(|path| self.access(path))).await;
            for (&path, access) in paths.iter().zip(found) {
                match access? {
                    Access::Restricted | Access::Absent => {}
                    Access::Hidden => {
                        return Err(self.refuse(path, "an ACL that this login may not read"));
                    }
                    access @ Access::Open(_) => open.push((path.clone(), access)),
                }
            }
        }
        Ok(open)
    }

    async fn access(&self, path: &Path) -> Result<Access, DialError> {
        match self.with_timeout(self.client.get_acl(&path.0)).await? {
            Ok((list, _)) => Ok(classify_acl(&list, self.owner)),
            Err(zk::Error::NoNode) => Ok(Access::Absent),
            Err(zk::Error::NoAuth) => Ok(Access::Hidden),
            Err(error) => Err(DialError::Unreachable(error.to_string())),
        }
    }

    async fn children(&self, path: &Path) -> Result<Vec<String>, DialError> {
        match self.with_timeout(self.client.list_children(&path.0)).await? {
            Ok(children) => Ok(children),
            Err(zk::Error::NoNode) => Ok(Vec::new()),
            Err(zk::Error::NoAuth) => {
                Err(self.refuse(path, "an ACL that denies this login read access"))
            }
            Err(error) => Err(DialError::Unreachable(error.to_string())),
        }
    }

    async fn set(&self, open: &[(Path, Access)]) -> Result<(), DialError> {
        let set = open.iter().map(|(path, _)| self.client.set_acl(&path.0, self.acl, None));
        for ((path, access), set) in open.iter().zip(self.with_timeout(join_all(set)).await?) {
            match (set, access) {
                (Ok(_) | Err(zk::Error::NoNode), _) => {}
                (Err(zk::Error::NoAuth), Access::Open(list)) => {
                    return Err(self.refuse(path, &format!("the ACL {list}")));
                }
                (Err(zk::Error::InvalidAcl), _) => {
                    return Err(DialError::Invalid(NO_LOGIN_HINT.to_owned()));
                }
                (Err(error), _) => return Err(DialError::Unreachable(error.to_string())),
            }
        }
        Ok(())
    }

    async fn with_timeout<T>(&self, answer: impl Future<Output = T>) -> Result<T, DialError> {
        let unanswered = |_| DialError::Unreachable("no answer while checking ACLs".to_owned());
        tokio::time::timeout(self.timeout, answer).await.map_err(unanswered)
    }

    /// The error for a znode that this login does not own, with instructions. It omits the password
    /// hash that ACLs contain.
    fn refuse(&self, path: &Path, has: &str) -> DialError {
        let chroot = self.chroot;
        let node = if path.0 == "/" { chroot.to_owned() } else { format!("{chroot}{path}") };
        let (login, others, way) = match self.owner {
            Owner::Digest(id) => {
                let user = without_hash(id);
                let way = format!(", then `addauth digest {user}:PASSWORD`");
                (format!("the login {user:?} of --zookeeper-auth"), "", way)
            }
            Owner::Sasl(user) => (
                format!("the SASL login {user:?} of --zookeeper-auth"),
                "",
                ", and with this SASL login in its JAAS file".to_owned(),
            ),
            Owner::Certificate(subject) => (
                format!("the holder of the certificate of --zookeeper-tls-cert, {subject:?},"),
                "All brokers must present certificates with the same subject. ",
                ", and with this certificate".to_owned(),
            ),
        };
        DialError::Invalid(format!(
            "{node} in ZooKeeper has {has}, and {login} may not change that, so the login would \
             protect nothing. {others}If the documents belong to this cluster, transfer them to \
             the login: in zkCli.sh run `addauth digest` with the login that created them (or \
             ZooKeeper's super user){way}, then `setAcl -R {chroot} auth::cdrwa`. Otherwise choose \
             another chroot"
        ))
    }
}

/// An ACL is restricted if the owner has all permissions and there is no `world` entry. Other
/// logins in it count as intentional, because nobody can add the owner's identity without knowing
/// its password.
fn classify_acl(list: &[zk::Acl], owner: &Owner) -> Access {
    let own = list.iter().any(|acl| {
        acl.scheme() == owner.scheme()
            && acl.id() == owner.id()
            && acl.permission().has(zk::Permission::ALL)
    });
    if own && list.iter().all(|acl| acl.scheme() != "world") {
        return Access::Restricted;
    }
    let shown = list.iter().map(|acl| {
        let id = if acl.scheme() == X509 { acl.id() } else { without_hash(acl.id()) };
        format!("{}:{id}:{}", acl.scheme(), acl.permission())
    });
    Access::Open(shown.collect::<Vec<_>>().join(","))
}

/// Strips the password hash, which must never be shown.
fn without_hash(id: &str) -> &str {
    id.split_once(':').map_or(id, |(user, _)| user)
}

/// The ACL id of a digest login.
fn identity(digest: &Digest) -> String {
    let Digest { user, password } = digest;
    let hash = Sha1::digest(format!("{user}:{password}"));
    format!("{user}:{}", STANDARD.encode(hash))
}

fn depth(path: &Path) -> usize {
    if path.0 == "/" { 0 } else { path.0.matches('/').count() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest() -> Digest {
        Digest { user: "super".to_owned(), password: "admin".to_owned() }
    }

    fn acl(permission: zk::Permission, scheme: &str, id: &str) -> zk::Acl {
        zk::Acl::new(permission, zk::AuthId::new(scheme, id))
    }

    /// The example from ZooKeeper's documentation.
    #[test]
    fn the_digest_identity_matches_zookeepers() {
        assert_eq!(identity(&digest()), "super:xQJmxLMiHGwaqBvst5y6rkB6HQs=");
    }

    #[test]
    fn an_acl_is_restricted_if_the_owner_has_all_rights_and_world_has_none() {
        let owner = Owner::Digest(identity(&digest()));
        let own = acl(zk::Permission::ALL, "digest", owner.id());
        let backup = acl(zk::Permission::READ, "digest", "backup:x");
        assert_eq!(classify_acl(std::slice::from_ref(&own), &owner), Access::Restricted);
        assert_eq!(classify_acl(&[backup.clone(), own.clone()], &owner), Access::Restricted);
        for (list, shown) in [
            (vec![], ""),
            (vec![acl(zk::Permission::ALL, "world", "anyone")], "world:anyone:ALL"),
            (
                vec![own, acl(zk::Permission::READ, "world", "anyone")],
                "digest:super:ALL,world:anyone:READ",
            ),
            (vec![acl(zk::Permission::READ, "digest", owner.id())], "digest:super:READ"),
            // The same name with another password.
            (vec![acl(zk::Permission::ALL, "digest", "super:other")], "digest:super:ALL"),
            (vec![backup], "digest:backup:READ"),
        ] {
            assert_eq!(classify_acl(&list, &owner), Access::Open(shown.to_owned()));
        }
    }

    /// If each broker's certificate had its own subject, each would lock the others out.
    #[test]
    fn a_certificate_owns_only_acls_with_its_exact_subject() {
        let owner = Owner::Certificate("CN=bellwether,O=a:b".to_owned());
        let list = |subject| [acl(zk::Permission::ALL, "x509", subject)];
        assert_eq!(classify_acl(&list("CN=bellwether,O=a:b"), &owner), Access::Restricted);
        for other in ["CN=broker 1,O=a:b", "CN=bellwether"] {
            assert_eq!(
                classify_acl(&list(other), &owner),
                Access::Open(format!("x509:{other}:ALL"))
            );
        }
        let digest = [acl(zk::Permission::ALL, "digest", owner.id())];
        assert!(
            matches!(classify_acl(&digest, &owner), Access::Open(_)),
            "the scheme must match too"
        );
    }
}
