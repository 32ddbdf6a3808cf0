//! Logging in with an OAuth 2 access token, from a file or the environment.

use std::path::Path;

use bellwether_client::ClientBuilder;
use bellwether_identity::{TOKEN_BYTES_MAX, is_token};

use super::login::LoginArgs;
use crate::outcome::Failure;

/// The environment variable that supplies the token when no other login is given.
const TOKEN_VARIABLE: &str = "BELLWETHER_TOKEN";

impl LoginArgs {
    /// Adds the token to `builder`, if there is one.
    pub fn with_token(&self, builder: ClientBuilder) -> Result<ClientBuilder, Failure> {
        let has_other_login = self.user.is_some() || self.external;
        let Some(file) = self.token_file.clone() else {
            return match std::env::var(TOKEN_VARIABLE) {
                Ok(text) if !has_other_login && !text.is_empty() => {
                    Ok(builder.token(parse(&text, TOKEN_VARIABLE).map_err(Failure::usage)?))
                }
                Ok(_) | Err(_) => Ok(builder),
            };
        };
        if has_other_login {
            return Err(Failure::usage(
                "--token-file logs in as the user named in the token: omit --user \
                 (BELLWETHER_USER) and --external",
            ));
        }
        let first = read(&file).map_err(Failure::usage)?;
        // Standard input and pipes can be read only once.
        Ok(match file != Path::new("-") && file.is_file() {
            true => builder.token_from(move || std::future::ready(read(&file))),
            false => builder.token(first),
        })
    }
}

pub(super) fn read(file: &Path) -> Result<String, String> {
    let shown = file.display().to_string();
    // The errors below would print it.
    if shown.len() > 100 && is_token(&shown) {
        return Err(format!("--token-file takes a file; put the token itself in {TOKEN_VARIABLE}"));
    }
    let text = match file == Path::new("-") {
        true => bellwether_text::read(std::io::stdin()),
        false => bellwether_text::read_file(file),
    };
    parse(&text.map_err(|error| format!("cannot read a token from {shown}: {error}"))?, &shown)
}

fn parse(text: &str, source: &str) -> Result<String, String> {
    let token = text.trim();
    match is_token(token) && token.len() <= TOKEN_BYTES_MAX {
        true => Ok(token.to_owned()),
        false => Err(format!(
            "{source} must hold only an access token: a JWT of at most {TOKEN_BYTES_MAX} bytes"
        )),
    }
}
