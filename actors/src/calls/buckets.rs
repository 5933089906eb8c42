//! Histogram buckets from 16 µs to 18 minutes, four per doubling. Nodes exchange bucket indexes, so these must never
//! change.

/// The number of buckets.
pub const COUNT: usize = 104;

const FIRST_POWER: u32 = 4;
const END_POWER: u32 = 30;

/// Returns the bucket of a duration in microseconds. Durations out of range fall into the first or last bucket.
pub fn of(micros: u64) -> u8 {
    let micros = micros.clamp(1 << FIRST_POWER, (1 << END_POWER) - 1);
    let power = micros.ilog2();
    let quarter = (micros >> (power - 2)) & 3;
    u8::try_from(u64::from(power - FIRST_POWER) * 4 + quarter).expect("the duration is clamped")
}

/// Where a bucket begins and ends, in microseconds.
pub fn bounds(bucket: u8) -> (f64, f64) {
    let base = f64::from(u32::from(bucket / 4) + FIRST_POWER).exp2();
    let start = base + base / 4.0 * f64::from(bucket % 4);
    (start, start + base / 4.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_is_within_the_bounds_of_its_bucket() {
        for micros in [16, 19, 20, 1023, 1024, 1_000_000, 900_000_000] {
            let (start, end) = bounds(of(micros));
            assert!((start..end).contains(&(micros as f64)), "{micros}");
        }
        assert_eq!((of(0), usize::from(of(u64::MAX))), (0, COUNT - 1));
    }
}
