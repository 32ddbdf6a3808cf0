//! Parsing and formatting of sizes, durations and times in flags and files: `64MiB`, `300ms`.

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, SystemTime};

use bellwether_management::operations::option_text::exact_size;
use bellwether_protocol::message::MESSAGE_BYTES_MAX;

/// The longest duration, in years. Adding a much longer one to the current time would overflow.
const YEARS_MAX: u64 = 100_000;
const SECONDS_PER_YEAR: u64 = 31_557_600;

/// A number of bytes, written plain or with a unit: `67108864`, `64MiB`, `64Mi`, `64M`, `1.5GiB`.
/// Every unit is a power of 1024, and a fraction of a byte is rounded up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ByteSize(pub u64);

impl FromStr for ByteSize {
    type Err = String;

    fn from_str(text: &str) -> Result<ByteSize, String> {
        let trouble =
            || format!("{text:?} is not a valid size; write it like 4096, 64KiB, 16MiB or 1.5GiB");
        let size = text.trim();
        let digits = size.bytes().take_while(|byte| byte.is_ascii_digit() || *byte == b'.').count();
        let (whole, fraction) = size[..digits].split_once('.').unwrap_or((&size[..digits], ""));
        let unit = size[digits..].trim().to_ascii_uppercase();
        let scale: u128 = match unit.trim_end_matches('B') {
            // Without a unit, the dot in 1.024 may be a thousands separator.
            "" if fraction.is_empty() => 1,
            "K" | "KI" => 1 << 10,
            "M" | "MI" => 1 << 20,
            "G" | "GI" => 1 << 30,
            "T" | "TI" => 1 << 40,
            _ => return Err(trouble()),
        };
        let bytes = || {
            let number: u128 = format!("{whole}{fraction}").parse().ok()?;
            let divisor = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
            u64::try_from(number.checked_mul(scale)?.div_ceil(divisor)).ok()
        };
        bytes().map(ByteSize).ok_or_else(trouble)
    }
}

impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&exact_size(self.0))
    }
}

/// A duration written with a unit: `300ms`, `30s`, `1m 30s`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DurationArg(pub Duration);

impl DurationArg {
    /// The duration in whole milliseconds. A non-zero duration is at least 1.
    pub fn as_millis(self) -> u64 {
        u64::try_from(self.0.as_millis()).unwrap_or(u64::MAX).max(u64::from(!self.0.is_zero()))
    }

    pub fn from_millis(ms: u64) -> DurationArg {
        DurationArg(Duration::from_millis(ms))
    }
}

impl FromStr for DurationArg {
    type Err = String;

    fn from_str(text: &str) -> Result<DurationArg, String> {
        match humantime::parse_duration(text) {
            Ok(time) if time.as_secs() <= YEARS_MAX * SECONDS_PER_YEAR => Ok(DurationArg(time)),
            Ok(_) => Err(format!("{text:?} is too long; the maximum is {YEARS_MAX} years")),
            Err(_) => {
                Err(format!("{text:?} is not a valid duration; write it like 300ms, 30s or 5m"))
            }
        }
    }
}

impl fmt::Display for DurationArg {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        humantime::format_duration(self.0).fmt(f)
    }
}

/// A duration, or `off`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DurationOrOff(pub Option<Duration>);

impl FromStr for DurationOrOff {
    type Err = String;

    fn from_str(text: &str) -> Result<DurationOrOff, String> {
        match text {
            "off" => Ok(DurationOrOff(None)),
            _ => match text.parse() {
                Ok(DurationArg(time)) => Ok(DurationOrOff(Some(time))),
                Err(why) => Err(format!("{why}, or `off`")),
            },
        }
    }
}

impl fmt::Display for DurationOrOff {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(time) => DurationArg(time).fmt(f),
            None => f.pad("off"),
        }
    }
}

/// Parses the size of a generated message body, so that a size past the limit is never allocated.
pub fn body_size(text: &str) -> Result<ByteSize, String> {
    let (size, max) = (text.parse()?, ByteSize(MESSAGE_BYTES_MAX as u64));
    if size > max {
        return Err(format!("the message size limit is {max}"));
    }
    Ok(size)
}

