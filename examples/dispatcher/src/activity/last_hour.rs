//! A sliding window of counts.

use std::collections::VecDeque;

const MINUTES: usize = 60;

/// Counts of the last hour, one per minute.
#[derive(Debug, Default)]
pub(crate) struct LastHour {
    /// The minute of the last count.
    minute: i64,
    counts: VecDeque<u32>,
}

impl LastHour {
    pub(crate) fn add(&mut self, now: i64, count: u32) {
        let minute = now / 60_000;
        let passed = (minute - self.minute).clamp(0, MINUTES as i64);
        self.counts.extend((0..passed).map(|_| 0));
        self.minute = self.minute.max(minute);
        self.counts
            .drain(..self.counts.len().saturating_sub(MINUTES));
        if let Some(last) = self.counts.back_mut() {
            *last += count;
        }
    }

    #[cfg(feature = "postgres")]
    pub(crate) fn merge(&mut self, other: &Self) {
        if other.counts.is_empty() {
            return;
        }
        self.add(other.minute * 60_000, 0);
        let own = self
            .counts
            .iter_mut()
            .rev()
            .skip((self.minute - other.minute) as usize);
        for (sum, count) in own.zip(other.counts.iter().rev()) {
            *sum += count;
        }
    }

    /// Whether it has counted more since the latest minute of `earlier`.
    pub(super) fn has_grown_since(&self, earlier: &Self) -> bool {
        let minutes = (self.minute - earlier.minute + 1).max(0) as usize;
        let count: u32 = self.counts.iter().rev().take(minutes).sum();
        count > earlier.counts.back().copied().unwrap_or(0)
    }

    /// Sixty counts, the oldest first; the last one is of the current minute.
    pub(crate) fn until(&self, now: i64) -> Vec<u32> {
        let passed = (now / 60_000 - self.minute).clamp(0, MINUTES as i64) as usize;
        let mut counts = vec![0; MINUTES];
        let known = self.counts.iter().rev().take(MINUTES - passed);
        for (place, count) in counts.iter_mut().rev().skip(passed).zip(known) {
            *place = *count;
        }
        counts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_hour_forgets_what_is_older() {
        let minute = |count: i64| count * 60_000;
        let mut hour = LastHour::default();
        hour.add(minute(1_000), 1);
        hour.add(minute(1_000) + 59_999, 2);
        hour.add(minute(1_002), 4);
        assert_eq!(hour.until(minute(1_002))[56..], [0, 3, 0, 4]);
        assert_eq!(hour.until(minute(1_003))[56..], [3, 0, 4, 0]);
        assert_eq!(hour.until(minute(1_061))[..2], [4, 0]);
        assert_eq!(hour.until(minute(1_062)), [0; 60]);
        hour.add(minute(2_000), 5);
        assert_eq!(hour.until(minute(2_000)).iter().sum::<u32>(), 5);
    }
}
