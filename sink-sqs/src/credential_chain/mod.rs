//! Where credentials come from: the options, the host's environment, then the sources of
//! `aws-config`.

#[cfg(feature = "default-chain")]
mod aws_sdk;
mod cache;
mod errors;

use std::convert::Infallible;
use std::sync::Arc;

use dispatch_api::SinkError;
use dispatch_api::plugin::{Fingerprint, HostServices};
use zeroize::Zeroizing;

use self::cache::{Cache, Fetched, Source};
use self::errors::missing;
#[cfg(not(feature = "default-chain"))]
use self::errors::none;
use crate::credentials::{Credentials, TOKEN_RULE, is_token};
use crate::http::Connection;

/// Whose keys sign, as far as that is known before the first request.
pub(crate) fn identity_of(connection: &Connection, services: &HostServices) -> Fingerprint {
    let profile = connection.profile.as_deref();
    let base = match &connection.credentials {
        Some(credentials) => credentials.fingerprint(),
        None if profile.is_some() => Fingerprint::default(),
        None => environment_fingerprint(services),
    };
    let base = base.to_hex();
    let role = connection.assume_role.as_ref();
    let parts = [
        Some(base.as_str()),
        profile,
        role.map(|role| role.role_arn.as_str()),
        role.and_then(|role| role.external_id.as_deref()),
        role.map(|role| role.session_name.as_str()),
    ];
    // No part that is set is empty.
    Fingerprint::of(parts.map(|part| part.unwrap_or_default().as_bytes()))
}

/// The credentials of a sink.
#[derive(Clone, Debug)]
pub(crate) enum Provider {
    /// Keys of the options, which stay.
    Options(Credentials),
    /// Shared within the host by sinks of the same identity, and by no others.
    Found(Arc<Cache<Sources>>),
}

impl Provider {
    pub(crate) fn new(connection: &Connection, services: &HostServices) -> Self {
        if let (Some(credentials), None) = (&connection.credentials, &connection.assume_role) {
            return Self::Options(credentials.clone());
        }
        let key = format!(
            "{} {} {:?}",
            identity_of(connection, services).to_hex(),
            connection.region,
            connection.http,
        );
        let Ok(shared) = services.pool().get_or_try_create(&key, || {
            let sources = Sources {
                connection: connection.clone(),
                services: services.clone(),
            };
            Ok::<_, Infallible>(Cache::new(sources, services))
        });
        Self::Found(shared)
    }

    /// The credentials to sign with now.
    ///
    /// # Errors
    ///
    /// Transient, and nothing was stored: no message is to blame for want of credentials.
    pub(crate) async fn provide(&self) -> Fetched {
        match self {
            Self::Options(credentials) => Ok(credentials.clone()),
            Self::Found(shared) => shared.provide().await,
        }
    }

    /// Discards credentials that the service refuses. Returns whether asking again may give others.
    pub(crate) fn discard(&self, refused: &Credentials) -> bool {
        match self {
            Self::Options(_) => false,
            Self::Found(shared) => shared.discard(refused),
        }
    }
}

/// The options' keys, else those of the host's environment, else the library's chain.
#[derive(Debug)]
pub(crate) struct Sources {
    connection: Connection,
    services: HostServices,
}

impl Source for Sources {
    async fn fetch(&self) -> Fetched {
        let at_hand = match (&self.connection.credentials, &self.connection.profile) {
            (Some(credentials), _) => Some(credentials.clone()),
            // The environment's keys may be somebody else's.
            (None, Some(_)) => None,
            (None, None) => of_environment(&self.services)?,
        };
        match at_hand {
            Some(credentials) if self.connection.assume_role.is_none() => Ok(credentials),
            #[cfg(feature = "default-chain")]
            at_hand => aws_sdk::load(&self.connection, at_hand).await,
            #[cfg(not(feature = "default-chain"))]
            _ => Err(none("none found in the options or the environment")),
        }
    }
}

