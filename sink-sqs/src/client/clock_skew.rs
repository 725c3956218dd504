//! Measures and corrects the offset between the host's clock and that of SQS.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime};

use http::header;
use tokio::time::Instant;

use crate::http::HttpReply;

/// SQS accepts a larger skew than this, so a smaller one cannot explain a rejection.
const TOLERATED: Duration = Duration::from_secs(240);

/// A request that takes longer than this is not used to measure the skew.
const LONGEST_EXCHANGE: Duration = Duration::from_secs(900);

/// The offset that is added to the host's clock when signing, in milliseconds.
#[derive(Debug, Default)]
pub(super) struct ClockSkew(AtomicI64);

impl ClockSkew {
    /// Converts the host's time to the estimated server time.
    pub(super) fn apply(&self, now: SystemTime) -> SystemTime {
        let offset = self.0.load(Ordering::Relaxed);
        let by = Duration::from_millis(offset.unsigned_abs());
        let shifted = match offset < 0 {
            true => now.checked_sub(by),
            false => now.checked_add(by),
        };
        shifted.unwrap_or(now)
    }
}

/// The time at which a request was signed, on each clock needed to measure the skew.
#[derive(Clone, Copy, Debug)]
pub(super) struct SigningTime {
    /// The time in the signature.
    pub(super) at: SystemTime,
    /// The host's uncorrected time.
    pub(super) wall: SystemTime,
    pub(super) instant: Instant,
}

impl SigningTime {
    /// Returns whether the signing time explains the rejection, so that a new signature may
    /// succeed. Updates `skew` from the response's `Date` header.
    ///
    /// The comparison uses this request's signing time rather than the current skew. If several
    /// requests are rejected together, all are retried, not only the one that corrects the skew.
    pub(super) fn was_out_of_date(
        &self,
        reply: &HttpReply,
        now: SystemTime,
        skew: &ClockSkew,
    ) -> bool {
        // The monotonic clock may stop while the host is suspended.
        let by_wall = now.duration_since(self.wall).unwrap_or_default();
        let took = by_wall.max(self.instant.elapsed());
        // A cached response has a stale `Date`.
        let is_measure = !reply.headers.contains_key(header::AGE) && took <= LONGEST_EXCHANGE;
        let ahead_of = |time| reply.clock_ahead_of(time + took / 2).filter(|_| is_measure);

        match (ahead_of(self.at), ahead_of(self.wall)) {
            (Some(of_signature), Some(of_host)) => {
                let is_apart = Duration::from_millis(of_signature.unsigned_abs()) > TOLERATED;
                if is_apart {
                    skew.0.store(of_host, Ordering::Relaxed);
                }
                is_apart
            }
            // Without a usable `Date`, only a long delay since signing suggests an expired
            // signature.
            _ => took > TOLERATED,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::HeaderMap;
    use std::time::UNIX_EPOCH;

    /// Returns 2026-11-30T12:00:00Z plus `minutes`.
    fn at(minutes: i64) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(1_796_040_000_u64.saturating_add_signed(60 * minutes))
    }

    fn signed(at: SystemTime) -> SigningTime {
        SigningTime {
            at,
            wall: self::at(0),
            instant: Instant::now(),
        }
    }

    fn reply(date: Option<i64>, has_age: bool) -> HttpReply {
        let date = date.map(|date| (header::DATE, httpdate::fmt_http_date(at(date))));
        let age = has_age.then(|| (header::AGE, "0".to_owned()));
        let headers = date.into_iter().chain(age);
        HttpReply {
            status: 403,
            headers: headers
                .map(|(name, value)| (name, value.parse().unwrap()))
                .collect::<HeaderMap>(),
            body: Vec::new(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_clock_is_corrected_by_dates_that_are_apart_fresh_and_not_too_slow() {
        /// Times are minutes after noon, when the request is signed.
        struct Case {
            date: Option<i64>,
            is_cached: bool,
            replied_at: i64,
            signs_again: bool,
            server_time_at_noon: i64,
        }

        let cases = [
            Case {
                date: Some(20),
                is_cached: false,
                replied_at: 0,
                signs_again: true,
                server_time_at_noon: 20,
            },
            Case {
                date: Some(-20),
                is_cached: false,
                replied_at: 0,
                signs_again: true,
                server_time_at_noon: -20,
            },
            // The skew is measured from the midpoint of the request.
            Case {
                date: Some(20),
                is_cached: false,
                replied_at: 2,
                signs_again: true,
                server_time_at_noon: 19,
            },
            Case {
                date: Some(4),
                is_cached: false,
                replied_at: 0,
                signs_again: false,
                server_time_at_noon: 0,
            },
            Case {
                date: Some(-4),
                is_cached: false,
                replied_at: 0,
                signs_again: false,
                server_time_at_noon: 0,
            },
            Case {
                date: Some(60),
                is_cached: true,
                replied_at: 0,
                signs_again: false,
                server_time_at_noon: 0,
            },
            // Too slow to measure the skew, but slow enough to need a new signature.
            Case {
                date: Some(60),
                is_cached: false,
                replied_at: 16,
                signs_again: true,
                server_time_at_noon: 0,
            },
            Case {
                date: None,
                is_cached: false,
                replied_at: 6,
                signs_again: true,
                server_time_at_noon: 0,
            },
            Case {
                date: None,
                is_cached: false,
                replied_at: 0,
                signs_again: false,
                server_time_at_noon: 0,
            },
        ];

        for case in cases {
            let skew = ClockSkew::default();
            let reply = reply(case.date, case.is_cached);
            let out = signed(at(0)).was_out_of_date(&reply, at(case.replied_at), &skew);
            assert_eq!(
                (out, skew.apply(at(0))),
                (case.signs_again, at(case.server_time_at_noon)),
                "{:?} {}",
                case.date,
                case.replied_at
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_is_judged_by_the_time_in_its_own_signature() {
        let skew = ClockSkew::default();
        let reply = reply(Some(20), false);
        assert!(signed(at(0)).was_out_of_date(&reply, at(0), &skew));
        assert!(signed(at(0)).was_out_of_date(&reply, at(0), &skew));
        let corrected = signed(skew.apply(at(0)));
        assert!(!corrected.was_out_of_date(&reply, at(0), &skew));
    }
}
