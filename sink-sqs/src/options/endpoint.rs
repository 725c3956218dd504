//! Chooses the endpoint and the region from the options, the queue's URL and the environment.

use dispatch_api::plugin::{HostServices, Problems, Server, read_options};
use serde_json::Value;
use url::Url;

use super::queue_url::{QueueUrl, aws_region, is_region, origin, parse_endpoint};
use super::{SinkOptions, http, parsed, present};
use crate::configured::{Configured, Setting};
use crate::host_identity::host_region;
use crate::region::regional_endpoint;

/// The options that locate a queue.
pub(super) struct Location<'a> {
    /// The name of the option that holds the queue.
    pub(super) queue_key: &'a str,
    /// `None` for a queue given by name.
    pub(super) queue: Option<&'a QueueUrl>,
    pub(super) endpoint: Option<&'a str>,
    pub(super) region: Option<&'a str>,
    pub(super) profile: Option<&'a str>,
}

/// The resolved endpoint and region.
pub(super) struct Target<'a> {
    pub(super) endpoint: Url,
    pub(super) region: String,
    /// The option that determined the endpoint. `None` if the host's operator has chosen it.
    set_by: Option<&'a str>,
}

impl Target<'_> {
    /// Whether the endpoint belongs to AWS, or the host's operator has chosen it.
    fn is_trusted(&self) -> bool {
        aws_region(&self.endpoint).is_some() || self.set_by.is_none()
    }
}

impl<'a> Location<'a> {
    /// Resolves the region and the endpoint. The endpoint is the first of these that applies:
    ///
    /// 1. The option `endpoint`.
    /// 2. The origin of the queue's URL, if the user gave a URL and not an ARN or a name.
    /// 3. The [setting](Configured) for SQS alone.
    /// 4. The AWS endpoint of the region.
    ///
    /// The last two fail if an AWS SDK would follow a setting for all services to another server.
    /// The caller must check `problems` even if the result is `Some`.
    pub(super) fn resolve(
        &self,
        services: &HostServices,
        problems: &mut Problems,
    ) -> Option<Target<'a>> {
        let written_url = self.queue.filter(|queue| !queue.is_from_arn());
        let configured = match (self.endpoint, written_url) {
            (None, None) => Configured::read(self.profile, services),
            _ => Ok(Configured::default()),
        };
        let configured = configured
            .map_err(|why| format!("missing, and {why}: correct that, or set this option"));
        let configured = problems.ok_at("endpoint", configured).unwrap_or_default();
        let (set_by, endpoint) = match (self.endpoint, &configured.for_sqs) {
            (Some(text), _) => (
                Some("endpoint"),
                problems.ok_at("endpoint", self.parse(text)),
            ),
            (None, Some(Setting { name, value })) => {
                let parsed = parse_endpoint(value).map_err(|why| format!("invalid {name}: {why}"));
                (None, problems.ok_at("endpoint", parsed))
            }
            (None, None) => (Some(self.queue_key), None),
        };
        let region = self.region(endpoint.as_ref(), services, problems)?;

        let endpoint = endpoint
            .or_else(|| written_url.map(QueueUrl::url).map(origin))
            .or_else(|| regional_endpoint(&region, configured.variant))
            .ok_or("missing: this region's endpoint is unknown; set it, or use the queue's URL");
        let endpoint = problems.ok_at("endpoint", endpoint)?;

        problems.ok_at("endpoint", configured.check_agrees_with(&endpoint));
        Some(Target {
            endpoint,
            region,
            set_by,
        })
    }

    /// Parses the option `endpoint`. Like the SDK, it accepts the queue's own URL.
    fn parse(&self, endpoint: &str) -> Result<Url, String> {
        match self.queue {
            Some(queue) if queue.as_str() == endpoint.trim().trim_end_matches('/') => {
                Ok(origin(queue.url()))
            }
            _ => parse_endpoint(endpoint),
        }
    }

    /// Takes the region from the option, then from an AWS host name, then from the application or
    /// its environment. Also reports regions that conflict, and AWS URLs without HTTPS.
    fn region(
        &self,
        endpoint: Option<&Url>,
        services: &HostServices,
        problems: &mut Problems,
    ) -> Option<String> {
        let mut region = self.region.map(str::trim);
        for (key, url) in [
            (self.queue_key, self.queue.map(QueueUrl::url)),
            ("endpoint", endpoint),
        ] {
            let Some(url) = url else { continue };
            let Some(of_host) = aws_region(url) else {
                continue;
            };
            if url.scheme() != "https" {
                problems.add(key, "an AWS endpoint requires https");
            }
            if *region.get_or_insert(of_host) != of_host {
                let text = format!("does not match {key}, which is in {of_host}");
                problems.add("region", text);
            }
        }

        let region = region.map(str::to_owned).or_else(|| host_region(services));
        let problem = match region.as_deref().map(str::trim) {
            Some(region) if is_region(region) => return Some(region.to_owned()),
            Some(_) => {
                "expected up to 64 lower-case letters, digits and hyphens, such as us-east-1"
            }
            None => "missing: set it, such as \"us-east-1\", or set AWS_REGION",
        };
        problems.add("region", problem);
        None
    }
}

