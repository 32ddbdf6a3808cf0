//! Client credentials, the password file and the SCRAM key cache. The key is derived once for all connections, on a
//! blocking thread.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bellwether_protocol::client::LoginData;
use bellwether_protocol::names::UserName;
use bellwether_protocol::scram::{Password, SaltedPassword};
use parking_lot::Mutex;

use crate::token::TokenLogin;

/// How the client authenticates.
#[derive(Clone, Debug)]
pub(crate) enum Login {
    /// With a user name and password, using SCRAM-SHA-256.
    Password(PasswordLogin),
    /// As the user named in the client certificate.
    Certificate,
    /// With an OAuth 2 access token.
    Token(TokenLogin),
}

/// A user and a password. Clones share the password and the derived key.
#[derive(Clone, Debug)]
pub(crate) struct PasswordLogin {
    user: UserName,
    current: Arc<Mutex<Current>>,
    /// Where the password is read again for each login.
    file: Option<PathBuf>,
    derived: KeyCache,
}

/// The last password that was given or read.
#[derive(Debug)]
struct Current {
    password: Password,
    /// The message for SASL PLAIN, if the application allows that mechanism.
    plain: Option<LoginData>,
    /// The password is from the file, and ends in spaces that an editor does not show.
    ends_in_spaces: bool,
}

pub(crate) type KeyCache = Arc<tokio::sync::Mutex<Option<Derived>>>;

/// The key cached for the last password and salt.
#[derive(Debug)]
pub(crate) struct Derived {
    password: Password,
    salt: Vec<u8>,
    iterations: u32,
    salted: SaltedPassword,
}

impl PasswordLogin {
    pub(crate) fn new(user: UserName, password: Password) -> PasswordLogin {
        let current =
            Arc::new(Mutex::new(Current { password, plain: None, ends_in_spaces: false }));
        PasswordLogin { user, current, file: None, derived: Arc::default() }
    }

    /// Shares the key with other logins.
    pub(crate) fn with_cache(self, derived: KeyCache) -> PasswordLogin {
        PasswordLogin { derived, ..self }
    }

    pub(crate) fn with_file(self, file: Option<PathBuf>) -> PasswordLogin {
        PasswordLogin { file, ..self }
    }

    /// Allows PLAIN. A RabbitMQ hash is of the password as it was `typed`, not of its normalized
    /// form.
    pub(crate) fn with_plain(self, typed: &str) -> PasswordLogin {
        self.current.lock().plain = Some(self.plain_message(typed));
        self
    }

    /// Takes the password from the file, if there is one. The last password stays if the file has
    /// none, as while it is being rewritten.
    pub(crate) async fn read_file(&self) {
        let Some(file) = self.file.clone() else { return };
        let read = tokio::task::spawn_blocking(move || read_password(&file)).await;
        match read.unwrap_or_else(|error| Err(error.to_string())) {
            Ok(Some((password, typed))) => {
                let mut current = self.current.lock();
                current.password = password;
                current.ends_in_spaces = typed.ends_with(char::is_whitespace);
                if current.plain.is_some() {
                    current.plain = Some(self.plain_message(&typed));
                }
            }
            Ok(None) => {}
            Err(reason) => {
                tracing::debug!(reason, "no password in the password file; using the last one");
            }
        }
    }

    /// A remark for a refused login, if the password in the file ends in spaces.
    pub(crate) fn trailing_spaces_hint(&self) -> Option<String> {
        let file = self.file.as_ref().filter(|_| self.current.lock().ends_in_spaces)?;
        Some(format!("the password in {} ends in spaces, which count", file.display()))
    }

    fn plain_message(&self, typed: &str) -> LoginData {
        format!("\0{}\0{typed}", self.user.as_str()).into()
    }

    /// The PLAIN message, if it may be sent on a connection that is `secured` by TLS or loopback.
    pub(crate) fn plain(&self, secured: bool) -> Option<LoginData> {
        self.current.lock().plain.clone().filter(|_| secured)
    }

    pub(crate) fn user(&self) -> &UserName {
        &self.user
    }

    /// Returns the salted password from the cache, or derives it. The derivation holds the lock and
    /// fills the cache even if the caller times out. Otherwise each retry on a busy machine would
    /// start another derivation beside the abandoned ones, and none would finish in time.
    pub(crate) async fn salted(
        &self,
        salt: &[u8],
        iterations: u32,
    ) -> Result<SaltedPassword, String> {
        let mut derived = Arc::clone(&self.derived).lock_owned().await;
        let password = self.current.lock().password.clone();
        if let Some(known) = derived.as_ref()
            && known.password == password
            && (known.salt.as_slice(), known.iterations) == (salt, iterations)
        {
            return Ok(known.salted.clone());
        }
        let salt = salt.to_vec();
        let deriving = tokio::task::spawn_blocking(move || {
            let salted = password.salted(&salt, iterations).map_err(|error| error.to_string())?;
            *derived = Some(Derived { password, salt, iterations, salted: salted.clone() });
            Ok(salted)
        });
        deriving.await.map_err(|error| format!("the key could not be derived: {error}"))?
    }
}

/// The password in the first line of `file`, normalized and as it was typed. `None` unless the file
/// is a regular one: opening a pipe again would block, or take somebody else's input.
fn read_password(file: &Path) -> Result<Option<(Password, String)>, String> {
    if !std::fs::metadata(file).map_err(|error| error.to_string())?.is_file() {
        return Ok(None);
    }
    let text = bellwether_text::read_file(file).map_err(|error| error.to_string())?;
    let typed = text.split(['\r', '\n']).next().unwrap_or_default();
    let password = Password::new(typed).map_err(|error| error.to_string())?;
    Ok(Some((password, typed.to_owned())))
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn password_is_sent_only_on_request_and_on_a_secured_connection() {
        let login = PasswordLogin::new(UserName::new("a").unwrap(), Password::new("b").unwrap());
        assert_eq!(login.plain(true), None);
        let login = login.with_plain("b");
        assert_eq!(login.plain(false), None);
        assert_eq!(login.plain(true), Some("\0a\0b".to_owned().into()));
    }

    #[tokio::test]
    async fn the_last_password_stays_unless_a_regular_file_has_another() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("password");
        let login = PasswordLogin::new(UserName::new("a").unwrap(), Password::new("b").unwrap());
        let login = login.with_plain("b").with_file(Some(file.clone()));
        let expect = async |typed: &str| {
            login.read_file().await;
            assert_eq!(login.plain(true), Some(format!("\0a\0{typed}").into()));
            let salted = Password::new(typed).unwrap().salted(b"one salt", 4096).unwrap();
            assert_eq!(login.salted(b"one salt", 4096).await, Ok(salted));
        };
        expect("b").await;
        std::fs::write(&file, "new\r\nmore").unwrap();
        expect("new").await;
        std::fs::write(&file, "").unwrap();
        expect("new").await;
        std::fs::remove_file(&file).unwrap();
        expect("new").await;
        #[cfg(unix)]
        {
            assert!(std::process::Command::new("mkfifo").arg(&file).status().unwrap().success());
            expect("new").await;
        }
    }

    #[tokio::test]
    async fn cancelled_login_leaves_its_key_for_the_retry() {
        let password = Password::new("correct horse").unwrap();
        let login = PasswordLogin::new(UserName::new("alice").unwrap(), password);
        drop(login.salted(b"sixteen byte salt", 4096).now_or_never());
        assert!(login.derived.lock().await.is_some(), "the abandoned derivation was not cached");
    }
}
