//! The allowed range of each numeric setting, for the reference page. It is taken from the broker's
//! own check, so the page cannot disagree with it.

use bellwether_cluster::config::Addresses;
use bellwether_protocol::ids::BrokerId;
use clap::{Arg, FromArgMatches as _};

use super::Settings;
use crate::serve::reconfigure::settings_parser_without_env;
use crate::values::{ByteSize, DurationArg, value_name};

/// The range of `arg` while all other settings have their defaults, such as `1KiB to 16MiB`.
pub fn range(arg: &Arg) -> Option<String> {
    let unit = value_name(arg);
    let too_large = match unit {
        "N" | "MS" => u32::MAX.to_string(),
        "SIZE" => u64::MAX.to_string(),
        "TIME" => "1000y".to_owned(),
        _ => return None,
    };
    let line = ["serve".to_owned(), format!("--{}={too_large}", arg.get_long()?)];
    let matches = settings_parser_without_env().try_get_matches_from(line).ok()?;
    let config = Settings::from_arg_matches(&matches)
        .ok()?
        .broker(BrokerId(0), Addresses { client: String::new(), peer: String::new() });
    let allowed = config.check().err()?.allowed;
    let (min, max) = allowed.strip_prefix("the allowed range is ")?.split_once(" to ")?;
    let shown = |limit: &str| match unit {
        "SIZE" => Some(limit.parse::<ByteSize>().ok()?.to_string()),
        "TIME" => Some(limit.parse::<DurationArg>().ok()?.to_string()),
        "MS" => Some(limit.parse::<DurationArg>().ok()?.as_millis().to_string()),
        _ => Some(limit.to_owned()),
    };
    Some(format!("{} to {}", shown(min)?, shown(max)?))
}
