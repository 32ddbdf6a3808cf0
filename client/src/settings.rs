//! Connection settings from a URL or the environment. Each has the name of the CLI's flag.

use std::collections::BTreeMap;
use std::fmt;
use std::io;

use bellwether_net::split_login;
use percent_encoding::percent_decode_str;

use crate::{Client, ClientBuilder, ConnectError, TlsOptions};

const DEFAULT_BROKERS: &str = "127.0.0.1:7400,127.0.0.1:7401,127.0.0.1:7402";
const DEFAULT_PORT: u16 = 7400;

const TLS_PARAMETERS: [&str; 5] = ["tls-ca", "tls-crl", "tls-cert", "tls-key", "tls-server-name"];
const LOGIN_PARAMETERS: [&str; 4] = ["password-file", "token-file", "external", "send-password"];

/// Settings by name. This is not part of the supported API.
#[derive(Clone, Default)]
pub struct Settings(BTreeMap<&'static str, String>);

/// Omits the values, which include the password.
impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

/// # Connecting by a URL or the environment
impl Client {
    /// Connects as a URL says:
    ///
    /// ```text
    /// bellwether://localhost
    /// bellwethers://shop:password@mq1:7400,mq2:7400/orders?tls-ca=/etc/shop/ca.crt
    /// ```
    ///
    /// `bellwethers` means TLS. The port is 7400 and the virtual host `/` unless the URL names
    /// them. Percent-encode `/`, `?`, `#`, `@` and `%` in names and passwords. The parameters are
    /// `tls-ca`, `tls-crl`, `tls-cert`, `tls-key` and `tls-server-name`, which imply TLS, and
    /// `password-file`, `token-file`, `external=true` and `send-password=true`.
    ///
    /// # Errors
    /// [`ConnectError::InvalidSetting`], which quotes no part of the URL, or as for
    /// [`Client::connect`].
    pub async fn connect_url(url: &str) -> Result<Client, ConnectError> {
        Client::builder().connect_url(url).await
    }

    /// Connects as the CLI's environment variables say. An empty variable counts as unset.
    ///
    /// | `BELLWETHER_…` | Value |
    /// |---|---|
    /// | `CONNECT` | `host:port,…`, or a [URL](Client::connect_url), whose parts override the other variables. Default: the ports of `bellwether dev` |
    /// | `VHOST` | The virtual host |
    /// | `USER`, `PASSWORD`, `PASSWORD_FILE`, `SEND_PASSWORD` | A [login](ClientBuilder::login) |
    /// | `TOKEN`, `TOKEN_FILE`, `EXTERNAL` | A login by token or certificate |
    /// | `CONNECT_TLS`, and that with `_CA`, `_CRL`, `_CERT`, `_KEY` or `_SERVER_NAME` | [TLS](TlsOptions) |
    ///
    /// # Errors
    /// As for [`Client::connect_url`].
    pub async fn from_env() -> Result<Client, ConnectError> {
        Client::builder().connect_from_env().await
    }
}

impl ClientBuilder {
    /// Like [`Client::connect_url`]. The URL's parts replace the builder's.
    ///
    /// # Errors
    /// As for [`Client::connect_url`].
    pub async fn connect_url(self, url: &str) -> Result<Client, ConnectError> {
        Settings::of_url(url)?.connect(self).await
    }

    /// Like [`Client::from_env`]. The variables replace the builder's settings.
    ///
    /// # Errors
    /// As for [`Client::connect_url`].
    pub async fn connect_from_env(self) -> Result<Client, ConnectError> {
        let variable = |name: &str| Some(std::env::var_os(name)?.to_string_lossy().into_owned());
        Settings::of_variables(variable)?.connect(self).await
    }
}

impl Settings {
    /// The `url` crate is of no use here, because it takes only one host and port.
    pub fn of_url(url: &str) -> Result<Settings, ConnectError> {
        let mut settings = Settings::default();
        let (scheme, rest) = url.trim().split_once("://").unwrap_or_default();
        match scheme.to_ascii_lowercase().as_str() {
            "bellwether" => {}
            "bellwethers" => settings.set_encoded("tls", "true")?,
            _ => return Err(invalid("a URL begins with bellwether:// or bellwethers://")),
        }
        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        // A part of the password could otherwise pass for a host, and be shown or looked up.
        if login.contains(['/', '?']) || url.contains('#') {
            return Err(invalid("percent-encode /, ?, # and @ in the URL's names and password"));
        }
        let (user, password) = split_login(login);
        settings.set_encoded("user", user)?;
        settings.set_encoded("password", password.unwrap_or_default())?;
        if user.is_empty() && password.is_some() {
            return Err(invalid("the URL has a password, but no user"));
        }
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (hosts, virtual_host) = rest.split_once('/').unwrap_or((rest, ""));
        settings.set_encoded("vhost", virtual_host)?;
        let hosts = hosts.split(',').map(with_port).collect::<Result<Vec<_>, _>>()?;
        settings.0.insert("connect", hosts.join(","));
        for parameter in query.split_terminator('&') {
            settings.set_parameter(parameter)?;
        }
        Ok(settings)
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Whether these settings make another source's value of `name` void. A login is taken whole.
    pub fn overrides(&self, name: &str) -> bool {
        let has = |name| self.0.contains_key(name);
        match name {
            _ if has(name) => true,
            "user" => has("token-file") || has("external"),
            "password" | "password-file" => {
                ["password", "password-file", "token-file", "external"].into_iter().any(has)
            }
            "token" | "token-file" | "external" => {
                ["user", "token-file", "external"].into_iter().any(has)
            }
            _ => false,
        }
    }

    /// Replaces a setting, as a typed flag does.
    pub fn set(&mut self, name: &'static str, value: String) {
        self.0.insert(name, value);
    }

    /// The settings of the environment, whose variables `variable` looks up.
    pub fn of_variables(
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Settings, ConnectError> {
        let url =
            variable("BELLWETHER_CONNECT").filter(|it| it.contains("://") || it.contains('@'));
        let of_url = url.map(|url| Settings::of_url(&url)).transpose()?.unwrap_or_default();
        let mut settings = of_url.clone();
        let names = ["connect", "vhost", "user", "password", "token", "tls"].into_iter();
        for name in names.chain(TLS_PARAMETERS).chain(LOGIN_PARAMETERS) {
            let prefix = if name.starts_with("tls") { "BELLWETHER_CONNECT" } else { "BELLWETHER" };
            let value = variable(&format!("{prefix}_{}", name.to_uppercase().replace('-', "_")));
            if let Some(value) = value.filter(|it| !it.is_empty() && !of_url.overrides(name)) {
                settings.0.insert(name, value);
            }
        }
        Ok(settings)
    }

    fn set_parameter(&mut self, parameter: &str) -> Result<(), ConnectError> {
        let (given, value) = parameter.split_once('=').unwrap_or((parameter, ""));
        let known = [&TLS_PARAMETERS[..], &LOGIN_PARAMETERS].concat();
        match known.iter().find(|name| **name == given) {
            Some(name) if !value.is_empty() && self.get(name).is_none() => {
                self.set_encoded(name, value)
            }
            Some(name) => Err(invalid(format!("the URL's parameter {name} needs one value"))),
            None => Err(invalid(format!("a URL's only parameters are {}", known.join(", ")))),
        }
    }

    fn set_encoded(&mut self, name: &'static str, encoded: &str) -> Result<(), ConnectError> {
        let decoded = percent_decode_str(encoded).decode_utf8();
        let value = decoded.map_err(|_| invalid(format!("the URL's {name} is not UTF-8")))?;
        if !value.is_empty() {
            self.0.insert(name, value.into_owned());
        }
        Ok(())
    }

    async fn connect(&self, builder: ClientBuilder) -> Result<Client, ConnectError> {
        self.apply(builder)?.connect(self.brokers()).await
    }

    pub fn brokers(&self) -> impl Iterator<Item = &str> {
        self.get("connect").unwrap_or(DEFAULT_BROKERS).split(',')
    }

    /// Whether nothing is set but the brokers.
    pub fn is_plain(&self) -> bool {
        self.0.keys().all(|name| *name == "connect")
    }

    /// Gives `builder` everything but the brokers.
    pub fn apply(&self, mut builder: ClientBuilder) -> Result<ClientBuilder, ConnectError> {
        if let Some(virtual_host) = self.get("vhost") {
            builder = builder.virtual_host(virtual_host);
        }
        if self.is_on("send-password")? {
            builder = builder.send_password();
        }
        self.add_login(self.add_tls(builder)?)
    }

    fn add_tls(&self, builder: ClientBuilder) -> Result<ClientBuilder, ConnectError> {
        if !self.is_on("tls")? && TLS_PARAMETERS.iter().all(|name| self.get(name).is_none()) {
            return Ok(builder);
        }
        let mut tls: TlsOptions = builder.tls.clone().unwrap_or_default();
        if let Some(file) = self.get("tls-ca") {
            tls = tls.ca_file(file);
        }
        if let Some(file) = self.get("tls-crl") {
            tls = tls.crl_file(file);
        }
        if let Some(name) = self.get("tls-server-name") {
            tls = tls.server_name(name);
        }
        match (self.get("tls-cert"), self.get("tls-key")) {
            (Some(certificate), Some(key)) => Ok(builder.tls(tls.certificate(certificate, key))),
            (None, None) => Ok(builder.tls(tls)),
            (Some(_), None) | (None, Some(_)) => Err(invalid("give both tls-cert and tls-key")),
        }
    }

    fn add_login(&self, builder: ClientBuilder) -> Result<ClientBuilder, ConnectError> {
        match (self.get("user"), self.get("token-file"), self.is_on("external")?) {
            (Some(user), None, false) => {
                let builder = builder.login(user, self.password()?);
                Ok(match self.get("password-file") {
                    Some(file) => builder.reread_password(file),
                    None => builder,
                })
            }
            (None, Some(file), false) => {
                let file = file.to_owned();
                Ok(builder.token_from(move || std::future::ready(first_line(&file))))
            }
            (None, None, true) => Ok(builder.login_by_certificate()),
            (None, None, false) => match self.get("token") {
                Some(token) => Ok(builder.token(token)),
                None => Ok(builder),
            },
            _ => Err(invalid("give only one of a user, a token file and an external login")),
        }
    }

    fn password(&self) -> Result<String, ConnectError> {
        match (self.get("password-file"), self.get("password")) {
            (Some(file), _) => first_line(file)
                .map_err(|error| invalid(format!("cannot read the password file: {error}"))),
            (None, Some(password)) => Ok(password.to_owned()),
            (None, None) => Err(invalid("the user needs a password or a password file")),
        }
    }

    fn is_on(&self, name: &str) -> Result<bool, ConnectError> {
        let value = self.get(name).unwrap_or("false");
        value.parse().map_err(|_| invalid(format!("{name} is either true or false")))
    }
}

fn with_port(host: &str) -> Result<String, ConnectError> {
    let (name, port) = match host.trim().rsplit_once(':') {
        Some((name, port)) if !port.ends_with(']') => (name, port.parse().ok()),
        Some(_) | None => (host.trim(), Some(DEFAULT_PORT)),
    };
    let is_name = !name.is_empty() && name.contains([':', '[']) == name.ends_with(']');
    match port {
        Some(port) if is_name => Ok(format!("{name}:{port}")),
        Some(_) | None => {
            Err(invalid("each of the URL's brokers is HOST, HOST:PORT or [IPV6]:PORT"))
        }
    }
}

fn first_line(file: &str) -> io::Result<String> {
    let text = bellwether_text::read_file(file)?;
    Ok(text.lines().next().unwrap_or_default().to_owned())
}

fn invalid(message: impl Into<String>) -> ConnectError {
    ConnectError::InvalidSetting { message: message.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(settings: &Settings) -> String {
        Vec::from_iter(settings.0.iter().map(|(name, value)| format!("{name}={value}"))).join(" ")
    }

    #[test]
    fn url_names_hosts_login_virtual_host_and_tls() {
        let url = "bellwethers://ann:a%2Fb,c@d@one,[::1],two:9/%2Fshop?tls-ca=/ca.crt";
        let expected = "connect=one:7400,[::1]:7400,two:9 password=a/b,c@d tls=true tls-ca=/ca.crt \
                        user=ann vhost=/shop";
        assert_eq!(listed(&Settings::of_url(url).unwrap()), expected);
        assert_eq!(listed(&Settings::of_url(" Bellwether://a/\n").unwrap()), "connect=a:7400");
    }

    #[test]
    fn neither_an_error_nor_debug_shows_the_password() {
        for wrong in [
            "amqp://ann:plums@host",
            "bellwether://ann:plums",
            "bellwether://ann:1/plums@host",
            "bellwether://:plums@host",
            "bellwether://ann:plums@",
            "bellwether://ann:plums%ff@host",
            "bellwether://host?password=plums",
        ] {
            assert!(!format!("{:?}", Settings::of_url(wrong).unwrap_err()).contains("plums"));
        }
        assert!(!format!("{:?}", Settings::of_url("bellwether://a:plums@b")).contains("plums"));
    }

    #[test]
    fn variables_add_only_what_the_url_leaves_open() {
        let variables = BTreeMap::from([
            ("BELLWETHER_CONNECT", "bellwether://ann:plums@host"),
            ("BELLWETHER_USER", "admin"),
            ("BELLWETHER_PASSWORD_FILE", "admin.password"),
            ("BELLWETHER_CONNECT_TLS_CA", "ca.crt"),
            ("BELLWETHER_VHOST", ""),
        ]);
        let settings = Settings::of_variables(|name| variables.get(name).map(|it| it.to_string()));
        let expected = "connect=host:7400 password=plums tls-ca=ca.crt user=ann";
        assert_eq!(listed(&settings.unwrap()), expected);
    }
}
