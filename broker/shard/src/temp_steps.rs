//! TEMP: `BW_OFF=2,4` turns steps off, for one measurement.

use std::sync::LazyLock;

static OFF: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let steps = std::env::var("BW_OFF").unwrap_or_default();
    steps.split(',').filter_map(|step| step.parse().ok()).collect()
});

/// Whether the step is turned off.
#[must_use]
pub fn is_off(step: u8) -> bool {
    OFF.contains(&step)
}
