//! Reads the settings of an AWS profile, with the SDK's parser.

use std::cell::OnceCell;
use std::path::PathBuf;

use aws_config::profile::{ProfileSet, load};
use aws_runtime::env_config::file::{EnvConfigFileKind, EnvConfigFiles};
use aws_runtime::env_config::property::PropertiesKey;
use aws_types::os_shim_internal::{Env, Fs};
use dispatch_api::plugin::HostServices;
use futures_util::FutureExt as _;
use tracing::subscriber::{NoSubscriber, with_default};

/// A profile whose files are read on first use.
///
/// A lookup fails if the files may hold the setting but its value cannot be determined. The requests
/// would otherwise go to the wrong endpoint. Files that do not mention the setting may be invalid.
pub(super) struct Profile<'a> {
    name: Option<&'a str>,
    services: &'a HostServices,
    /// The texts of the configuration file and the credentials file.
    files: OnceCell<Result<[String; 2], String>>,
}

impl<'a> Profile<'a> {
    pub(super) fn new(name: Option<&'a str>, services: &'a HostServices) -> Self {
        Self {
            name,
            services,
            files: OnceCell::new(),
        }
    }

    pub(super) fn get(&self, key: &str) -> Result<Option<String>, String> {
        let profiles = self.parse_if_mentioned(key)?;
        Ok(profiles.and_then(|it| it.get(key).map(str::to_owned)))
    }

    /// Looks `key` up under `sqs` in the profile's `services` section.
    pub(super) fn get_for_sqs(&self, key: &str) -> Result<Option<String>, String> {
        Ok(self.parse_if_mentioned(key)?.and_then(|profiles| {
            let key = PropertiesKey::builder()
                .section_key("services")
                .section_name(profiles.get("services")?)
                .property_name("sqs")
                .sub_property_name(key);
            profiles.other_sections().get(&key.build().ok()?).cloned()
        }))
    }

    fn parse_if_mentioned(&self, key: &str) -> Result<Option<ProfileSet>, String> {
        let texts = self.files.get_or_init(|| read_files(self.services));
        let [config, credentials] = texts.as_ref().map_err(String::clone)?;
        let mentions_key = |text: &str| text.to_ascii_lowercase().contains(key);
        if !mentions_key(config) && !mentions_key(credentials) {
            return Ok(None);
        }

        let files = EnvConfigFiles::builder()
            .with_contents(EnvConfigFileKind::Config, config)
            .with_contents(EnvConfigFileKind::Credentials, credentials)
            .build();
        let name = self.name.map(str::to_owned);
        let name = name.or_else(|| self.services.env("AWS_PROFILE"));
        let (fs, env) = (Fs::from_slice(&[]), Env::from_slice(&[]));
        // The SDK's log and errors may quote the files. It has their contents, so it never waits.
        let loading = || load(&fs, &env, &files, name.clone().map(Into::into)).now_or_never();
        let profiles = with_default(NoSubscriber::new(), loading).and_then(Result::ok);
        let profiles = profiles.ok_or("the AWS configuration files cannot be parsed")?;

        if name.is_some_and(|name| profiles.get_profile(&name).is_none()) {
            return Err("the selected AWS profile does not exist".to_owned());
        }
        Ok(Some(profiles))
    }
}

fn read_files(services: &HostServices) -> Result<[String; 2], String> {
    Ok([
        contents("AWS_CONFIG_FILE", "~/.aws/config", services)?,
        contents(
            "AWS_SHARED_CREDENTIALS_FILE",
            "~/.aws/credentials",
            services,
        )?,
    ])
}

/// The text of the file that `variable` selects, which is empty if there is no such file.
fn contents(variable: &str, default: &str, services: &HostServices) -> Result<String, String> {
    let path = services.env(variable).unwrap_or_else(|| default.to_owned());
    let home = || services.env("HOME").or_else(|| services.env("USERPROFILE"));
    let path = match path.strip_prefix("~/") {
        Some(rest) => home().map(|home| PathBuf::from(home).join(rest)),
        None => Some(path.into()),
    };

    // Reading a pipe could wait forever, and would take its contents from the SDK.
    let Some(path) = path.filter(|it| it.is_file()) else {
        return Ok(String::new());
    };
    match std::fs::read(&path) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        // The file is not meant for this user.
        Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => Ok(String::new()),
        Err(error) => Err(format!("cannot read {}: {error}", path.display())),
    }
}
