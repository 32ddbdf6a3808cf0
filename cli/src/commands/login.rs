//! Login flags and password input. Passwords come from a file, the environment, standard input or a
//! prompt, and never from an argument, which other users of the machine can read.

use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};

use bellwether_client::admin::{Password, UserName};
use clap::Args;

use super::table::print_warning;
use crate::outcome::Failure;

/// The environment variable that supplies the password when no file is given.
const PASSWORD_VARIABLE: &str = "BELLWETHER_PASSWORD";

/// Login flags.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Connection and output")]
pub struct LoginArgs {
    /// User to log in as. The password comes from --password-file, BELLWETHER_PASSWORD or a prompt
    #[arg(long, global = true, value_name = "NAME", env = "BELLWETHER_USER")]
    pub user: Option<UserName>,
    /// File whose first line is the password; use - for standard input
    #[arg(long, global = true, value_name = "FILE", env = "BELLWETHER_PASSWORD_FILE")]
    pub password_file: Option<PathBuf>,
    /// Log in as the user named in the client certificate (--tls-cert), without a password
    #[arg(long, global = true, env = "BELLWETHER_EXTERNAL", value_name = "BOOL", default_value = "false",
          default_missing_value = "true", num_args = 0..=1, require_equals = true, hide_possible_values = true)]
    pub external: bool,
    /// Send the password itself, over TLS or loopback only. LDAP and login services need this
    #[arg(long, global = true, env = "BELLWETHER_SEND_PASSWORD", value_name = "BOOL", default_value = "false",
          default_missing_value = "true", num_args = 0..=1, require_equals = true, hide_possible_values = true)]
    pub send_password: bool,
    /// File with an OAuth 2 access token; use - for standard input, or set BELLWETHER_TOKEN
    #[arg(
        long,
        global = true,
        value_name = "FILE",
        env = "BELLWETHER_TOKEN_FILE",
        hide_env_values = true
    )]
    pub token_file: Option<PathBuf>,
}

impl LoginArgs {
    /// The user name and password, or `None` if no user was given.
    pub fn credentials(&self) -> Result<Option<(String, String)>, Failure> {
        if self.external {
            return match self.user.as_ref().map(masked) {
                Some(user) => Err(Failure::usage(format!(
                    "--external logs in as the user named in the certificate: omit --user {user} \
                     (BELLWETHER_USER)"
                ))),
                None => Ok(None),
            };
        }
        let Some(user) = &self.user else {
            return match self.password_file {
                Some(_) => Err(Failure::usage(
                    "--password-file needs --user NAME, because it holds the login password; to \
                     set a new user's password, use --new-password-file",
                )),
                None => Ok(None),
            };
        };
        let password = match &self.password_file {
            // The client reads such a file again, and mentions spaces only if the login fails.
            Some(file) if file.is_file() => first_line(file)?,
            Some(file) => read(file)?,
            None => match std::env::var(PASSWORD_VARIABLE) {
                Ok(password) => password,
                Err(_) if std::io::stdin().is_terminal() => {
                    prompt_password(&format!("Password for {}: ", masked(user)))?
                }
                Err(_) => {
                    return Err(Failure::usage(self.without_password(format!(
                        "no password for user {user}: pass --password-file FILE, or set \
                         {PASSWORD_VARIABLE}"
                    ))));
                }
            },
        };
        Ok(Some((user.to_string(), password)))
    }

    /// Masks the password in a login error if `--user` may have been given as `name:password`. It
    /// cannot be refused, because a user name may contain a colon.
    pub fn without_password(&self, error: String) -> String {
        let Some(user) = &self.user else { return error };
        let quoted = format!("{:?}", user.as_str());
        let quoted = &quoted[1..quoted.len() - 1];
        if !quoted.contains(':') || !(error.contains(user.as_str()) || error.contains(quoted)) {
            return error;
        }
        let error = error.replace(quoted, &masked(user)).replace(user.as_str(), &masked(user));
        format!("{error}; --user takes only a name, not name:password")
    }
}

/// `user` with everything after its first colon masked.
fn masked(user: &UserName) -> String {
    user.as_str()
        .split_once(':')
        .map_or_else(|| user.to_string(), |(name, _)| format!("{name}:***"))
}

