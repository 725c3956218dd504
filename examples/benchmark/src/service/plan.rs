//! The dimensions of the benchmark.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum System {
    /// The dispatcher on SQLite
    Sqlite,
    /// The dispatcher on PostgreSQL
    Postgres,
    /// Bento without a buffer
    Bento,
    /// Bento with its SQLite buffer
    BentoBuffer,
}

impl System {
    pub(super) fn is_dispatcher(self) -> bool {
        matches!(self, Self::Sqlite | Self::Postgres)
    }

    pub(super) fn is_on_postgres(self) -> bool {
        self == Self::Postgres
    }

    pub(super) fn is_bento(self) -> bool {
        matches!(self, Self::Bento | Self::BentoBuffer)
    }

    pub(super) fn title(self) -> &'static str {
        match self {
            Self::Sqlite => "Dispatcher, SQLite",
            Self::Postgres => "Dispatcher, PostgreSQL",
            Self::Bento => "Bento, no buffer",
            Self::BentoBuffer => "Bento, SQLite buffer",
        }
    }

    /// What has happened to a hook when its sender gets the response.
    pub(super) fn acknowledgement(self) -> &'static str {
        match self {
            Self::Sqlite | Self::Postgres => "Verified, deduplicated, synced to disk",
            Self::Bento => "Delivered; not verified or stored",
            Self::BentoBuffer => "Written; not verified or synced",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum Case {
    /// Bodies of 1 KiB, to an SQS queue that responds at once
    Sqs,
    /// As `sqs`, with GitHub payloads of 11 KB on average
    Github,
    /// As `sqs`, with a store that holds --hooks hooks and keys, the oldest of which are expiring
    Full,
    /// As `sqs`, but measures only the delivery of hooks that were accepted during a pause
    Backlog,
    /// As `sqs`, to a queue that responds after 20 ms
    #[value(name = "sqs-20ms")]
    SlowSqs,
    /// Bodies of 1 KiB, to an HTTP endpoint that responds at once
    Http,
    /// As `http`, to an endpoint that responds after 20 ms
    #[value(name = "http-20ms")]
    SlowHttp,
}

impl Case {
    pub(super) fn protocol(self) -> Protocol {
        match self {
            Self::Sqs | Self::Github | Self::Full | Self::Backlog | Self::SlowSqs => Protocol::Sqs,
            Self::Http | Self::SlowHttp => Protocol::Http,
        }
    }

    pub(super) fn latency(self) -> Duration {
        match self {
            Self::SlowSqs | Self::SlowHttp => Duration::from_millis(20),
            _ => Duration::ZERO,
        }
    }

    pub(super) fn title(self) -> &'static str {
        match self {
            Self::Sqs => "SQS, 0 ms",
            Self::Github => "GitHub payloads",
            Self::Full => "Full store",
            Self::Backlog => "Draining a backlog",
            Self::SlowSqs => "SQS, 20 ms",
            Self::Http => "HTTP, 0 ms",
            Self::SlowHttp => "HTTP, 20 ms",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Sqs,
    Http,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Build {
    Current,
    Baseline,
}

/// What a trial measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Setup {
    pub(super) case: Case,
    pub(super) system: System,
    pub(super) build: Build,
}

impl Setup {
    pub(super) fn current(case: Case, system: System) -> Self {
        Self {
            case,
            system,
            build: Build::Current,
        }
    }

    pub(super) fn baseline(self) -> Self {
        Self {
            build: Build::Baseline,
            ..self
        }
    }

    pub(super) fn is_supported(self) -> bool {
        let needs_dispatcher =
            self.build == Build::Baseline || matches!(self.case, Case::Full | Case::Backlog);
        self.system.is_dispatcher() || !needs_dispatcher
    }
}

impl fmt::Display for Setup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let build = match self.build {
            Build::Current => "",
            Build::Baseline => " baseline",
        };
        f.pad(&format!("{} {}{build}", name(self.case), name(self.system)))
    }
}

/// A value's name on the command line.
fn name(value: impl ValueEnum) -> String {
    value
        .to_possible_value()
        .map_or_else(String::new, |value| value.get_name().to_owned())
}
