//! `bellwether user`: manages users and permissions. Administrators work through a broker. The
//! first administrator is created by writing directly to ZooKeeper.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bellwether_broker::names::shell_quote::quote_for_shell;
use bellwether_client::{Client, Permissions, UserName, UserSummary, UserTag, VirtualHost};
use bellwether_coordinator::coordinator::{ConnectError, Connector as _, Coordinator, ReadError};
use bellwether_coordinator::paths;
use bellwether_coordinator::users::{ApplyError, UserChange, UserError, UserRecord, apply};
use bellwether_coordinator::zookeeper::{ZooKeeperConfig, ZooKeeperConnector};
use bellwether_protocol::scram::Credentials;
use clap::{Args, Subcommand, ValueEnum};
use serde_json::json;

use super::ClientArgs;
use super::login::new_password;
use super::patterns;
use super::table::{listed, print_json, print_line, print_table, print_warning, table};
use crate::outcome::Failure;
use crate::secrets::Secret;
use crate::serve::coordination::{Auth, AuthScheme, with_auth_and_tls};
use crate::serve::settings::ZooKeeperTlsArgs;

/// The ZooKeeper session timeout to request: long enough for one change on a busy ensemble.
const SESSION_TIMEOUT: Duration = Duration::from_secs(10);

/// Flags of `user`.
#[derive(Args, Debug)]
pub struct UserArgs {
    #[command(subcommand)]
    command: UserCommand,
    /// Write directly to this ZooKeeper ensemble instead of through a broker:
    /// h1:2181,h2:2181/chroot. Use it to create the first administrator. There is no broker login,
    /// so the audit log records the change but not who made it
    #[arg(long, global = true, value_name = "ENSEMBLE")]
    zookeeper: Option<String>,
    /// With --zookeeper: allow a chroot that holds no cluster yet, to create a user before the
    /// brokers first start. Otherwise such a chroot is treated as a typo
    #[arg(long, global = true)]
    found: bool,
    /// ZooKeeper credentials, the same as the brokers use: user:password (prefer the environment
    /// variable) or `certificate`
    #[arg(
        long,
        global = true,
        value_name = "AUTH",
        env = "BELLWETHER_ZOOKEEPER_AUTH",
        hide_env_values = true
    )]
    zookeeper_auth: Option<Secret>,
    /// How to log in with the user:password of --zookeeper-auth
    #[arg(
        long,
        global = true,
        value_name = "SCHEME",
        env = "BELLWETHER_ZOOKEEPER_AUTH_SCHEME",
        default_value = "digest"
    )]
    zookeeper_auth_scheme: AuthScheme,
    #[command(flatten)]
    zookeeper_tls: ZooKeeperTlsArgs,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Subcommand, Debug)]
enum UserCommand {
    /// Create a user with no permissions; prompts for the password
    Add {
        /// Name of the new user
        name: UserName,
        /// Tag that grants a cluster-wide role in addition to permissions. Repeatable
        #[arg(long = "tag", value_name = "TAG")]
        tags: Vec<Tag>,
        #[command(flatten)]
        password: NewPassword,
    },
    /// Change a user's password and close the connections that used the old one
    Passwd {
        /// User name
        name: UserName,
        #[command(flatten)]
        password: NewPassword,
    },
    /// Replace a user's tags; give none to remove them all
    Tags {
        /// User name
        name: UserName,
        /// Tags, which grant cluster-wide roles in addition to permissions
        #[arg(value_name = "TAG")]
        tags: Vec<Tag>,
        /// A tag given as a flag, as in `user add`. Repeatable
        #[arg(long = "tag", value_name = "TAG")]
        more: Vec<Tag>,
        /// Proceed even if no administrator would remain
        #[arg(long)]
        force: bool,
    },
    /// Delete a user and close its connections
    Delete {
        /// User name
        name: UserName,
        /// Proceed even if this is the last administrator
        #[arg(long)]
        force: bool,
    },
    /// List users with their tags and permissions
    List,
    /// Replace a user's permissions in the virtual host (--vhost)
    #[command(
        after_help = "A PATTERN is a regular expression that must match the whole name: orders matches \
             only that name, orders.* every name with that prefix, and .* everything. An omitted \
             pattern permits nothing."
    )]
    Permit {
        /// User name
        name: UserName,
        /// Queues and exchanges that the user may declare and delete
        #[arg(long, value_name = "PATTERN", default_value = "", hide_default_value = true)]
        configure: String,
        /// Exchanges that the user may publish to, and queues that it may publish to directly or
        /// bind
        #[arg(long, value_name = "PATTERN", default_value = "", hide_default_value = true)]
        write: String,
        /// Queues that the user may consume, browse and purge, and exchanges that it may bind
        /// queues to
        #[arg(long, value_name = "PATTERN", default_value = "", hide_default_value = true)]
        read: String,
    },
    /// Revoke all of a user's permissions in the virtual host (--vhost)
    Deny {
        /// User name
        name: UserName,
    },
}

