//! Cases for `Sink::check`, on which `dispatcher check --live` and tenant API dry runs rely.

use dispatch_api::SinkError;
use dispatch_api::plugin::ErrorChain;
use tokio::time::Instant;

use super::errors::with_wrong_secret;
use super::sequel::Bystander;
use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::failure::is_timeout;
use crate::conformance::producer::Producer;
use crate::conformance::{Capability, Case, Checked, Failure, check_eq};

pub(super) const CASES: &[Case] = &[
    case!(
        check_passes_only_for_a_usable_destination,
        "`Sink::check` passes for an existing destination, and not for a missing destination or a \
         wrong secret; a failed check fails again, and affects no other sink"
    )
    .optional(),
    case!(
        check_has_no_side_effects,
        "`Sink::check` stores no message and creates no destination"
    )
    .optional(),
];

const FEATURE: &str = "Sink::check";

async fn run_check(
    context: &Context<'_>,
    step: &str,
    producer: &Producer<'_>,
) -> Checked<Option<Result<(), SinkError>>> {
    let deadline = Instant::now() + context.profile.timeout;
    context.ended(step, producer.sink.check(deadline)).await
}

async fn check_passes_only_for_a_usable_destination(context: &Context<'_>) -> Checked {
    let usable = context.producer().await?;
    let step = "check an existing destination";
    run_check(context, step, &usable)
        .await?
        .ok_or_else(|| Failure::unclaimed(FEATURE))?
        .map_err(|error| {
            Failure::new(step, "Ok", ErrorChain(&error).to_string()).timing_if(is_timeout(&error))
        })?;

    let mut unusable = Vec::new();
    if let Some(missing) = context.missing().await? {
        unusable.push(("check a missing destination", context.producer_to(missing)?));
    }
    if context.profile.has(Capability::Credentials) {
        let options = with_wrong_secret(context, usable.options())?;
        unusable.push(("check with a wrong secret", usable.with_options(&options)?));
    }

    let bystander = Bystander::connect(context).await?;
    for (step, producer) in unusable {
        // `None` is allowed, because some servers respond to a missing destination or a wrong
        // secret as they do to a query that the credentials do not permit.
        let error = match run_check(context, step, &producer).await? {
            Some(Ok(())) => return Err(Failure::new(step, "an error", "Ok")),
            Some(Err(error)) => error,
            None => continue,
        };

        let repeat = async || {
            let result = run_check(context, step, &producer).await?;
            Ok(result.unwrap_or_else(|| Err(error.clone())))
        };
        bystander.check_sequel(step, &error, repeat).await?;
    }
    Ok(())
}

async fn check_has_no_side_effects(context: &Context<'_>) -> Checked {
    let usable = context.producer().await?;
    let missing = context.producer_to(context.fixture.missing())?;
    let before = context.destinations().await?;
    if run_check(context, "check", &usable).await?.is_none() {
        return Err(Failure::unclaimed(FEATURE));
    }
    run_check(context, "check a missing destination", &missing).await?;
    check_eq("messages after check", &0, &usable.quiet().await?.len())?;
    let after = context.destinations().await?;
    check_eq("destinations after check", &before, &after)
}
