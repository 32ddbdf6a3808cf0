//! The config file's sections for identity providers. They hold lists and tables, so they have no
//! flags.

use std::path::{Path, PathBuf};

use bellwether_identity::{Providers, Settings};

use crate::outcome::Failure;
use crate::secrets::{redact, toml_error};

/// The keys of `[login-service]`, as the image's entry point has translated them.
pub const LOGIN_SERVICE_VARIABLE: &str = "BELLWETHER_TRANSLATED_AUTH_HTTP";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IdentitySections {
    path: PathBuf,
    settings: Settings,
    /// The sections as TOML, without secrets.
    shown: String,
}

impl IdentitySections {
    /// Removes the sections from `table`, which was parsed from `text`. `keys` are the file's
    /// top-level keys.
    pub fn take(
        path: &Path,
        text: &str,
        table: &mut toml::Table,
        keys: &[String],
    ) -> Result<IdentitySections, String> {
        let settings = Settings::parse(text).map_err(|error| {
            let at = error.span().and_then(|span| text.get(span));
            match keys.iter().find(|key| Some(key.as_str()) == at) {
                Some(key) => {
                    format!("{key:?} is inside a section; move it above the first section")
                }
                None => toml_error(text, &error),
            }
        })?;
        let mut shown = String::new();
        for name in Settings::SECTIONS {
            let Some(toml::Value::Table(mut section)) = table.remove(name) else { continue };
            shown.push('\n');
            for key in Settings::SECRETS {
                if section.remove(key).is_some() {
                    shown += &format!("# {key} in [{name}] is set and not shown\n");
                }
            }
            shown += &toml::Table::from_iter([(name.to_owned(), section.into())]).to_string();
        }
        Ok(IdentitySections { path: path.to_owned(), settings, shown: redact(&shown) })
    }

    pub fn shown(&self) -> &str {
        &self.shown
    }

    /// Checks the sections and reads the files that they name.
    pub fn open(&self) -> Result<Providers, Failure> {
        let mut settings = self.settings.clone();
        if let Ok(keys) = std::env::var(LOGIN_SERVICE_VARIABLE) {
            let added = settings.default_login_service(&keys);
            added.map_err(|error| Failure::usage(format!("auth_http: {}", error.message())))?;
        }
        Providers::open(&settings, self.path.parent().unwrap_or(Path::new("")))
            .map_err(|error| Failure::usage(format!("{}: {error}", self.path.display())))
    }
}