/// The source of a new password.
#[derive(Args, Debug)]
struct NewPassword {
    /// File whose first line is the new password; use - for standard input. Distinct from
    /// --password-file, which holds the login password [default: prompt on a terminal, otherwise
    /// standard input]
    #[arg(long, value_name = "FILE")]
    new_password_file: Option<PathBuf>,
}

/// A cluster-wide role.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum Tag {
    /// Manage brokers and users
    Administrator,
    /// Read cluster status
    Monitoring,
}

impl From<Tag> for UserTag {
    fn from(tag: Tag) -> UserTag {
        match tag {
            Tag::Administrator => UserTag::Administrator,
            Tag::Monitoring => UserTag::Monitoring,
        }
    }
}

/// Runs a `user` subcommand.
pub async fn run(args: UserArgs) -> Result<(), Failure> {
    let json = args.client.json;
    let Some((name, change)) = requested_change(&args)? else {
        return list(&users(&args).await?, json);
    };
    let text = change.description(name, &args.client.vhost);
    for pattern in change.patterns() {
        if let Some(warning) = patterns::warn_if_misread(pattern, &[]) {
            print_warning(&warning);
        }
    }
    let value = change.as_json(name, &args.client.vhost);
    let itself = change.closes_connections() && args.client.login.user.as_ref() == Some(name);
    match session(&args).await? {
        Some(session) => write(&args, &session, name, change).await?,
        None => apply_via_broker(&args.client.client().await?, &args, name, change).await?,
    }
    if json {
        return print_json(&value);
    }
    print_line(&text)?;
    if args.zookeeper.is_some() {
        eprintln!(
            "Written directly to ZooKeeper: the brokers' audit log records the change to user \
             {name}, but not who made it."
        );
    }
    if itself && args.zookeeper.is_none() {
        print_line("This command was logged in as that user, whose connections are now closed")?;
    }
    Ok(())
}

/// The user to change and the change to make, or `None` for `user list`.
fn requested_change(args: &UserArgs) -> Result<Option<(&UserName, Change)>, Failure> {
    let tags_of = |tags: &[Tag]| tags.iter().copied().map(UserTag::from).collect::<Vec<_>>();
    Ok(Some(match &args.command {
        UserCommand::List => return Ok(None),
        UserCommand::Add { name, tags, password } => {
            let password = password.read(args, name)?;
            (name, Change::Add(password, tags_of(tags)))
        }
        UserCommand::Passwd { name, password } => {
            (name, Change::Password(password.read(args, name)?))
        }
        UserCommand::Tags { name, tags, more, force } => {
            let mut all = tags_of(tags);
            all.extend(tags_of(more));
            all.sort_unstable();
            all.dedup();
            (name, Change::Tags(all, *force))
        }
        UserCommand::Delete { name, force } => (name, Change::Delete(*force)),
        UserCommand::Permit { name, configure, write, read } => {
            let of = |pattern: &String| pattern.clone();
            let permissions =
                Permissions { configure: of(configure), write: of(write), read: of(read) };
            (name, Change::Permissions(Some(permissions)))
        }
        UserCommand::Deny { name } => (name, Change::Permissions(None)),
    }))
}

