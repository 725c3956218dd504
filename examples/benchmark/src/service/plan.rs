//! The dimensions of the benchmark, and the targets that compare their combinations.

use std::fmt;

use clap::ValueEnum;

use super::traffic::Case;
use super::trial::Sample;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum Backend {
    Sqlite,
    Postgres,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum Contents {
    /// A new store for each trial
    Empty,
    /// As many hooks and dedupe keys as --hooks specifies, the oldest of which are expiring
    Full,
    /// Ten times as many; only for the case `small`, and not for the baseline
    Large,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum Build {
    Baseline,
    Current,
}

/// What a trial measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Setup {
    pub(super) backend: Backend,
    pub(super) contents: Contents,
    pub(super) case: Case,
    pub(super) build: Build,
}

impl Setup {
    pub(super) fn is_supported(self) -> bool {
        match self.contents {
            Contents::Empty => true,
            Contents::Full => self.case != Case::Backlog,
            Contents::Large => self.case == Case::Small && self.build == Build::Current,
        }
    }

    pub(super) fn targets(self) -> Vec<Target> {
        use Limit::{AtLeast, AtMost};

        if self.build == Build::Baseline {
            return Vec::new();
        }
        let baseline = Some(Self {
            build: Build::Baseline,
            ..self
        });
        let full = Some(Self {
            contents: Contents::Full,
            ..self
        });
        let rate: Figure = |sample| sample.rate;
        let memory: Figure = |sample| sample.peak_rss_mib;
        let target = |label, figure, relative_to, limit| Target {
            label,
            figure,
            relative_to,
            limit,
        };
        match (self.contents, self.case) {
            (Contents::Large, _) => vec![
                target("Rate ÷ full store", rate, full, AtLeast(0.8)),
                target("Peak RSS, MiB", memory, None, AtMost(300.0)),
            ],
            (_, Case::Small | Case::Backlog) => {
                vec![target("Rate ÷ baseline", rate, baseline, AtLeast(0.95))]
            }
            _ => Vec::new(),
        }
    }
}

impl fmt::Display for Setup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = [
            name(self.backend),
            name(self.contents),
            name(self.case),
            name(self.build),
        ];
        f.pad(&names.join(" "))
    }
}

/// A value's name on the command line.
pub(super) fn name(value: impl ValueEnum) -> String {
    value
        .to_possible_value()
        .map_or_else(String::new, |value| value.get_name().to_owned())
}

type Figure = fn(&Sample) -> f64;

pub(super) struct Target {
    pub(super) label: &'static str,
    pub(super) figure: Figure,
    /// The figure is divided by that of this setup in the same round.
    pub(super) relative_to: Option<Setup>,
    pub(super) limit: Limit,
}

#[derive(Clone, Copy)]
pub(super) enum Limit {
    AtLeast(f64),
    AtMost(f64),
}

impl Limit {
    pub(super) fn is_met_by(self, value: f64) -> bool {
        match self {
            Self::AtLeast(limit) => value >= limit,
            Self::AtMost(limit) => value <= limit,
        }
    }
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AtLeast(limit) => write!(f, "≥ {limit}"),
            Self::AtMost(limit) => write!(f, "≤ {limit}"),
        }
    }
}
