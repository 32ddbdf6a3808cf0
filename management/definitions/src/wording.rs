//! Counts and lists in the sentences of a report.

/// The names in one sentence. The others are only counted.
const NAMED_MAX: usize = 5;

/// Formats a count with a singular or plural noun: `1 queue`, `2 queues`.
#[must_use]
pub fn counted(number: u64, one: &str, many: &str) -> String {
    format!("{} {}", grouped(number), if number == 1 { one } else { many })
}

/// Formats `number` with thousands separators.
#[must_use]
pub fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// The first of `names`, and how many others there are.
#[must_use]
pub fn listed(names: &[String]) -> String {
    let first = names[..names.len().min(NAMED_MAX)].join(", ");
    match names.len().saturating_sub(NAMED_MAX) {
        0 => first,
        more => format!("{first} and {}", counted(more as u64, "other", "others")),
    }
}