/// Checks the endpoint and the proxy of a sink that uses the host application's AWS credentials.
///
/// Its requests carry the session token and a signature that can be replayed, so a restricted sink
/// may send them only to AWS, to the endpoint that the host has set for SQS, and to allowed ones.
pub(super) fn check_restrictions(
    target: &Target<'_>,
    proxy: Option<&Url>,
    services: &HostServices,
    problems: &mut Problems,
) {
    const PROBLEM: &str = "the host's AWS credentials may not be used with this address: set \
        access_key_id and secret_access_key, or allow the address in the host's configuration";
    let Some(restrictions) = services.restrictions() else {
        return;
    };

    let is_allowed = |url: &Url| restrictions.allows_endpoint(crate::PLUGIN.kind, url.as_str());
    if !target.is_trusted() && !is_allowed(&target.endpoint) {
        problems.add(target.set_by.unwrap_or_default(), PROBLEM);
    }
    if !proxy.is_none_or(is_allowed) {
        problems.add("http.proxy", PROBLEM);
    }
}

/// Lists the endpoint and the proxy that a sink's options choose. No option chooses the endpoint of
/// STS.
pub(crate) fn servers(options: &Value, services: &HostServices) -> Vec<Server> {
    let ignored = &mut Problems::new();
    let options: SinkOptions = read_options(options, ignored);
    let queue = parsed("queue_url", &options.queue_url, QueueUrl::parse, ignored);
    let location = Location {
        queue_key: "queue_url",
        queue: queue.as_ref(),
        endpoint: present(&options.endpoint),
        region: present(&options.region),
        profile: present(&options.profile),
    };

    let target = location.resolve(services, ignored);
    let endpoint = target.filter(|it| !it.is_trusted());
    let endpoint = endpoint.and_then(|it| Some(Server::new(it.set_by?, it.endpoint.as_str(), 443)));
    let proxy = http(options.http.as_ref(), ignored).proxy;
    let proxy = proxy.map(|url| Server::new("http.proxy", url.as_str(), 443));
    endpoint.into_iter().chain(proxy).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_servers_are_those_that_the_options_choose() {
        let aws = "https://sqs.us-east-1.amazonaws.com/123456789012/hooks";
        let (own, other) = ("http://127.1:1/0/hooks", "https://other.test");
        let services = HostServices::new().with_environment(|name| {
            (name == "AWS_ENDPOINT_URL_SQS").then(|| "http://127.0.0.1:2".to_owned())
        });
        for (queue, mut options, expected) in [
            (aws, json!({}), None),
            ("arn:aws:sqs:us-east-1:123456789012:hooks", json!({}), None),
            (own, json!({"name": "a"}), Some("queue_url 127.0.0.1 1")),
            (own, json!({"endpoint": " "}), Some("queue_url 127.0.0.1 1")),
            (
                own,
                json!({"endpoint": other}),
                Some("endpoint other.test 443"),
            ),
            (
                aws,
                json!({"endpoint": other}),
                Some("endpoint other.test 443"),
            ),
            (
                aws,
                json!({"http": {"proxy": other}}),
                Some("http.proxy other.test 443"),
            ),
        ] {
            (options["queue_url"], options["region"]) = (queue.into(), "us-east-1".into());
            let found = servers(&options, &services).into_iter();
            let found = found.map(|it| format!("{} {} {}", it.option, it.host, it.port));
            assert_eq!(Vec::from_iter(found), Vec::from_iter(expected), "{options}");
        }
    }

    #[cfg(feature = "default-chain")]
    #[test]
    fn a_name_follows_the_settings_for_sqs_alone_and_never_passes_over_a_general_one() {
        const PROFILES: &str = "[default]\nregion = us-east-1\n\
            [profile general]\nendpoint_url = http://general.test\n\
            [profile own]\nendpoint_url = http://general.test\nservices = local\n\
            [profile other]\nservices = storage\n\
            [profile off]\nendpoint_url = http://general.test\nignore_configured_endpoint_urls = true\n\
            [profile own-off]\nservices = local\nignore_configured_endpoint_urls = True\n\
            [profile own-on]\nservices = local\nignore_configured_endpoint_urls = false\n\
            [services local]\nsqs =\n  endpoint_url = http://own.test\n\
            [services storage]\ns3 =\n  endpoint_url = http://s3.test\n";
        const AWS: &str = "sqs.us-east-1.amazonaws.com";
        const GENERAL: (&str, &str) = ("AWS_ENDPOINT_URL", "http://canary.test");
        const OWN: (&str, &str) = ("AWS_ENDPOINT_URL_SQS", "http://variable.test");
        const IGNORE: (&str, &str) = ("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "true");
        let profile = |name| ("AWS_PROFILE", name);
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, PROFILES).unwrap();
        let url = QueueUrl::parse("http://url.test/1/hooks").unwrap();
        let arn = QueueUrl::parse("arn:aws:sqs:us-east-1:123456789012:hooks").unwrap();

        for (variables, expected) in [
            (vec![], Ok(AWS)),
            (vec![OWN, GENERAL, profile("own")], Ok("variable.test")),
            (vec![profile("own")], Ok("own.test")),
            (
                vec![GENERAL, profile("own")],
                Err("AWS_ENDPOINT_URL and endpoint_url for sqs"),
            ),
            (
                vec![(GENERAL.0, "http://own.test/"), profile("own")],
                Ok("own.test"),
            ),
            (vec![profile("own-off")], Ok(AWS)),
            (
                vec![(IGNORE.0, "false"), profile("own-off")],
                Ok("own.test"),
            ),
            (vec![profile("own-on")], Ok("own.test")),
            (vec![IGNORE, profile("own-on")], Ok(AWS)),
            (vec![OWN, profile("off")], Ok(AWS)),
            (
                vec![OWN, (IGNORE.0, "False"), profile("off")],
                Ok("variable.test"),
            ),
            (vec![GENERAL, profile("off")], Ok(AWS)),
            (vec![IGNORE, profile("misspelt")], Ok(AWS)),
            (vec![profile("other")], Ok(AWS)),
            (vec![profile("off")], Ok(AWS)),
            (vec![GENERAL, IGNORE], Ok(AWS)),
            (
                vec![(GENERAL.0, "https://sqs.us-east-1.amazonaws.com")],
                Ok(AWS),
            ),
            (vec![profile("misspelt")], Err("profile does not exist")),
            (vec![GENERAL], Err("AWS_ENDPOINT_URL names")),
            (
                vec![profile("general")],
                Err("endpoint_url in the AWS profile names"),
            ),
        ] {
            let (what, path) = (format!("{variables:?}"), file.path().display().to_string());
            let services = HostServices::new().with_environment(move |name| match name {
                "AWS_CONFIG_FILE" => Some(path.clone()),
                _ => variables
                    .iter()
                    .find(|it| it.0 == name)
                    .map(|it| it.1.to_owned()),
            });
            let resolve = |queue, endpoint| {
                let location = Location {
                    queue_key: "queue",
                    queue,
                    endpoint,
                    region: Some("us-east-1"),
                    profile: None,
                };
                let mut problems = Problems::new();
                let target = location.resolve(&services, &mut problems).unwrap();
                problems.into_result(target.endpoint.host_str().unwrap().to_owned())
            };

            for queue in [None, Some(&arn)] {
                match (resolve(queue, None), expected) {
                    (Ok(host), Ok(expected)) => assert_eq!(host, expected, "{what}"),
                    (Err(problems), Err(expected)) => {
                        let text = problems.to_string();
                        assert!(
                            text.contains(expected) && !text.contains("canary"),
                            "{text}"
                        );
                    }
                    (result, _) => panic!("{what}: {result:?}"),
                }
            }
            assert_eq!(resolve(Some(&url), None).unwrap(), "url.test", "{what}");
            assert_eq!(resolve(None, Some("http://set.test")).unwrap(), "set.test");
        }
    }

    #[cfg(feature = "default-chain")]
    #[test]
    fn a_switch_follows_its_variable_and_then_the_profile_which_is_parsed_only_if_needed() {
        const FIPS: &str = "[default]\nuse_fips_endpoint = true\n[profile other]\n";
        const DUAL: &str = "[profile other]\nUSE_DUALSTACK_ENDPOINT = True\n";
        const NO_FIPS: (&str, &str) = ("AWS_USE_FIPS_ENDPOINT", "false");
        const OWN: (&str, &str) = ("AWS_ENDPOINT_URL_SQS", "http://variable.test");
        let (ordinary, fips) = (
            "sqs.us-east-1.amazonaws.com",
            "sqs-fips.us-east-1.amazonaws.com",
        );
        let arn = QueueUrl::parse("arn:aws:sqs:us-east-1:123456789012:hooks").unwrap();

        for (profiles, profile, variable, expected) in [
            (FIPS, None, None, Some(fips)),
            (FIPS, None, Some(NO_FIPS), Some(ordinary)),
            (FIPS, Some("other"), None, Some(ordinary)),
            (
                FIPS,
                None,
                Some(("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "true")),
                Some(fips),
            ),
            (FIPS, None, Some(OWN), Some("variable.test")),
            (DUAL, Some("other"), None, Some("sqs.us-east-1.api.aws")),
            (DUAL, None, None, Some(ordinary)),
            (
                "[default]\nuse_fips_endpoint = false",
                None,
                Some((NO_FIPS.0, "true")),
                Some(fips),
            ),
            ("[broken\nuse_fips_endpoint = true", None, None, None),
            (
                "[broken\nuse_fips_endpoint = true",
                None,
                Some(NO_FIPS),
                Some(ordinary),
            ),
            (
                "[broken\nendpoint_url = http://a.test",
                None,
                Some(OWN),
                Some("variable.test"),
            ),
        ] {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(&file, profiles).unwrap();
            let path = file.path().display().to_string();
            let services = HostServices::new().with_environment(move |name| match name {
                "AWS_CONFIG_FILE" => Some(path.clone()),
                _ => Some(variable.filter(|it| it.0 == name)?.1.to_owned()),
            });
            let location = Location {
                queue_key: "queue",
                queue: Some(&arn),
                endpoint: None,
                region: None,
                profile,
            };

            let mut problems = Problems::new();
            let target = location.resolve(&services, &mut problems);

            let target = problems.into_result(target).ok().flatten();
            let host = target.as_ref().and_then(|it| it.endpoint.host_str());
            assert_eq!(host, expected, "{profiles:?} {profile:?} {variable:?}");
        }
    }

    #[test]
    fn the_fips_and_dual_stack_variables_apply_unless_a_url_is_given() {
        let arn = |region| format!("arn:aws:sqs:{region}:123456789012:hooks");
        let url = "https://sqs.us-east-1.amazonaws.com/123456789012/hooks".to_owned();
        let (fips, dual) = ("AWS_USE_FIPS_ENDPOINT", "AWS_USE_DUALSTACK_ENDPOINT");
        for (queue, variables, host) in [
            (
                arn("us-east-1"),
                vec![fips],
                "sqs-fips.us-east-1.amazonaws.com",
            ),
            (arn("us-east-1"), vec![dual], "sqs.us-east-1.api.aws"),
            (
                arn("us-gov-west-1"),
                vec![fips],
                "sqs.us-gov-west-1.amazonaws.com",
            ),
            (
                arn("us-gov-west-1"),
                vec![fips, dual],
                "sqs-fips.us-gov-west-1.api.aws",
            ),
            (
                arn("cn-north-1"),
                vec![dual],
                "sqs.cn-north-1.api.amazonwebservices.com.cn",
            ),
            (arn("eu-west-1"), vec![fips], "sqs.eu-west-1.amazonaws.com"),
            (url, vec![fips, dual], "sqs.us-east-1.amazonaws.com"),
        ] {
            let services = HostServices::new()
                .with_environment(move |name| variables.contains(&name).then(|| "True".to_owned()));
            let location = Location {
                queue_key: "queue",
                queue: Some(&QueueUrl::parse(&queue).unwrap()),
                endpoint: None,
                region: None,
                profile: None,
            };
            let target = location.resolve(&services, &mut Problems::new()).unwrap();
            assert_eq!(target.endpoint.host_str(), Some(host));
        }
    }
}
