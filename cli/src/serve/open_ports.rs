//! Finds the ports that other machines can use without a login. A broker warns about them at its
//! start, and registers them for `cluster status`.

use std::time::Duration;

use bellwether_coordinator::zookeeper::ZooKeeperConfig;
use bellwether_management::operations::open_ports::risk;
use bellwether_net::mask_credentials;

use super::addresses::Checked;
use super::coordination::OPEN;
use super::settings::Settings;

/// The setting and address of each such port.
pub fn find(settings: &Settings, listeners: &Checked<'_>) -> Vec<(String, String)> {
    let ensemble = open_ensemble(settings).map(|address| ("zookeeper".to_owned(), address));
    listeners.without_login().into_iter().chain(ensemble).collect()
}

pub fn warning((setting, address): &(String, String)) -> String {
    format!("other machines can use {setting} {address} without a login: {}", risk(setting))
}

fn open_ensemble(settings: &Settings) -> Option<String> {
    // `coordination::connector` has already refused an invalid ensemble.
    let config = ZooKeeperConfig::new(settings.zookeeper.as_deref()?, Duration::ZERO).ok()?;
    let is_open = settings.zookeeper_auth.as_deref().is_none_or(|auth| auth == OPEN);
    (is_open && !config.is_on_this_machine()).then(|| mask_credentials(&config.to_string()))
}
