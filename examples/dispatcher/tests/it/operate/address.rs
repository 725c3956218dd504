//! Which service a command reaches without `--url`.

use crate::machine::free_port;
use crate::support::service::Service;
use crate::support::{CANARY, Ran, Workplace, has};

const FILE: &str = "dispatcher.toml";

/// A service whose file has a fixed admin port.
async fn serve() -> (Workplace, Service, u16) {
    let port = free_port();
    let workplace = Workplace::new(&format!(
        "http = {{ ip = '127.0.0.1', port = 0 }}
         admin.port = {port}
         sources.github = {{ verify.type = 'none', sinks = ['main'] }}
         sinks.main.kind = 'log'"
    ));
    let service = Service::start(&workplace, &[]).await;
    (workplace, service, port)
}

async fn run(workplace: &Workplace, line: &str, variables: &[(&str, &str)]) -> Ran {
    let mut command = workplace.command(&Vec::from_iter(line.split(' ')));
    command.envs(variables.iter().copied());
    command.output().await.unwrap().into()
}

#[tokio::test]
async fn every_command_reaches_the_service_of_its_folder() {
    let (workplace, _service, _) = serve().await;
    for (line, variables) in [
        ("whoami", &[][..]),
        ("tenants list", &[]),
        ("quarantine list", &[]),
        ("explain --source github", &[]),
        ("source create acme own --provider none --sink main", &[]),
        ("dashboard", &[]),
        ("trigger github", &[]),
        ("trigger own --tenant acme", &[("DISPATCHER_SECRET", "a")]),
    ] {
        let ran = run(&workplace, line, variables).await;
        assert_eq!(ran.status, 0, "{line}: {}", ran.stderr);
    }
}

#[tokio::test]
async fn only_the_port_is_read_from_the_file() {
    let (_workplace, service, port) = serve().await;
    let utf16 = |text: &str| Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
    let windows = format!("\u{feff}[admin]\r\nport = {port}\r\n");
    let unrelated = format!(
        "sinks.main = {{ kind = 'unknown', secret = '${{file:missing}}' }}
         admin = {{ port = {port}, typo = 1, auth.tokens = [{{ token = '${{UNSET}}' }}] }}"
    );

    for file in [
        utf16(&windows),
        windows.into(),
        unrelated.into(),
        "admin.port = '${PORT}'".into(),
        "admin.port = '${PORT:-1}'".into(),
        format!("admin.port = '${{UNSET:-{port}}}'").into(),
        format!("admin = {{ port = {port}, ip = '127.0.0.2' }}").into(),
        format!("admin = {{ port = {port}, ip = '${{UNSET}}' }}").into(),
    ] {
        let folder = Workplace::new("");
        std::fs::write(folder.path(FILE), &file).unwrap();
        let file = String::from_utf8_lossy(&file);

        for (line, expected) in [("dashboard", &*service.admin), ("trigger github", "201")] {
            let ran = run(&folder, line, &[("PORT", &port.to_string())]).await;
            assert_eq!(ran.status, 0, "{line}: {file}: {}", ran.stderr);
            has(&ran.stdout, expected);
        }
    }
}

#[tokio::test]
async fn a_port_that_cannot_be_resolved_requires_a_url() {
    let (_workplace, service, _) = serve().await;
    let with_flag = format!("whoami --url {}", service.admin);
    for (file, cause) in [
        ("admin.port = 0", "admin.port is 0"),
        ("admin.port = '${UNSET}'", "UNSET is not set"),
        ("admin.port = 65536", "admin.port: "),
        (&format!("admin.port = '{CANARY}'"), "admin.port: "),
        (&format!("secret = '{CANARY}"), "not TOML"),
    ] {
        let folder = Workplace::new(file);
        for line in ["tenants delete acme", "source show acme own", "dashboard"] {
            let ran = run(&folder, line, &[]).await;
            assert_eq!(ran.status, 1, "{line}: {file}");
            for part in [FILE, cause, "--url"] {
                has(&ran.stderr, part);
            }
            assert!(!ran.stderr.contains(CANARY), "{}", ran.stderr);
        }

        for (line, variables) in [
            (&*with_flag, &[][..]),
            ("whoami", &[("DISPATCHER_URL", &*service.admin)]),
        ] {
            let ran = run(&folder, line, variables).await;
            assert_eq!(ran.status, 0, "{line}: {file}: {}", ran.stderr);
        }
    }
}

#[tokio::test]
async fn a_command_that_names_a_file_ignores_the_default_one() {
    let (workplace, _service, _) = serve().await;
    let folder = Workplace::new("admin.port = 0");
    folder.write("other.toml", &workplace.read(FILE));
    for line in [
        "trigger github -c other.toml",
        "explain -c other.toml --source github",
    ] {
        let ran = run(&folder, line, &[]).await;
        assert_eq!(ran.status, 0, "{line}: {}", ran.stderr);
    }
}

#[tokio::test]
async fn a_suggested_command_has_the_url_unless_the_folder_implies_it() {
    let (workplace, service, _) = serve().await;
    let line = format!("source show acme own --url {}", service.admin);
    let with_url = format!("`dispatcher sources --url {}`", service.admin);
    for (folder, expected) in [
        (&workplace, "`dispatcher sources`"),
        (&Workplace::new(""), &with_url),
        (&Workplace::new("admin.port = 0"), &with_url),
    ] {
        has(&run(folder, &line, &[]).await.stderr, expected);
    }
}
