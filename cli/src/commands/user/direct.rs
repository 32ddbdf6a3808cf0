//! `user --zookeeper`: reads and writes users in the ensemble, without a broker.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bellwether_client::admin::{Account, Password, UserName};
use bellwether_coordinator::coordinator::{ConnectError, Connector as _, Coordinator, ReadError};
use bellwether_coordinator::paths;
use bellwether_coordinator::users::{ApplyError, UserChange, UserError, UserRecord, apply};
use bellwether_coordinator::zookeeper::{ZooKeeperConfig, ZooKeeperConnector};
use bellwether_protocol::scram::Credentials;

use super::UserArgs;
use super::change::{Change, set_loopback_only, set_tags};
use crate::outcome::Failure;
use crate::serve::coordination::{Auth, with_auth_and_tls};

/// The ZooKeeper session timeout to request: long enough for one change on a busy ensemble.
const SESSION_TIMEOUT: Duration = Duration::from_secs(10);

type Users = BTreeMap<UserName, UserRecord>;

/// Applies a change, and closes the session.
pub async fn write(
    args: &UserArgs,
    session: &Arc<dyn Coordinator>,
    name: &UserName,
    change: Change,
) -> Result<(), Failure> {
    let keep_administrator = matches!(change, Change::Tags(_, false) | Change::Delete(false));
    let steps = steps(args, &**session, name, change).await?;
    if keep_administrator {
        let users = with_timeout(args, read_users(&**session)).await.map_err(Failure::NotDone)?;
        let users = users.map_err(Failure::not_done)?;
        if steps.iter().any(|step| removes_last_administrator(&users, name, step)) {
            close(session).await;
            return Err(Failure::not_done(UserError::LastAdministrator(name.clone())));
        }
    }
    let apply_all = async {
        for step in &steps {
            apply(&**session, name, step).await?;
        }
        Ok(())
    };
    let applied = with_timeout(args, apply_all).await.map_err(Failure::Unknown)?;
    close(session).await;
    applied.map_err(|error: ApplyError| match error {
        ApplyError::Undecided(_) => Failure::Unknown(error.to_string()),
        ApplyError::User(UserError::Pattern(_)) => Failure::usage(error),
        ApplyError::User(_) | ApplyError::Read(_) | ApplyError::Refused(_) => {
            Failure::not_done(error)
        }
    })
}

async fn steps(
    args: &UserArgs,
    session: &dyn Coordinator,
    name: &UserName,
    change: Change,
) -> Result<Vec<UserChange>, Failure> {
    let host = &args.client.vhost;
    let derive = |password| Credentials::derive(&password, rand::random());
    Ok(match change {
        Change::Add(password, tags) => vec![
            UserChange::Add { credentials: derive(password), tags: BTreeSet::new() },
            UserChange::Put(set_tags(name, tags, false)),
        ],
        Change::Password(password) => vec![UserChange::SetPassword(derive(password))],
        Change::Rotate(password, keep_old) => {
            let change = with_timeout(args, rotation(session, name, &password, keep_old.0)).await;
            vec![change.map_err(Failure::NotDone)??]
        }
        Change::Tags(tags, force) => vec![UserChange::Put(set_tags(name, tags, force))],
        Change::LoopbackOnly(only) => vec![UserChange::Put(set_loopback_only(name, only))],
        Change::Delete(_) => vec![UserChange::Delete],
        Change::Permissions(may) => vec![UserChange::SetPermissions(host.clone(), may)],
    })
}

/// The change that sets `password` with the salt of the current one, and keeps that for `keep_old`.
async fn rotation(
    session: &dyn Coordinator,
    name: &UserName,
    password: &Password,
    keep_old: Duration,
) -> Result<UserChange, Failure> {
    session.sync().await.map_err(Failure::not_done)?;
    let document = session.read(&paths::user(name)).await.map_err(Failure::not_done)?;
    let document =
        document.ok_or_else(|| Failure::not_done(UserError::NoSuchUser(name.clone())))?;
    let current = UserRecord::parse(&document.bytes).map_err(Failure::not_done)?.secret.scram;
    let salt = current.and_then(|keys| keys.salt.try_into().ok()).unwrap_or_else(rand::random);
    let until = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().saturating_add(keep_old);
    let until_ms = u64::try_from(until.as_millis()).unwrap_or(u64::MAX);
    Ok(UserChange::RotatePassword { keys: Credentials::derive(password, salt), until_ms })
}

/// Whether the change would leave the cluster without an administrator.
fn removes_last_administrator(users: &Users, name: &UserName, change: &UserChange) -> bool {
    users.get(name).is_some_and(|user| change.demotes(user))
        && users.values().filter(|user| user.is_administrator()).count() == 1
}

/// Reads all accounts, and closes the session.
pub async fn accounts(
    args: &UserArgs,
    session: &Arc<dyn Coordinator>,
) -> Result<Vec<Account>, Failure> {
    let read = with_timeout(args, read_users(&**session)).await.map_err(Failure::NotDone)?;
    close(session).await;
    let users = read.map_err(Failure::not_done)?;
    Ok(users.iter().map(|(name, user)| user.account(name, false)).collect())
}

