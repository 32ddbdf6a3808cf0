//! The sampling ratio of traces.

use std::fmt;
use std::str::FromStr;

/// A fraction between 0 and 1, in millionths.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ratio(u32);

impl Ratio {
    pub const ALL: Ratio = Ratio(1_000_000);

    /// Whether this trace is sampled. The decision uses the random lower half of the trace id, so
    /// all brokers agree.
    #[must_use]
    pub fn samples(self, trace: [u8; 16]) -> bool {
        let [.., a, b, c, d, e, f, g, h] = trace;
        let random = u128::from(u64::from_be_bytes([a, b, c, d, e, f, g, h]));
        (random * 1_000_000) >> 64 < u128::from(self.0)
    }
}

impl FromStr for Ratio {
    type Err = String;

    fn from_str(text: &str) -> Result<Ratio, String> {
        let ratio = text.parse::<f64>().ok().filter(|ratio| (0.0..=1.0).contains(ratio));
        let ratio = ratio.ok_or_else(|| {
            format!("{text:?} is not a valid ratio; use a number from 0 to 1, such as 0.01")
        })?;
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
        // The ratio is between 0 and 1.
        Ok(Ratio((ratio * 1e6).round() as u32))
    }
}

impl fmt::Display for Ratio {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", f64::from(self.0) / 1e6)
    }
}
