//! Compares the consumer of `sink-sqs` with a loop that uses `aws-sdk-sqs`.

mod case;
pub(crate) mod client;
mod groups;
mod queue;
#[cfg(feature = "peers")]
mod sdk;
pub(crate) mod stored;
mod trial;

use std::time::Duration;

use clap::Args;

use self::case::Case;
use self::client::Client;
use self::trial::Trial;
use crate::Failure;
use crate::compare::{Comparison, Measurement as _};

#[derive(Clone, Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    comparison: Comparison<Case, Client>,
    /// The measured length of a trial, which is at least ten mean handler times
    #[arg(long, default_value_t = 3)]
    seconds: u64,
}

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let length = Duration::from_secs(options.seconds);
    let measure = |client, case| Trial::run(client, case, length);
    let results = options
        .comparison
        .run(Client::Sdk, Client::runs_in, measure)?;

    results.print("Messages per second:", Trial::rate);
    results.print("Requests per message:", Trial::requests);
    results.print("CPU time per message, µs:", Trial::cpu_us);
    results.print(
        "Mean time from the response to a receive until the delete request, ms:",
        Trial::delete_ms,
    );
    results.print(
        "Most messages received but not deleted:",
        Trial::max_in_flight,
    );
    Ok(())
}
