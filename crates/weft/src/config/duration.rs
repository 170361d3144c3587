//! Parses durations such as `500ms`, `90s` and `1h30m`.

use std::time::Duration;

const UNITS: [(&str, Duration); 5] = [
    ("ms", Duration::from_millis(1)),
    ("s", Duration::from_secs(1)),
    ("m", Duration::from_secs(60)),
    ("h", Duration::from_secs(3_600)),
    ("d", Duration::from_secs(86_400)),
];

/// Adds up one or more whole numbers, each followed by its unit.
pub(super) fn parse(text: &str) -> Option<Duration> {
    let mut rest = text;
    let mut sum = Duration::ZERO;
    loop {
        let (digits, tail) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit())?);
        let (unit, unit_length) = UNITS.iter().find(|(unit, _)| tail.starts_with(unit))?;
        sum = sum.checked_add(unit_length.checked_mul(digits.parse().ok()?)?)?;
        rest = &tail[unit.len()..];
        if rest.is_empty() {
            return Some(sum);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_add_up_and_each_needs_a_number_and_a_unit() {
        assert_eq!(parse("1h30m"), Some(Duration::from_secs(5_400)));
        assert_eq!(parse("7d"), Some(Duration::from_secs(604_800)));
        assert_eq!(parse("1s500ms"), Some(Duration::from_millis(1_500)));
        for wrong in ["", "5", "m", "1h30", "1 h", "-1s", "1é", "99999999999s"] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
