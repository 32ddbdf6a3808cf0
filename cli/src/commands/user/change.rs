//! A requested change to a user: its messages, and how a broker applies it.

use bellwether_client::admin::{AccountUpdate, Password, Permissions, Put, UserName, UserTag};
use bellwether_client::{Client, VirtualHost};
use bellwether_shard::names::shell_quote::quote_for_shell;
use serde_json::json;

use crate::commands::table::{listed, print_notice};
use crate::commands::vhost;
use crate::outcome::Failure;
use crate::values::DurationArg;

/// A requested change. Passwords are not hashed yet.
pub enum Change {
    Add(Password, Vec<String>),
    Password(Password),
    /// A new password, and how long the old one stays valid.
    Rotate(Password, DurationArg),
    /// The new tags, and whether the last administrator may lose that tag.
    Tags(Vec<String>, bool),
    LoopbackOnly(bool),
    Delete(bool),
    Permissions(Option<Permissions>),
}

impl Change {
    /// The success message.
    pub fn description(&self, name: &UserName, host: &VirtualHost) -> String {
        let tags = |tags: &[String]| listed(tags.iter().map(String::as_str));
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
            Change::Rotate(_, keep_old) => {
                format!("user {name} has a new password; the old one stops working in {keep_old}")
            }
            Change::Tags(given, _) if given.is_empty() => {
                format!("user {name} now has no tags")
            }
            Change::Tags(given, _) => format!("user {name} now has these tags: {}", tags(given)),
            Change::LoopbackOnly(true) => format!("user {name} now logs in from loopback only"),
            Change::LoopbackOnly(false) => format!("user {name} now logs in from any address"),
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

    pub fn as_json(&self, name: &UserName, host: &VirtualHost) -> serde_json::Value {
        let mut value = json!({ "user": name.as_str(), "done": true });
        match self {
            Change::Add(_, tags) | Change::Tags(tags, _) => {
                value["tags"] = json!(tags);
            }
            Change::LoopbackOnly(only) => value["loopback_only"] = (*only).into(),
            Change::Permissions(permissions) => {
                value["vhost"] = host.as_str().into();
                value["permissions"] = permissions.as_ref().map(|may| {
                    json!({ "configure": may.configure, "write": may.write, "read": may.read })
                }).into();
            }
            Change::Rotate(_, keep_old) => value["keep_old"] = keep_old.to_string().into(),
            Change::Password(_) | Change::Delete(_) => {}
        }
        value
    }

    pub fn patterns(&self) -> Vec<&str> {
        match self {
            Change::Permissions(Some(Permissions { configure, write, read })) => {
                vec![configure, write, read]
            }
            _ => Vec::new(),
        }
    }

    /// Whether the change closes the user's connections.
    pub fn closes_connections(&self) -> bool {
        matches!(self, Change::Password(_) | Change::Delete(_))
    }

    /// Names the tags or permissions that the change takes away, and checks its virtual host.
    pub async fn note_replaced(&self, client: &Client, name: &UserName) -> Result<(), Failure> {
        match self {
            Change::Permissions(Some(_)) => vhost::note_if_new(client).await?,
            Change::Permissions(None) => vhost::check_exists(client).await?,
            Change::Tags(..) => {}
            _ => return Ok(()),
        }
        // Whatever fails here, such as an unknown user, fails the change with a better explanation.
        let accounts = client.accounts(false).await.unwrap_or_default();
        let Some(account) = accounts.iter().find(|one| one.user == *name) else { return Ok(()) };
        let old = account.grant(client.virtual_host()).map(|grant| &grant.permissions);
        match (self, old) {
            (Change::Tags(new, _), _) if account.tags.iter().any(|old| !new.contains(old)) => {
                print_notice(&format!("note: this replaces the tags {}", listed(&account.tags)));
            }
            (Change::Permissions(new), Some(old)) if new.as_ref() != Some(old) => {
                let Permissions { configure, write, read } = old;
                print_notice(&format!(
                    "note: this replaces configure {configure:?}, write {write:?}, read {read:?}"
                ));
            }
            (Change::Permissions(None), None) => {
                print_notice(&format!("note: {name} had no permissions there, so nothing changes"));
            }
            _ => {}
        }
        Ok(())
    }

    /// Applies the change through a broker.
    pub async fn apply(
        self,
        client: &Client,
        name: &UserName,
        host: &VirtualHost,
    ) -> Result<(), Failure> {
        match self {
            Change::Add(password, tags) => match built_in_tags(&tags) {
                Some(tags) => client.add_user(name, &password, tags).await?,
                None => {
                    // Only `add_user` refuses to overwrite a user, and it cannot carry these tags.
                    let mut update = set_tags(name, tags, false);
                    update.must_exist = false;
                    client.check_put(Put::Account(update.clone())).await?;
                    client.add_user(name, &password, Vec::new()).await?;
                    update.must_exist = true;
                    client.put(Put::Account(update)).await?;
                }
            },
            Change::Password(password) => client.set_password(name, &password).await?,
            Change::Rotate(password, keep_old) => {
                client.rotate_password(name, &password, keep_old.0).await?;
            }
            Change::Tags(tags, force) => match built_in_tags(&tags) {
                Some(tags) => client.set_tags(name, tags, force).await?,
                None => {
                    client.put(Put::Account(set_tags(name, tags, force))).await?;
                }
            },
            Change::LoopbackOnly(only) => {
                client.put(Put::Account(set_loopback_only(name, only))).await?;
            }
            Change::Delete(force) => client.delete_user(name, force).await?,
            Change::Permissions(may) => client.set_permissions(name, host, may).await?,
        }
        Ok(())
    }
}

pub fn set_tags(name: &UserName, tags: Vec<String>, force: bool) -> AccountUpdate {
    let mut update = AccountUpdate::new(name.clone());
    (update.tags, update.force, update.must_exist) = (Some(tags), force, true);
    update
}

pub fn set_loopback_only(name: &UserName, only: bool) -> AccountUpdate {
    let mut update = AccountUpdate::new(name.clone());
    (update.loopback_only, update.must_exist) = (Some(only), true);
    update
}

/// `tags` as [`UserTag`]s, if all of them are.
fn built_in_tags(tags: &[String]) -> Option<Vec<UserTag>> {
    tags.iter().map(|name| UserTag::ALL.into_iter().find(|tag| tag.name() == name)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(name: &str) -> UserName {
        UserName::new(name).unwrap()
    }

    #[test]
    fn a_permission_change_prints_all_resulting_permissions() {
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
        let added = Change::Add(Password::new("x").unwrap(), Vec::new());
        let text = added.description(&user("bill ing"), &host);
        assert!(text.ends_with("`bellwether user permit 'bill ing'`"), "{text}");
    }
}