impl NewPassword {
    /// Reads the new password from the file, the terminal or standard input.
    fn read(
        &self,
        args: &UserArgs,
        user: &UserName,
    ) -> Result<bellwether_client::Password, Failure> {
        let login = args.client.login.password_file.as_ref();
        // Reject only an explicit `--password-file`. The environment variable may be set for other
        // commands.
        let given = login.filter(|file| {
            std::env::var_os("BELLWETHER_PASSWORD_FILE").is_none_or(|set| set != file.as_os_str())
        });
        if self.new_password_file.is_none()
            && (args.zookeeper.is_some() || args.client.login.user.is_none())
            && let Some(file) = given
        {
            return Err(Failure::usage(format!(
                "--password-file holds the login password, but this command does not log in: for \
                 the new password of {user}, pass --new-password-file {}",
                quote_for_shell(&file.display().to_string())
            )));
        }
        new_password(user, self.new_password_file.as_deref())
    }
}

/// A requested change. Passwords are not hashed yet.
enum Change {
    Add(bellwether_client::Password, Vec<UserTag>),
    Password(bellwether_client::Password),
    /// The new tags, and whether the last administrator may lose that tag.
    Tags(Vec<UserTag>, bool),
    Delete(bool),
    Permissions(Option<Permissions>),
}

impl Change {
    /// The success message.
    fn description(&self, name: &UserName, host: &VirtualHost) -> String {
        let tags = |tags: &[UserTag]| listed(tags.iter().map(|tag| tag.name()));
        match self {
            Change::Add(_, given) if given.is_empty() => format!(
                "user {name} is added with no permissions: grant some with `bellwether user \
                 permit {}`",
                quote_for_shell(name.as_str())
            ),
            Change::Add(_, given) => format!(
                "user {name} is added with the {} {}; grant permissions on queues and exchanges \
                 with `bellwether user permit {}`",
                if given.len() == 1 { "tag" } else { "tags" },
                tags(given),
                quote_for_shell(name.as_str())
            ),
            Change::Password(_) => format!("user {name} has a new password"),
            Change::Tags(given, _) if given.is_empty() => {
                format!("user {name} now has no tags")
            }
            Change::Tags(given, _) => format!("user {name} now has these tags: {}", tags(given)),
            Change::Delete(_) => format!("user {name} is deleted"),
            Change::Permissions(Some(Permissions { configure, write, read })) => {
                let may = |what: &str, pattern: &str| match pattern {
                    "" => format!("{what} nothing"),
                    pattern => format!("{what} {pattern:?}"),
                };
                format!(
                    "user {name} now has these permissions in virtual host {host}: {}, {}, {}",
                    may("configure", configure),
                    may("write", write),
                    may("read", read)
                )
            }
            Change::Permissions(None) => {
                format!("user {name} now has no permissions in virtual host {host}")
            }
        }
    }

    fn as_json(&self, name: &UserName, host: &VirtualHost) -> serde_json::Value {
        let mut value = json!({ "user": name.as_str(), "done": true });
        match self {
            Change::Add(_, tags) | Change::Tags(tags, _) => {
                value["tags"] = tags.iter().map(|tag| tag.name()).collect();
            }
            Change::Permissions(permissions) => {
                value["vhost"] = host.as_str().into();
                value["permissions"] = permissions.as_ref().map(|may| {
                    json!({ "configure": may.configure, "write": may.write, "read": may.read })
                }).into();
            }
            Change::Password(_) | Change::Delete(_) => {}
        }
        value
    }

    fn patterns(&self) -> Vec<&str> {
        match self {
            Change::Permissions(Some(Permissions { configure, write, read })) => {
                vec![configure, write, read]
            }
            _ => Vec::new(),
        }
    }

    /// Whether the change closes the user's connections.
    fn closes_connections(&self) -> bool {
        matches!(self, Change::Password(_) | Change::Delete(_))
    }
}

