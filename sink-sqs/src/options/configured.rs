//! Reads the endpoints that the environment and the AWS profile set for every AWS client.

#[cfg(feature = "default-chain")]
mod profile;

use dispatch_api::plugin::HostServices;
use url::Url;

/// An endpoint, and where it is set.
pub(super) struct Setting {
    pub(super) name: &'static str,
    pub(super) value: String,
}

#[derive(Default)]
pub(super) struct Configured {
    pub(super) for_sqs: Option<Setting>,
    /// Never followed, because users also set it for their claim-check store alone.
    for_all: Option<Setting>,
}

impl Configured {
    /// Variables take precedence over the profile, which is the default one unless it is named.
    pub(super) fn read(profile: Option<&str>, services: &HostServices) -> Result<Self, String> {
        let ignore = services.env("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS");
        if ignore.is_some_and(|it| it.trim().eq_ignore_ascii_case("true")) {
            return Ok(Self::default());
        }

        let variable = |name| {
            Some(Setting {
                name,
                value: services.env(name)?,
            })
        };
        if let Some(setting) = variable("AWS_ENDPOINT_URL_SQS") {
            return Ok(Self {
                for_sqs: Some(setting),
                for_all: None,
            });
        }
        let of_profile = profile::read(profile, services)?;
        Ok(Self {
            for_sqs: of_profile.for_sqs,
            for_all: variable("AWS_ENDPOINT_URL").or(of_profile.for_all),
        })
    }

    /// Names the setting by which an AWS SDK would use another server than `endpoint`.
    pub(super) fn contradicting(&self, endpoint: &Url) -> Option<&'static str> {
        let general = self.for_all.as_ref().filter(|_| self.for_sqs.is_none())?;
        let is_same = Url::parse(&general.value).is_ok_and(|it| it.origin() == endpoint.origin());
        (!is_same).then_some(general.name)
    }
}

/// Without the default chain, no profile applies.
#[cfg(not(feature = "default-chain"))]
mod profile {
    pub(super) fn read(
        _: Option<&str>,
        _: &super::HostServices,
    ) -> Result<super::Configured, String> {
        Ok(super::Configured::default())
    }
}
