use super::*;
use crate::SinkOptions;

/// Only a child process has none of the caller's AWS settings, which the SDK would read.
#[tokio::test]
async fn sts_follows_the_switches_of_the_sinks_profile_and_those_of_the_host() {
    const CHILD: &str = "SINK_SQS_TEST_CHILD";
    const PROFILES: &str = "[default]\nuse_dualstack_endpoint = true\n\
        [profile fips]\nuse_fips_endpoint = true\n[profile plain]\n";
    if std::env::var_os(CHILD).is_none() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, PROFILES).unwrap();
        let child = std::process::Command::new(std::env::current_exe().unwrap())
            .args(["--exact", std::thread::current().name().unwrap()])
            .env_clear()
            .envs([(CHILD, "1"), ("AWS_EC2_METADATA_DISABLED", "true")])
            .env("AWS_CONFIG_FILE", file.path())
            .output()
            .unwrap();
        let output = String::from_utf8_lossy(&child.stdout);
        assert!(output.contains("ok. 1 passed"), "{output}");
        return;
    }

    let services = HostServices::new();
    for (profile, region, is_fips) in [
        ("fips", "us-east-1", true),
        ("plain", "us-east-1", false),
        ("fips", "eu-west-1", false),
    ] {
        let options = SinkOptions {
            profile: Some(profile.to_owned()),
            ..SinkOptions::new("http://queue.invalid/1/hooks", region)
        };
        let connection = options
            .check(&services, Problems::new())
            .unwrap()
            .connection;
        let pool = HttpPool::shared(&connection, &services).unwrap();
        let sdk = Sdk::shared(&connection, &pool, &services).unwrap();

        let config = sdk.loader.sts_config().await;

        assert_eq!(
            config.use_fips() == Some(true),
            is_fips,
            "{profile} {region}"
        );
        assert_eq!(config.use_dual_stack(), Some(true));
    }
}
