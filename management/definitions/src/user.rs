//! Users in RabbitMQ's JSON form.

use bellwether_client::Client;
use bellwether_client::admin::{Account, AccountUpdate, ManageError, Secret, UserName, limit};
use serde_json::{Value, json};

use crate::json::{Fields, Invalid};
use crate::limits;

/// RabbitMQ's default user, whose password is public. It logs in from loopback only.
pub(crate) const GUEST: &str = "guest";

/// A user as a file or a request describes it. `None` means that the field was not given.
#[derive(Clone, PartialEq, Eq)]
pub struct User {
    pub name: UserName,
    pub password: Option<Password>,
    pub tags: Option<Vec<String>>,
    pub loopback_only: Option<bool>,
    pub limits: Vec<limit::Change>,
}

/// A user's password. It has no `Debug`, so that it cannot reach a log.
#[derive(Clone, PartialEq, Eq)]
pub enum Password {
    Plain(String),
    /// A hash, or the empty secret of a user without a password.
    Hashed(Secret),
}

impl User {
    /// Reads `password`, `password_hash`, `hashing_algorithm`, `tags`, `limits` and Bellwether's own
    /// `loopback_only`.
    ///
    /// # Errors
    /// [`Invalid`] if a field is malformed. The text never contains the password or its hash.
    pub fn parse(name: &str, body: &Value) -> Result<User, Invalid> {
        let fields = Fields::of(body)?;
        let plain = fields.nonempty("password")?;
        let password = match (plain, fields.text("password_hash")?) {
            (Some(plain), None | Some("")) => Some(Password::Plain(plain.to_owned())),
            (_, Some(hash)) => {
                let secret = Secret::import(fields.nonempty("hashing_algorithm")?, hash);
                Some(Password::Hashed(secret.map_err(|error| Invalid(error.to_string()))?))
            }
            (None, None) => fields.get("password").map(|_| Password::Hashed(Secret::default())),
        };
        let (tags, loopback_only) = (fields.tags()?, fields.flag("loopback_only")?);
        let limits = limits::parse(&body["limits"], limit::OF_USER)?;
        Ok(User { name: UserName::new(name)?, password, tags, loopback_only, limits })
    }

    /// What to put, given the account that exists. If `present` includes its secret, an unchanged
    /// password stays as it is, and the user's connections stay open.
    ///
    /// # Errors
    /// [`ManageError::Invalid`] if a plain password is not allowed.
    pub async fn update(&self, present: Option<&Account>) -> Result<AccountUpdate, ManageError> {
        let stored = present.and_then(|account| account.secret.clone());
        let mut update = AccountUpdate::new(self.name.clone());
        update.secret = match &self.password {
            None => None,
            Some(Password::Plain(plain)) => Some(Client::secret_for(plain, stored).await?),
            Some(Password::Hashed(secret)) => {
                stored.filter(|stored| stored.is_same_password(secret)).or(Some(secret.clone()))
            }
        };
        update.tags.clone_from(&self.tags);
        update.limits.clone_from(&self.limits);
        let is_new_guest = present.is_none() && self.name.as_str() == GUEST;
        update.loopback_only = self.loopback_only.or(is_new_guest.then_some(true));
        Ok(update)
    }
}

/// The user as in a definitions file. The hash is empty unless `account` includes its secret.
#[must_use]
pub fn to_json(account: &Account) -> Value {
    let (algorithm, hash) = account.secret.clone().unwrap_or_default().export();
    let mut user = json!({
        "name": account.user.as_str(),
        "password_hash": hash,
        "hashing_algorithm": algorithm,
        "tags": account.tags,
        "limits": limits::of_user(account),
    });
    if account.loopback_only || account.user.as_str() == GUEST {
        user["loopback_only"] = account.loopback_only.into();
    }
    user
}
