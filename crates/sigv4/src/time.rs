//! Times in the basic format of ISO 8601, as signatures have them.

use std::time::SystemTime;

/// `20150830T123600Z`.
pub(crate) fn parse_basic_time(text: &str) -> Option<SystemTime> {
    let is_basic = text.len() == 16 && text.is_ascii();
    let (date, time) = is_basic.then(|| text.split_at(8))?;
    let time = time.strip_prefix('T')?.strip_suffix('Z')?;
    let long = format!(
        "{}-{}-{}T{}:{}:{}Z",
        &date[..4],
        &date[4..6],
        &date[6..],
        &time[..2],
        &time[2..4],
        &time[4..]
    );
    humantime::parse_rfc3339(&long).ok()
}

pub(crate) fn format_basic_time(moment: SystemTime) -> String {
    let long = humantime::format_rfc3339_seconds(moment).to_string();
    long.replace(['-', ':'], "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn basic_iso_time_round_trips() {
        let read = parse_basic_time("20150830T123600Z").unwrap();
        assert_eq!(format_basic_time(read), "20150830T123600Z");
        for wrong in [
            "",
            "20150830123600Z",
            "2015-08-30T12:36Z",
            "20151330T123600Z",
            "20150830T126600Z",
            "2015083\u{e9}T12360Z",
        ] {
            assert_eq!(parse_basic_time(wrong), None, "{wrong}");
        }
    }
}
