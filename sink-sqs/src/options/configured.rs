//! Reads the endpoints that the environment and the AWS profile set for every AWS client.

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
    pub(super) fn read(profile: Option<&str>, services: &HostServices) -> Self {
        let ignore = services.env("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS");
        if ignore.is_some_and(|it| it.trim().eq_ignore_ascii_case("true")) {
            return Self::default();
        }

        let variable = |name| {
            Some(Setting {
                name,
                value: services.env(name)?,
            })
        };
        if let Some(setting) = variable("AWS_ENDPOINT_URL_SQS") {
            return Self {
                for_sqs: Some(setting),
                for_all: None,
            };
        }
        let of_profile = profile::read(profile, services).unwrap_or_default();
        Self {
            for_sqs: of_profile.for_sqs,
            for_all: variable("AWS_ENDPOINT_URL").or(of_profile.for_all),
        }
    }

    /// Names the setting by which an AWS SDK would use another server than `endpoint`.
    pub(super) fn contradicting(&self, endpoint: &Url) -> Option<&'static str> {
        let general = self.for_all.as_ref().filter(|_| self.for_sqs.is_none())?;
        let is_same = Url::parse(&general.value).is_ok_and(|it| it.origin() == endpoint.origin());
        (!is_same).then_some(general.name)
    }
}

#[cfg(feature = "default-chain")]
mod profile {
    use std::path::Path;

    use aws_config::profile::load;
    use aws_runtime::env_config::file::{EnvConfigFileKind, EnvConfigFiles};
    use aws_runtime::env_config::property::PropertiesKey;
    use aws_types::os_shim_internal::{Env, Fs};
    use futures_util::FutureExt as _;
    use tracing::subscriber::{NoSubscriber, with_default};

    use super::{Configured, HostServices, Setting};

    /// Returns `None` if the files cannot be parsed, which the search for credentials reports.
    pub(super) fn read(name: Option<&str>, services: &HostServices) -> Option<Configured> {
        let mut files = EnvConfigFiles::builder().with_contents(EnvConfigFileKind::Config, "");
        for (kind, variable, default) in [
            (
                EnvConfigFileKind::Config,
                "AWS_CONFIG_FILE",
                "~/.aws/config",
            ),
            (
                EnvConfigFileKind::Credentials,
                "AWS_SHARED_CREDENTIALS_FILE",
                "~/.aws/credentials",
            ),
        ] {
            let path = services.env(variable).unwrap_or_else(|| default.to_owned());
            if let Some(text) = contents(&path, services) {
                files = files.with_contents(kind, text);
            }
        }

        let name = name
            .map(str::to_owned)
            .or_else(|| services.env("AWS_PROFILE"));
        let (fs, env, files) = (Fs::from_slice(&[]), Env::from_slice(&[]), files.build());
        // The SDK's log may quote the files. It has their contents, so it never waits.
        let loading = || load(&fs, &env, &files, name.map(Into::into)).now_or_never();
        let profiles = with_default(NoSubscriber::new(), loading)?.ok()?;
        if profiles.get("ignore_configured_endpoint_urls") == Some("true") {
            return None;
        }

        let own = profiles.get("services").and_then(|services| {
            let key = PropertiesKey::builder()
                .section_key("services")
                .section_name(services)
                .property_name("sqs")
                .sub_property_name("endpoint_url");
            profiles.other_sections().get(&key.build().ok()?)
        });
        Some(Configured {
            for_sqs: own.map(|value| Setting {
                name: "endpoint_url for sqs in the AWS profile",
                value: value.clone(),
            }),
            for_all: profiles.get("endpoint_url").map(|value| Setting {
                name: "endpoint_url in the AWS profile",
                value: value.to_owned(),
            }),
        })
    }

    fn contents(path: &str, services: &HostServices) -> Option<String> {
        let path = match path.strip_prefix("~/") {
            Some(rest) => Path::new(
                &services
                    .env("HOME")
                    .or_else(|| services.env("USERPROFILE"))?,
            )
            .join(rest),
            None => path.into(),
        };
        // Reading a pipe could wait forever, and would take its contents from the SDK.
        path.is_file().then(|| std::fs::read_to_string(path).ok())?
    }
}

/// Without the default chain, no profile applies.
#[cfg(not(feature = "default-chain"))]
mod profile {
    pub(super) fn read(_: Option<&str>, _: &super::HostServices) -> Option<super::Configured> {
        None
    }
}