/// Reads a new password from `file`, else from a prompt with confirmation, else from the first line
/// of standard input.
pub fn new_password(user: &UserName, file: Option<&Path>) -> Result<Password, Failure> {
    let password = match file {
        Some(file) => read(file)?,
        None if std::io::stdin().is_terminal() => {
            let password = prompt_password(&format!("New password for {user}: "))?;
            if password != prompt_password("Repeat the password: ")? {
                return Err(Failure::usage("the passwords do not match; nothing was changed"));
            }
            password
        }
        None => read(Path::new("-"))?,
    };
    Password::new(&password).map_err(Failure::usage)
}

pub fn prompt_password(prompt: &str) -> Result<String, Failure> {
    rpassword::prompt_password(prompt)
        .map_err(|error| Failure::usage(format!("cannot prompt for a password: {error}")))
}

/// Like [`first_line`], and warns of trailing spaces.
pub fn read(file: &Path) -> Result<String, Failure> {
    let password = first_line(file)?;
    if let Some(warning) = trailing_spaces_warning(file, &password) {
        print_warning(&warning);
    }
    Ok(password)
}

/// An editor does not show such spaces, so nobody types them at a login.
pub fn trailing_spaces_warning(file: &Path, password: &str) -> Option<String> {
    let has_spaces = password.ends_with(char::is_whitespace);
    has_spaces.then(|| format!("the password in {} ends in spaces, which count", shown(file)))
}

fn shown(file: &Path) -> String {
    match file == Path::new("-") {
        true => "standard input".to_owned(),
        false => file.display().to_string(),
    }
}

/// Reads the first line of `file` without its line ending. `-` is standard input.
pub fn first_line(file: &Path) -> Result<String, Failure> {
    let shown = shown(file);
    let cannot = |error: std::io::Error| {
        Failure::usage(format!("cannot read a password from {shown}: {error}"))
    };
    let text = match file == Path::new("-") {
        true => bellwether_text::read(std::io::stdin()),
        false => bellwether_text::read_file(file),
    };
    match text.map_err(cannot)?.split(['\r', '\n']).next() {
        Some(line) if !line.is_empty() => Ok(line.to_owned()),
        _ => Err(Failure::usage(format!("there is no password in the first line of {shown}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_the_first_line_of_its_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("password");
        for (text, password) in [
            ("pencil\n", "pencil"),
            ("pencil", "pencil"),
            ("a b \r\nmore", "a b "),
            ("\u{feff}pencil\r", "pencil"),
        ] {
            std::fs::write(&file, text).unwrap();
            assert_eq!(read(&file).unwrap(), password);
        }
        std::fs::write(&file, b"\xff\xfep\0w\0\r\0\n\0").unwrap();
        assert_eq!(read(&file).unwrap(), "pw");
        std::fs::write(&file, b"p\0w\0").unwrap();
        assert!(matches!(read(&file), Err(Failure::Usage(reason)) if reason.contains("UTF-8")));
        for empty in ["", "\npencil"] {
            std::fs::write(&file, empty).unwrap();
            assert!(
                matches!(read(&file), Err(Failure::Usage(reason)) if reason.contains("first line"))
            );
        }
        assert!(matches!(read(Path::new("/nowhere/p")), Err(Failure::Usage(_))));
    }

    #[test]
    fn a_password_without_a_user_is_a_usage_error() {
        let args = LoginArgs { password_file: Some("p".into()), ..LoginArgs::default() };
        assert!(matches!(args.credentials(), Err(Failure::Usage(text)) if text.contains("--user")));
        let nobody = LoginArgs::default();
        assert!(matches!(nobody.credentials(), Ok(None)));
    }

    #[test]
    fn a_login_by_certificate_names_no_user() {
        let user = Some(UserName::new("alice").unwrap());
        let both = LoginArgs { user, external: true, ..LoginArgs::default() };
        assert!(matches!(both.credentials(), Err(Failure::Usage(text)) if text.contains("alice")));
        let alone = LoginArgs { user: None, external: true, ..LoginArgs::default() };
        assert!(matches!(alone.credentials(), Ok(None)));
    }
}