/// Parses a time in RFC 3339. The offset is required, because a guessed zone would shift the time.
pub fn timestamp(text: &str) -> Result<SystemTime, String> {
    let parsed = || {
        let text = text.to_ascii_uppercase().replacen(' ', "T", 1);
        let (local, zone) = text.split_at(text.rfind(['Z', '+', '-'])?);
        let as_utc = humantime::parse_rfc3339(&format!("{local}Z")).ok()?;
        match zone.split_at(1) {
            ("Z", "") => Some(as_utc),
            ("+", offset) => as_utc.checked_sub(utc_offset(offset)?),
            ("-", offset) => as_utc.checked_add(utc_offset(offset)?),
            _ => None,
        }
    };
    parsed().ok_or_else(|| {
        format!(
            "{text:?} is not a time in RFC 3339; write it like 2030-01-31T09:00:00Z or \
             2030-01-31T09:00:00+01:00"
        )
    })
}

/// Parses `HH:MM`.
fn utc_offset(text: &str) -> Option<Duration> {
    let (hours, minutes) = text.split_once(':')?;
    let part =
        |digits: &str, end| digits.parse::<u64>().ok().filter(|n| digits.len() == 2 && *n < end);
    Some(Duration::from_secs(part(hours, 24_u64)? * 3600 + part(minutes, 60)? * 60))
}

/// Returns a warning if a duration uses the unit `M`, which is easily taken for minutes.
pub fn warn_if_months(text: &str) -> Option<String> {
    text.contains('M').then(|| {
        let (minutes, months) = (text.replace('M', "m"), text.replace('M', "month"));
        format!(
            "the M in {text} means months; write {minutes} for minutes, or {months} to avoid this \
             warning"
        )
    })
}

/// The placeholder of an argument's value in the help, such as `SIZE` or `TIME`.
pub fn value_name(arg: &clap::Arg) -> &str {
    arg.get_value_names().and_then(<[_]>::first).map_or("", |name| name.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_with_and_without_units_and_shown_in_the_largest_that_fits() {
        for (text, bytes) in
            [("0", 0), ("4096", 4096), ("64MiB", 64 << 20), ("64M", 64 << 20), ("1 kb", 1024)]
        {
            assert_eq!(text.parse(), Ok(ByteSize(bytes)), "{text}");
        }
        assert_eq!(ByteSize(64 << 20).to_string(), "64MiB");
        assert_eq!(ByteSize(1025).to_string(), "1025B");
    }

    #[test]
    fn an_invalid_size_or_duration_is_refused_with_an_example() {
        for text in ["", "MiB", "12 parsecs", "99999999TiB", "-1"] {
            assert!(text.parse::<ByteSize>().unwrap_err().contains("write it like"), "{text}");
        }
        assert!("30".parse::<DurationArg>().unwrap_err().contains("300ms, 30s"));
        assert_eq!("1m 30s".parse(), Ok(DurationArg(Duration::from_secs(90))));
    }

    #[test]
    fn sizes_may_have_a_fraction_or_a_kubernetes_unit() {
        for (text, bytes) in
            [("1Gi", 1 << 30), ("1.5GiB", 3 << 29), (" .5 mi ", 1 << 19), ("0.1K", 103)]
        {
            assert_eq!(text.parse(), Ok(ByteSize(bytes)), "{text}");
        }
        for text in ["1.024", "1,5GiB", "1.2.3M", ".G", "1i", "16777216.0TiB"] {
            assert!(text.parse::<ByteSize>().is_err(), "{text}");
        }
    }

    #[test]
    fn timestamp_needs_an_offset_and_applies_it() {
        let noon = SystemTime::UNIX_EPOCH + Duration::from_secs(1_893_499_200);
        for text in
            ["2030-01-01T12:00:00Z", "2030-01-01t13:30:00+01:30", "2030-01-01 07:00:00-05:00"]
        {
            assert_eq!(timestamp(text), Ok(noon), "{text}");
        }
        for text in ["", "2030-01-01", "2030-01-01T12:00:00", "2030-01-01T12:00:00+24:00", "é-é"]
        {
            assert!(timestamp(text).unwrap_err().contains("write it like"), "{text}");
        }
    }

    #[test]
    fn an_optional_duration_accepts_off_and_its_error_mentions_it() {
        for text in ["off", "10m"] {
            assert_eq!(text.parse::<DurationOrOff>().unwrap().to_string(), text);
        }
        assert!("never".parse::<DurationOrOff>().unwrap_err().contains("or `off`"));
    }
}
