//! The choice between the standalone mode and a cluster, and the defaults of the standalone mode.

use std::net::SocketAddr;
use std::path::Path;

pub use bellwether_broker::was_standalone_dir;
use bellwether_broker::{FirstUser, has_standalone_copy, is_standalone_dir};
use bellwether_client::admin::Password;

use super::ServeArgs;
use super::settings::Settings;
use crate::commands::login;
use crate::outcome::Failure;

/// A data directory that has any of these files was used by a broker.
const USED_FILES: [&str; 3] = ["store.json", "metadata-0", "metadata-1"];

/// Decides the mode and applies its defaults. Returns a warning about settings that it ignores.
pub fn resolve(args: &mut ServeArgs) -> Result<Option<String>, Failure> {
    let has_coordinator = args.settings.zookeeper.is_some() || args.embedded_coordinator.is_some();
    let settings = &mut args.settings;
    let is_standalone = choose_mode(settings, has_coordinator).map_err(Failure::Usage)?;
    settings.startup.standalone = Some(is_standalone);
    if !is_standalone {
        let text =
            "default-user is ignored in a cluster: use `bellwether user add` or --definitions";
        return Ok(settings.startup.default_user.as_ref().map(|_| text.to_owned()));
    }
    if settings.login.is_off() {
        return Err(Failure::usage(
            "a standalone broker always requires a login: remove --login off, and create a user \
             with --default-user",
        ));
    }
    apply_defaults(settings);
    Ok(None)
}

/// The user that the settings describe, if any.
pub fn first_user(settings: &Settings) -> Result<Option<FirstUser>, Failure> {
    let startup = &settings.startup;
    let given = (&startup.default_user, &startup.default_password, &startup.default_password_file);
    let (name, password) = match given {
        (None, None, None) if startup.default_vhost.is_none() => return Ok(None),
        (Some(name), Some(password), None) => (name.clone(), password.to_string()),
        (Some(name), None, Some(file)) => {
            let password = login::first_line(file)?;
            if let Some(warning) = login::trailing_spaces_warning(file, &password) {
                tracing::warn!("{warning}");
            }
            (name.clone(), password)
        }
        (None, ..) => {
            return Err(Failure::usage(
                "default-password, default-password-file and default-vhost need --default-user NAME",
            ));
        }
        (Some(_), ..) => {
            return Err(Failure::usage(
                "default-user needs one password: set either BELLWETHER_DEFAULT_PASSWORD or \
                 --default-password-file FILE",
            ));
        }
    };
    let password = Password::new(&password)
        .map_err(|why| Failure::Usage(format!("the password of default-user: {why}")))?;
    let virtual_host = startup.default_vhost.clone().unwrap_or_default();
    Ok(Some(FirstUser { name, password, virtual_host }))
}

/// Whether a broker has kept its data in `dir`.
pub fn is_used_dir(dir: &Path) -> bool {
    USED_FILES.iter().any(|name| dir.join(name).exists())
}

/// Whether the broker is standalone. A missing setting never changes a data directory's mode.
fn choose_mode(settings: &Settings, has_coordinator: bool) -> Result<bool, String> {
    let dir = &settings.data;
    let data = settings.data.display();
    let was_standalone =
        if has_coordinator { is_standalone_dir(dir) } else { was_standalone_dir(dir) };
    let is_foreign = !was_standalone && is_used_dir(dir);
    match settings.startup.standalone {
        Some(true) if has_coordinator => Err(
            "a standalone broker uses no ZooKeeper: remove --zookeeper, or set --standalone=false"
                .to_owned(),
        ),
        Some(true) if is_foreign && has_standalone_copy(dir) => Err(format!(
            "the metadata of data directory {data} is missing: it has no subdirectory `standalone`. \
             If a standalone broker used it, create that subdirectory empty and start again, which \
             restores the metadata. If `bellwether dev` used it, start that instead"
        )),
        Some(true) if is_foreign => Err(format!(
            "data directory {data} belongs to a cluster: start the broker with its --id and \
                 --zookeeper instead of --standalone, or choose another directory with --data"
        )),
        None if was_standalone && has_coordinator => Err(format!(
            "data directory {data} belongs to a standalone broker: remove --zookeeper. To move it \
             onto ZooKeeper, add --standalone=false and then run `bellwether cluster rebuild`"
        )),
        chosen => Ok(chosen.unwrap_or(was_standalone)),
    }
}

fn apply_defaults(settings: &mut Settings) {
    settings.id.get_or_insert(1);
    let (amqp, http) = if settings.tls.tls_cert.is_some() { (5671, 15671) } else { (5672, 15672) };
    if settings.amqp.amqp_plaintext_listen.is_none() {
        settings.amqp.amqp_listen.get_or_insert_with(|| format!("127.0.0.1:{amqp}"));
    }
    if settings.http.http_plaintext_listen.is_none() {
        settings.http.http_listen.get_or_insert_with(|| format!("127.0.0.1:{http}"));
    }
    // No client is sent to another broker, so clients need not be able to resolve this name.
    if settings.network.listen.parse().is_ok_and(|at: SocketAddr| at.ip().is_unspecified()) {
        let host = || rustix::system::uname().nodename().to_string_lossy().into_owned();
        settings.network.advertise.get_or_insert_with(host);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{Command, parse_args};

    fn resolved(data: &Path, flags: &str) -> Result<Settings, Failure> {
        let line = format!("bellwether serve --data {} {flags}", data.display());
        let parsed = parse_args(&Vec::from_iter(line.split_whitespace().map(Into::into)));
        let Command::Serve(mut args) = parsed.unwrap().command else { unreachable!() };
        resolve(&mut args)?;
        first_user(&args.settings).map(|_| args.settings)
    }

    #[test]
    fn data_directory_remembers_its_mode() {
        let dir = tempfile::tempdir().unwrap();
        let flags = ["", "--standalone", "--zookeeper h:1", "--zookeeper h:1 --standalone=false"];
        let modes = || flags.map(|it| resolved(dir.path(), it).ok().map(|it| it.is_standalone()));
        assert_eq!(modes(), [Some(false), Some(true), Some(false), Some(false)]);
        std::fs::write(dir.path().join(USED_FILES[0]), "").unwrap();
        assert_eq!(modes(), [Some(false), None, Some(false), Some(false)]);
        std::fs::create_dir(dir.path().join("standalone")).unwrap();
        assert_eq!(modes(), [Some(true), Some(true), None, Some(false)]);
    }

    #[test]
    fn standalone_broker_uses_loopback_and_always_requires_a_login() {
        let settings = resolved(Path::new("new"), "--standalone --insecure").unwrap();
        assert!(settings.is_login_required());
        assert_eq!(settings.amqp.amqp_listen.as_deref(), Some("127.0.0.1:5672"));
        assert_eq!(settings.http.http_listen.as_deref(), Some("127.0.0.1:15672"));
    }

    #[test]
    fn contradictory_or_incomplete_settings_are_refused() {
        for (flags, text) in [
            ("--login off", "always requires a login"),
            ("--zookeeper h:1", "uses no ZooKeeper"),
            ("--default-user a", "needs one password"),
            ("--default-user a --default-password b --default-password-file c", "one password"),
            ("--default-user a --default-password=", "the password of default-user"),
            ("--default-vhost v", "need --default-user"),
        ] {
            let refused = resolved(Path::new("new"), &format!("--standalone {flags}"));
            assert!(matches!(&refused, Err(Failure::Usage(why)) if why.contains(text)), "{flags}");
        }
    }
}