async fn read_users(session: &dyn Coordinator) -> Result<Users, ReadError> {
    session.sync().await?;
    let dir = paths::users();
    let mut users = Users::new();
    for child in session.children(&dir).await? {
        let path = dir.child(&child);
        let name = paths::decode(&child).and_then(|name| UserName::new(name).ok());
        let (Some(user), Some(document)) = (name, session.read(&path).await?) else { continue };
        let record = UserRecord::parse(&document.bytes)
            .map_err(|error| ReadError::Denied(format!("{path}: {error}")))?;
        users.insert(user, record);
    }
    Ok(users)
}

/// Opens a ZooKeeper session if `--zookeeper` was given.
pub async fn session(args: &UserArgs) -> Result<Option<Arc<dyn Coordinator>>, Failure> {
    let Some(ensemble) = &args.zookeeper else { return Ok(None) };
    let config = ZooKeeperConfig::new(ensemble, SESSION_TIMEOUT)
        .map_err(|error| Failure::usage(format!("--zookeeper: {error}")))?;
    let auth = Auth::read(
        args.zookeeper_auth.as_deref(),
        args.zookeeper_auth_scheme,
        &args.zookeeper_tls,
    )?;
    let config = with_auth_and_tls(config, auth, &args.zookeeper_tls)?;
    let config = if args.found { config } else { config.with_existing_chroot() };
    let connected = with_timeout(args, ZooKeeperConnector::new(config).connect())
        .await
        .map_err(Failure::NotDone)?;
    let session = connected.map_err(|error| match error {
        ConnectError::NoChroot(_) => Failure::NotDone(no_cluster_message(ensemble, &error)),
        ConnectError::AuthFailed(_) | ConnectError::Invalid(_) => Failure::not_done(error),
    })?;
    let mark =
        with_timeout(args, session.read(&paths::outdated())).await.map_err(Failure::NotDone)?;
    if mark.map_err(Failure::not_done)?.is_some() {
        close(&session).await;
        return Err(Failure::NotDone(format!(
            "{ensemble} is marked as outdated: name the ensemble that the cluster has moved to, or \
             run `bellwether cluster rebuild` first"
        )));
    }
    let cluster =
        with_timeout(args, session.read(&paths::cluster())).await.map_err(Failure::NotDone)?;
    if cluster.map_err(Failure::not_done)?.is_none() && !args.found {
        close(&session).await;
        return Err(Failure::NotDone(no_cluster_message(
            ensemble,
            &"the cluster record is missing",
        )));
    }
    Ok(Some(session))
}

/// The error for a chroot that holds no cluster. A user created there could not log in anywhere.
fn no_cluster_message(ensemble: &str, why: &dyn std::fmt::Display) -> String {
    let chroot = ensemble.find('/').map_or("", |at| &ensemble[at..]);
    let place = if chroot.len() > 1 {
        format!("at {ensemble}: {why}; is {chroot} the chroot that the brokers use?")
    } else {
        format!(
            "at the root of {ensemble}: {why}; the address may lack a chroot, such as \
             {}/bellwether.",
            ensemble.trim_end_matches('/')
        )
    };
    format!(
        "no cluster was found {place} Nothing was written. To create the first user before the \
         brokers have started, pass --found. If ZooKeeper has lost its data, run `bellwether \
         cluster rebuild`"
    )
}

async fn with_timeout<T>(args: &UserArgs, done: impl Future<Output = T>) -> Result<T, String> {
    let timeout = args.client.timeout;
    let done = tokio::time::timeout(timeout.0, done).await;
    let ensemble = args.zookeeper.as_deref().unwrap_or_default();
    done.map_err(|_| format!("the ZooKeeper ensemble {ensemble} did not respond within {timeout}"))
}

/// Closes the session. A failure is harmless, because the session then expires.
async fn close(session: &Arc<dyn Coordinator>) {
    if let Err(error) = session.close().await {
        tracing::debug!(%error, "failed to close the session");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_no_cluster_error_points_at_a_wrong_or_missing_chroot() {
        let misspelt = no_cluster_message("h:2181/belwether", &"x");
        assert!(misspelt.contains("is /belwether the chroot") && misspelt.contains("--found"));
        for root in ["h:2181", "h:2181/"] {
            let text = no_cluster_message(root, &"x");
            assert!(text.contains("such as h:2181/bellwether"), "{text}");
        }
    }

    #[test]
    fn only_the_last_administrator_is_protected() {
        let name = |name: &str| UserName::new(name).unwrap();
        let user = |user, tag: &str| {
            (name(user), UserRecord { tags: vec![tag.to_owned()], ..UserRecord::default() })
        };
        let tag = |tag: &str| UserChange::Put(set_tags(&name("root"), vec![tag.to_owned()], false));
        let mut users = Users::from([user("root", "administrator"), user("eye", "monitoring")]);
        let ends =
            |users: &Users, user, change| removes_last_administrator(users, &name(user), &change);
        assert!(
            ends(&users, "root", UserChange::Delete) && ends(&users, "root", tag("management"))
        );
        assert!(!ends(&users, "eye", UserChange::Delete));
        assert!(!ends(&users, "root", tag("administrator")));
        users.extend([user("second", "administrator")]);
        assert!(!ends(&users, "root", UserChange::Delete));
    }
}
