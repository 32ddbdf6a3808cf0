//! Translation of the settings of RabbitMQ's HTTP backend and its cache into `[login-service]`.

use super::Plan;
use super::conf::Entry;

/// The plugins that these settings replace.
pub const PLUGINS: [&str; 2] = ["rabbitmq_auth_backend_http", "rabbitmq_auth_backend_cache"];

#[derive(Default)]
pub struct LoginService {
    keys: toml::Table,
    /// The values of `auth_backends`, without their module's prefix.
    backends: Vec<String>,
    is_cached: bool,
}

impl LoginService {
    /// Returns whether the entry belongs to these settings, and can be applied.
    pub fn take(&mut self, entry: &Entry) -> Result<bool, &'static str> {
        let key: Vec<&str> = entry.key.split('.').collect();
        let value = entry.value.trim_start_matches("rabbit_auth_backend_");
        match (key.as_slice(), value) {
            (["auth_backends", _], "http" | "cache" | "internal") => {
                self.backends.push(value.into())
            }
            (["auth_cache", "cached_backend"], "http") => self.is_cached = true,
            (["auth_cache", "cache_ttl"], ms) => self.set("cache-ttl", &time(ms, 86_400_000)?),
            (["auth_http", "request_timeout"], ms) => self.set("timeout", &time(ms, 60_000)?),
            (["auth_http", name], _) if *name == "http_method" || name.ends_with("_path") => {
                self.set(&name.replace('_', "-"), value);
            }
            (["auth_http", "ssl_options", "cacertfile"], _) => self.set("tls-ca", value),
            (["auth_http", "ssl_options", "verify"], "verify_peer")
            | (["auth_http", "ssl_options", "hostname_verification"], "wildcard")
            | (["auth_http", "connection_timeout"], _)
            | (["auth_cache", "cache_module" | "cache_refusals"], _) => {}
            _ => return Ok(false),
        }
        Ok(true)
    }

    pub fn add_to(&self, plan: &mut Plan) -> Result<(), String> {
        let has = |name: &str| self.backends.iter().any(|backend| backend == name);
        let is_enabled = has("http") || (has("cache") && self.is_cached);
        if !is_enabled {
            if !self.keys.is_empty() {
                plan.warnings
                    .push("ignoring auth_http, because auth_backends lacks http".to_owned());
            }
            return Ok(());
        }
        for kind in ["user", "vhost", "resource"] {
            if !self.keys.contains_key(&format!("{kind}-path")) {
                return Err(format!("the http backend needs auth_http.{kind}_path"));
            }
        }
        if !has("internal") {
            plan.warnings
                .push("stored users can log in, although auth_backends lacks internal".into());
        }
        let mut keys = self.keys.clone();
        keys.entry("http-method").or_insert("get".into());
        keys.insert("plaintext".to_owned(), true.into());
        plan.login_service = Some(keys.to_string());
        Ok(())
    }

    fn set(&mut self, key: &str, value: &str) {
        self.keys.insert(key.to_owned(), value.into());
    }
}

fn time(ms: &str, max_ms: u64) -> Result<String, &'static str> {
    let ms: u64 = ms.parse().map_err(|_| "must be a number of milliseconds")?;
    Ok(format!("{}ms", ms.clamp(1_000, max_ms)))
}