async fn apply_via_broker(
    client: &Client,
    args: &UserArgs,
    name: &UserName,
    change: Change,
) -> Result<(), Failure> {
    match change {
        Change::Add(password, tags) => client.add_user(name, &password, tags).await?,
        Change::Password(password) => client.set_password(name, &password).await?,
        Change::Tags(tags, force) => client.set_tags(name, tags, force).await?,
        Change::Delete(force) => client.delete_user(name, force).await?,
        Change::Permissions(permissions) => {
            client.set_permissions(name, &args.client.vhost, permissions).await?;
        }
    }
    Ok(())
}

async fn write(
    args: &UserArgs,
    session: &Arc<dyn Coordinator>,
    name: &UserName,
    change: Change,
) -> Result<(), Failure> {
    let derive = |password| Credentials::derive(&password, rand::random());
    let (change, force) = match change {
        Change::Add(password, tags) => {
            let (credentials, tags) = (derive(password), tags.into_iter().collect());
            (UserChange::Add { credentials, tags }, true)
        }
        Change::Password(password) => (UserChange::SetPassword(derive(password)), true),
        Change::Tags(tags, force) => (UserChange::SetTags(tags.into_iter().collect()), force),
        Change::Delete(force) => (UserChange::Delete, force),
        Change::Permissions(permissions) => {
            (UserChange::SetPermissions(args.client.vhost.clone(), permissions), true)
        }
    };
    if !force {
        let users = with_timeout(args, read_users(&**session)).await.map_err(Failure::NotDone)?;
        if removes_last_administrator(&users.map_err(Failure::not_done)?, name, &change) {
            close(session).await;
            return Err(Failure::not_done(UserError::LastAdministrator(name.clone())));
        }
    }
    let applied =
        with_timeout(args, apply(&**session, name, &change)).await.map_err(Failure::Unknown)?;
    close(session).await;
    applied.map_err(|error| match error {
        ApplyError::Undecided(_) => Failure::Unknown(error.to_string()),
        ApplyError::User(UserError::Pattern(_)) => Failure::usage(error),
        ApplyError::User(_) | ApplyError::Read(_) | ApplyError::Refused(_) => {
            Failure::not_done(error)
        }
    })
}

/// Whether the change would leave the cluster without an administrator.
fn removes_last_administrator(users: &[UserSummary], name: &UserName, change: &UserChange) -> bool {
    let stays = match change {
        UserChange::Delete => false,
        UserChange::SetTags(tags) => tags.contains(&UserTag::Administrator),
        UserChange::Add { .. } | UserChange::SetPassword(_) | UserChange::SetPermissions(..) => {
            true
        }
    };
    let mut administrators =
        users.iter().filter(|user| user.tags.contains(&UserTag::Administrator));
    !stays
        && administrators.next().is_some_and(|one| one.user == *name)
        && administrators.next().is_none()
}

async fn users(args: &UserArgs) -> Result<Vec<UserSummary>, Failure> {
    let Some(session) = session(args).await? else {
        return Ok(args.client.client().await?.users().await?);
    };
    let read = with_timeout(args, read_users(&*session)).await.map_err(Failure::NotDone)?;
    close(&session).await;
    read.map_err(Failure::not_done)
}

async fn read_users(session: &dyn Coordinator) -> Result<Vec<UserSummary>, ReadError> {
    session.sync().await?;
    let dir = paths::users();
    let mut users = Vec::new();
    for child in session.children(&dir).await? {
        let path = dir.child(&child);
        let name = paths::decode(&child).and_then(|name| UserName::new(name).ok());
        let (Some(user), Some(document)) = (name, session.read(&path).await?) else { continue };
        let record = UserRecord::parse(&document.bytes)
            .map_err(|error| ReadError::Denied(format!("{path}: {error}")))?;
        let tags = record.tags.into_iter().collect();
        users.push(UserSummary {
            user,
            tags,
            permissions: record.permissions.into_iter().collect(),
        });
    }
    users.sort_by(|one, two| one.user.cmp(&two.user));
    Ok(users)
}