/// The values of `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and `AWS_SESSION_TOKEN`.
fn environment(services: &HostServices) -> [Option<Zeroizing<String>>; 3] {
    let read = |name| services.env(name).map(Zeroizing::new);
    [
        read("AWS_ACCESS_KEY_ID"),
        read("AWS_SECRET_ACCESS_KEY").or_else(|| read("SECRET_ACCESS_KEY")),
        read("AWS_SESSION_TOKEN"),
    ]
}

fn of_environment(services: &HostServices) -> Result<Option<Credentials>, SinkError> {
    let refused = |why: String| Err(missing("InvalidCredentials", why));
    let [id, secret, token] = environment(services);
    let (id, secret) = match (id, secret) {
        (Some(id), Some(secret)) => (id, secret),
        (None, None) => return Ok(None),
        // What comes after the environment may be somebody else's.
        _ => {
            return refused(
                "only one of AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY is set: set both or \
                 neither"
                    .to_owned(),
            );
        }
    };
    let token = token.as_ref().map(|token| token.as_str());
    let credentials = Credentials::new(&id, &secret, token, "environment");
    if !credentials.secrets().all(is_token) {
        return refused(format!(
            "AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY or AWS_SESSION_TOKEN is invalid: \
             {TOKEN_RULE}"
        ));
    }
    Ok(Some(credentials))
}

/// Tells the keys that the host's environment holds from others that it may hold later.
pub(crate) fn environment_fingerprint(services: &HostServices) -> Fingerprint {
    // A value that is set is not blank.
    Fingerprint::of(
        environment(services)
            .iter()
            .map(|part| part.as_ref().map_or(&[][..], |part| part.as_bytes())),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::SinkOptions;
    use dispatch_api::plugin::Problems;

    type Variables<'a> = &'a [(&'a str, &'a str)];

    fn services(variables: Variables<'_>) -> HostServices {
        let set = variables
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let set: std::collections::HashMap<String, String> = set.collect();
        HostServices::new().with_environment(move |name| set.get(name).cloned())
    }

    #[tokio::test]
    async fn keys_of_the_options_and_of_the_environment_come_first() {
        let id = ("AWS_ACCESS_KEY_ID", "ENVIRONMENT");
        let secret = ("AWS_SECRET_ACCESS_KEY", "canary");
        let token = |token| ("AWS_SESSION_TOKEN", token);
        let options = Some(("OPTIONS", "canary"));
        let refused = Err(("transient", "InvalidCredentials"));
        for (options, variables, expected) in [
            (options, &[id, secret][..], Ok("OPTIONS")),
            (None, &[id, secret], Ok("ENVIRONMENT")),
            (
                None,
                &[id, ("SECRET_ACCESS_KEY", "canary")],
                Ok("ENVIRONMENT"),
            ),
            (None, &[id, secret, token(" ")], Ok("ENVIRONMENT")),
            (None, &[id, secret, token("canary\n")], refused),
            (None, &[id, ("AWS_SECRET_ACCESS_KEY", "")], refused),
            (None, &[secret], refused),
        ] {
            let services = services(variables);
            let options = SinkOptions {
                access_key_id: options.map(|(id, _)| id.to_owned()),
                secret_access_key: options.map(|(_, secret)| secret.to_owned()),
                ..SinkOptions::new("http://127.0.0.1:1/0/hooks", "us-east-1")
            };
            let config = options.check(&services, Problems::new()).unwrap();
            let provider = Provider::new(&config.connection, &services);
            let provided = provider.provide().await;
            assert!(!format!("{provided:?}{provider:?}").contains("canary"));
            let found = provided
                .as_ref()
                .map(|keys| keys.for_signing().access_key_id());
            let found = found.map_err(|error| (error.class().as_str(), error.code()));
            assert_eq!(found, expected, "{variables:?}");
        }
    }

    #[test]
    fn a_rotated_key_has_another_fingerprint() {
        let of = |secret| {
            let keys = [
                ("AWS_ACCESS_KEY_ID", "a"),
                ("AWS_SECRET_ACCESS_KEY", secret),
            ];
            environment_fingerprint(&services(&keys))
        };
        assert_ne!(of("s"), of("t"));
    }
}
