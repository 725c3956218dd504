//! Compares a `Sender` with tasks that use `aws-sdk-sqs`, from a cold start.

mod case;
pub(crate) mod client;
mod producer;
#[cfg(feature = "peers")]
mod sdk;
mod trial;

use self::case::Case;
use self::client::Client;
use self::trial::Trial;
use crate::Failure;
use crate::compare::{Comparison, Measurement as _};

pub(crate) type Options = Comparison<Case, Client>;

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let results = options.run(Client::Sdk, |_, _| true, Trial::run)?;

    results.print("Messages per second:", Trial::rate);
    results.print("Duration of a send, p99, ms:", Trial::p99_ms);
    results.print("Requests:", Trial::requests);
    results.print("Requests per message:", Trial::requests_per_message);
    results.print("CPU time per message, µs:", Trial::cpu_us);
    results.print("Peak memory, MiB:", Trial::peak_mib);
    Ok(())
}