/// Opens a ZooKeeper session if `--zookeeper` was given.
async fn session(args: &UserArgs) -> Result<Option<Arc<dyn Coordinator>>, Failure> {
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
         brokers have started, pass --found"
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

fn list(users: &[UserSummary], json: bool) -> Result<(), Failure> {
    if json {
        let rows = users.iter().map(|user| {
            let permissions = user.permissions.iter().map(|(host, permissions)| {
                let Permissions { configure, write, read } = permissions;
                json!({ "vhost": host.as_str(), "configure": configure, "write": write, "read": read })
            });
            let tags: Vec<&str> = user.tags.iter().map(|tag| tag.name()).collect();
            json!({ "user": user.user.as_str(), "tags": tags, "permissions": permissions.collect::<Vec<_>>() })
        });
        return print_json(&rows.collect());
    }
    let mut rows = table(&["user", "tags", "vhost", "configure", "write", "read"]);
    for user in users {
        let tags = listed(user.tags.iter().map(|tag| tag.name()));
        if user.permissions.is_empty() {
            rows.add_row([user.user.as_str(), &tags, "-", "-", "-", "-"]);
        }
        for (host, Permissions { configure, write, read }) in &user.permissions {
            let shown = |pattern: &str| format!("{pattern:?}");
            let (configure, write, read) = (shown(configure), shown(write), shown(read));
            rows.add_row([user.user.as_str(), &tags, host.as_str(), &configure, &write, &read]);
        }
    }
    print_table(&rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(name: &str) -> UserName {
        UserName::new(name).unwrap()
    }

    fn summary(name: &str, tags: &[UserTag]) -> UserSummary {
        UserSummary { user: user(name), tags: tags.to_vec(), permissions: Vec::new() }
    }

    #[test]
    fn what_a_user_may_do_from_now_on_is_said_as_a_whole() {
        let host = VirtualHost::default();
        let may = |configure: &str, write: &str, read: &str| {
            let of = |pattern: &str| pattern.to_owned();
            let all = Permissions { configure: of(configure), write: of(write), read: of(read) };
            Change::Permissions(Some(all))
        };
        assert_eq!(
            may("", "orders.*", ".*").description(&user("bob"), &host),
            "user bob now has these permissions in virtual host /: configure nothing, write \
             \"orders.*\", read \".*\""
        );
        let json = may("", "a", "b").as_json(&user("bob"), &host);
        assert_eq!(json["permissions"]["write"], "a");
        let added = Change::Add(bellwether_client::Password::new("x").unwrap(), Vec::new());
        let text = added.description(&user("bill ing"), &host);
        assert!(text.ends_with("`bellwether user permit 'bill ing'`"), "{text}");
    }

    #[test]
    fn a_chroot_without_a_cluster_is_named_and_so_is_a_missing_one() {
        let misspelt = no_cluster_message("h:2181/belwether", &"x");
        assert!(misspelt.contains("is /belwether the chroot") && misspelt.contains("--found"));
        for root in ["h:2181", "h:2181/"] {
            let text = no_cluster_message(root, &"x");
            assert!(text.contains("such as h:2181/bellwether"), "{text}");
        }
    }

    #[test]
    fn only_the_last_of_the_administrators_is_kept() {
        let root = summary("root", &[UserTag::Administrator]);
        let eye = summary("eye", &[UserTag::Monitoring]);
        let alone = [root.clone(), eye.clone()];
        let ends = |users: &[UserSummary], name: &str, change: &UserChange| {
            removes_last_administrator(users, &user(name), change)
        };
        let untag = UserChange::SetTags([UserTag::Monitoring].into());
        assert!(ends(&alone, "root", &UserChange::Delete) && ends(&alone, "root", &untag));
        assert!(!ends(&alone, "eye", &UserChange::Delete));
        let keeps = UserChange::SetTags(UserTag::ALL.into_iter().collect());
        assert!(!ends(&alone, "root", &keeps));
        let two = [root, summary("second", &[UserTag::Administrator]), eye];
        assert!(!ends(&two, "root", &UserChange::Delete));
    }
}
