//! Describes the errors of STS without quoting its messages, which can repeat a token or an
//! external id.

use std::error::Error;

use aws_credential_types::provider::error::CredentialsError;
use aws_sdk_sts::error::{ErrorMetadata, SdkError};
use aws_sdk_sts::operation::RequestId as _;
use aws_sdk_sts::operation::assume_role::AssumeRoleError;
use aws_sdk_sts::operation::assume_role_with_web_identity::AssumeRoleWithWebIdentityError;
use dispatch_api::plugin::shown;
use dispatch_api::{Outcome, SinkError};

use super::files::syntax_advice;
use crate::identity::errors::{
    HOST_STEP, StsError, causes, invalid_credentials, io_cause, os_error, provider_failed,
};

/// The kinds of policy that AWS names as the cause of a denial.
const POLICIES: [&str; 8] = [
    "identity-based policy",
    "permissions boundary",
    "resource control policy",
    "resource-based policy",
    "service control policy",
    "session policy",
    "trust policy",
    "VPC endpoint policy",
];

/// It takes a second profile, because `login_session` outranks `credential_process` within one.
const LOGIN_REMEDY: &str = "a profile of `aws login` cannot be used directly: add a second profile \
    with `credential_process = aws configure export-credentials --profile NAME --format process`, \
    where NAME is the first one, and select it with AWS_PROFILE or the option profile";

/// Converts the error of a provider of the host identity, which may itself have called STS.
pub(super) fn identity_failed(error: &CredentialsError, provider: &str) -> SinkError {
    let from_sts = causes(error).find_map(|cause| {
        if let Some(error) = cause.downcast_ref::<AssumeRoleError>() {
            return Some(rejected("sts:AssumeRole", error.meta()));
        }
        let error = cause.downcast_ref::<AssumeRoleWithWebIdentityError>()?;
        let mut error = rejected("sts:AssumeRoleWithWebIdentity", error.meta());
        // STS does not name the role in this error.
        if let Ok(role) = std::env::var("AWS_ROLE_ARN") {
            error.text += &format!(" (AWS_ROLE_ARN is {})", shown(&role, 200));
        }
        Some(error)
    });

    let step = format!("{HOST_STEP} from {provider}");
    match from_sts {
        Some(error) => error.into_error(&step, ""),
        None if causes(error).any(needs_sso_login) => {
            let cause = "the SSO login is missing or has expired: run `aws sso login`";
            StsError::new(cause).into_error(&step, "").lasting()
        }
        None if causes(error).any(is_unsupported_login) => invalid_credentials(LOGIN_REMEDY),
        None if is_invalid_profile(error) => {
            let mut text = provider_failed(error, provider).text().to_owned();
            if causes(error).any(is_syntax_error) {
                text += &format!(": {}", syntax_advice());
            }
            SinkError::transient(Outcome::NotStored, "InvalidCredentials", text)
        }
        None => match endpoint_cause(error) {
            Some(cause) => StsError::new(cause).into_error(&step, ""),
            None => provider_failed(error, provider),
        },
    }
}

/// The SDK's types for these errors are private, so only their texts identify them.
fn needs_sso_login(cause: &(dyn Error + 'static)) -> bool {
    let text = cause.to_string();
    // The last two come from profiles without an `sso_session`.
    text.starts_with("the SSO token has expired")
        || text.starts_with("failed to load the cached SSO token")
        || text.starts_with("UnauthorizedException")
        || (text.starts_with("failed to read") && text.contains("sso/cache"))
}

fn is_unsupported_login(cause: &(dyn Error + 'static)) -> bool {
    cause.to_string().contains("`credentials-login` feature")
}

fn is_syntax_error(cause: &(dyn Error + 'static)) -> bool {
    cause.to_string().ends_with("could not parse profile file")
}

fn is_invalid_profile(error: &CredentialsError) -> bool {
    matches!(error, CredentialsError::InvalidConfiguration(_))
        && causes(error).any(|it| it.to_string().starts_with("ProfileFile provider"))
}

pub(super) fn assume_role_failed(error: &SdkError<AssumeRoleError>) -> StsError {
    let metadata = error.as_service_error().map(AssumeRoleError::meta);
    if let Some(metadata) = metadata.filter(|it| it.code().is_some()) {
        return rejected("sts:AssumeRole", metadata);
    }
    let why = match (
        io_cause(error).or_else(|| endpoint_cause(error)),
        error.raw_response(),
    ) {
        (Some(cause), _) => cause,
        (None, Some(response)) => format!("unexpected response with status {}", response.status()),
        (None, None) => format!("{error}: check the STS endpoint and the region"),
    };
    StsError {
        os_error: os_error(error),
        ..StsError::new(format!("sts:AssumeRole failed: {why}{}", endpoint_hint()))
    }
}

/// Explains why the SDK could not choose an endpoint. These messages are constants of the SDK.
fn endpoint_cause(error: &dyn Error) -> Option<String> {
    let text = causes(error).last()?.to_string();
    let is_conflict =
        text.starts_with("Invalid Configuration: ") && text.contains("custom endpoint");
    is_conflict.then(|| {
        format!(
            "{}: with an STS endpoint, unset AWS_USE_FIPS_ENDPOINT and AWS_USE_DUALSTACK_ENDPOINT, \
             and the profile's use_fips_endpoint and use_dualstack_endpoint",
            shown(&text, 100)
        )
    })
}

/// Reads a message of the form `User: ARN is not authorized to perform: ACTION on resource: ARN`.
fn rejected(operation: &str, error: &ErrorMetadata) -> StsError {
    let message = error.message().unwrap_or_default();
    let word_after = |label: &str, prefix: &str| {
        let word = message.split_once(label)?.1.split_whitespace().next()?;
        word.starts_with(prefix).then(|| shown(word, 200))
    };

    let code = shown(error.code().unwrap_or("an unexpected response"), 64);
    let mut text = word_after("perform: ", "sts:").unwrap_or_else(|| operation.to_owned());
    for (preposition, label) in [("by", "User: "), ("on", "resource: ")] {
        if let Some(arn) = word_after(label, "arn:") {
            text += &format!(" {preposition} {arn}");
        }
    }
    text += &format!(" failed with {code}");
    if let Some(policy) = POLICIES.iter().find(|policy| message.contains(**policy)) {
        text += &format!(" (cause: {policy})");
    }

    StsError {
        os_error: None,
        code,
        text: text + endpoint_hint(),
        request_id: error.request_id().map(|id| shown(id, 128)),
    }
}

/// The SDK applies `AWS_ENDPOINT_URL` to STS, although it is usually meant for a claim store.
fn endpoint_hint() -> &'static str {
    let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    match is_set("AWS_ENDPOINT_URL") && !is_set("AWS_ENDPOINT_URL_STS") {
        true => {
            "; STS requests go to AWS_ENDPOINT_URL: if that is not STS, set AWS_ENDPOINT_URL_STS"
        }
        false => "",
    }
}
