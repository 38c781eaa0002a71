//! Times and sizes, as users write them.

use std::time::Duration;

/// Accepts `90s` and `2h`, and Slurm's `HH:MM:SS` and `DAYS-HH:MM:SS`.
pub fn duration(text: &str) -> Result<Duration, String> {
    if !text.contains(':') {
        return humantime::parse_duration(text).map_err(|e| e.to_string());
    }
    let (days, time) = text.split_once('-').unwrap_or(("0", text));
    let numbers: Option<Vec<u32>> =
        [days].into_iter().chain(time.split(':')).map(|it| it.parse().ok()).collect();
    match numbers.as_deref() {
        Some(&[days, hours, minutes @ ..60, seconds @ ..60]) => {
            let hours = u64::from(days) * 24 + u64::from(hours);
            Ok(Duration::from_secs(hours * 3600 + u64::from(minutes * 60 + seconds)))
        }
        _ => Err("expected a time such as 90s, 2h or 01:30:00".into()),
    }
}

/// Returns bytes. A small number probably lacks its unit.
pub fn memory(text: &str) -> Result<u64, String> {
    let bytes = text.parse::<bytesize::ByteSize>().ok().map(|size| size.as_u64());
    bytes
        .filter(|bytes| *bytes >= 1_000_000)
        .ok_or_else(|| "expected at least 1 MB, as in 500M, 4G or 4GiB".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ambiguous_quantity_is_refused() {
        let seconds = ["90s", "01:00:05", "2-00:01:00", "10:00", "0:61:00"]
            .map(|it| Some(duration(it).ok()?.as_secs()));
        assert_eq!(seconds, [Some(90), Some(3605), Some(172_860), None, None]);
        assert_eq!(
            ["4G", "1 GiB", "4000", "x"].map(|it| memory(it).ok()),
            [Some(4_000_000_000), Some(1 << 30), None, None]
        );
    }
}
