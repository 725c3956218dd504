//! Reads the endpoint settings that the environment and the AWS profile hold for every AWS client.
//!
//! A variable takes precedence over the profile, which is the default one unless it is named.

#[cfg(feature = "default-chain")]
mod profile;

use dispatch_api::plugin::HostServices;
use url::Url;

use self::profile::Profile;
use crate::region::EndpointVariant;

/// An endpoint, and where it is set.
pub(crate) struct Setting {
    pub(crate) name: &'static str,
    pub(crate) value: String,
}

impl Setting {
    fn of(name: &'static str, value: Option<String>) -> Option<Self> {
        value.map(|value| Self { name, value })
    }
}

#[derive(Default)]
pub(crate) struct Configured {
    pub(crate) for_sqs: Option<Setting>,
    /// Present if an AWS SDK would use it. Never followed, because users also set it for their
    /// claim-check store alone.
    for_all: Option<Setting>,
    /// Selects the regional endpoint if there is none for SQS.
    pub(crate) variant: EndpointVariant,
}

impl Configured {
    pub(crate) fn read(profile: Option<&str>, services: &HostServices) -> Result<Self, String> {
        let places = Places::new(profile, services);
        let mut configured = match places.is_on("ignore_configured_endpoint_urls")? {
            true => Self::default(),
            false => places.endpoints()?,
        };

        if configured.for_sqs.is_none() {
            configured.variant = places.variant()?;
        }
        Ok(configured)
    }

    /// Fails if an AWS SDK would use another server than `endpoint`.
    pub(crate) fn check_agrees_with(&self, endpoint: &Url) -> Result<(), String> {
        let Some(Setting { name, value }) = &self.for_all else {
            return Ok(());
        };
        if Url::parse(value).is_ok_and(|it| it.origin() == endpoint.origin()) {
            return Ok(());
        }

        let conflict = match &self.for_sqs {
            Some(own) => format!("{name} and {} name different servers", own.name),
            None => {
                format!(
                    "{name} names another server than AWS, which may or may not be meant for SQS"
                )
            }
        };
        Err(format!(
            "missing: {conflict}: set this option or AWS_ENDPOINT_URL_SQS, or use the queue's URL"
        ))
    }
}

/// Returns the FIPS and dual-stack switches that apply with this profile.
#[cfg(feature = "default-chain")]
pub(crate) fn variant_of(
    profile: &str,
    services: &HostServices,
) -> Result<EndpointVariant, String> {
    Places::new(Some(profile), services).variant()
}

/// The two places of a setting.
struct Places<'a> {
    services: &'a HostServices,
    profile: Profile<'a>,
}

impl<'a> Places<'a> {
    fn new(profile: Option<&'a str>, services: &'a HostServices) -> Self {
        let profile = Profile::new(profile, services);
        Self { services, profile }
    }

    /// Reads a switch by its key in the profile. Its variable has the same name, after `AWS_`.
    fn is_on(&self, key: &str) -> Result<bool, String> {
        let variable = format!("AWS_{}", key.to_ascii_uppercase());
        let value = match self.services.env(&variable) {
            Some(value) => Some(value),
            None => self.profile.get(key)?,
        };
        Ok(value.is_some_and(|it| it.trim().eq_ignore_ascii_case("true")))
    }

    fn variant(&self) -> Result<EndpointVariant, String> {
        Ok(EndpointVariant {
            is_fips: self.is_on("use_fips_endpoint")?,
            is_dual_stack: self.is_on("use_dualstack_endpoint")?,
        })
    }

    /// An SDK prefers the variable for SQS, the general variable, the profile's endpoint for SQS and
    /// the profile's general one, in this order.
    fn endpoints(&self) -> Result<Configured, String> {
        const KEY: &str = "endpoint_url";
        let variable = |name| Setting::of(name, self.services.env(name));
        if let Some(setting) = variable("AWS_ENDPOINT_URL_SQS") {
            return Ok(Configured {
                for_sqs: Some(setting),
                ..Configured::default()
            });
        }

        let (own, general) = (self.profile.get_for_sqs(KEY)?, self.profile.get(KEY)?);
        let general = general.filter(|_| own.is_none());
        let general = Setting::of("endpoint_url in the AWS profile", general);
        Ok(Configured {
            for_sqs: Setting::of("endpoint_url for sqs in the AWS profile", own),
            for_all: variable("AWS_ENDPOINT_URL").or(general),
            ..Configured::default()
        })
    }
}

/// Without the default chain, no profile applies.
#[cfg(not(feature = "default-chain"))]
mod profile {
    use std::marker::PhantomData;

    pub(super) struct Profile<'a>(PhantomData<&'a str>);

    impl<'a> Profile<'a> {
        pub(super) fn new(_: Option<&'a str>, _: &'a super::HostServices) -> Self {
            Self(PhantomData)
        }

        pub(super) fn get(&self, _: &str) -> Result<Option<String>, String> {
            Ok(None)
        }

        pub(super) fn get_for_sqs(&self, _: &str) -> Result<Option<String>, String> {
            Ok(None)
        }
    }
}
