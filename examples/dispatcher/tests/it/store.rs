//! The SQLite store and its files: restarts, backups and the write-ahead log. The rules that both
//! stores share are tested in `src/store/contract`.

use std::fs::{Permissions, set_permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

use crate::machine::reserve_slot;
use crate::support::service::{Service, post};
use crate::support::{Workplace, client, has, server_with, signal, sqs_sink};
use crate::wait::{eventually, until};
use dispatch_api::Envelope;
use dispatch_api::dispatch::{Claim, DispatchSettings, DueDelivery, Outbox as _};
use dispatch_api::plugin::{Clock, HostServices};
use dispatcher::store::{Key, Location, NewHook, Settings, Sqlite, Store};
use rusqlite::Connection;
use sink_testkit::outbox::{OutboxFixture, play};
use tempfile::TempDir;

struct InFile(Store, TempDir);

impl InFile {
    async fn open(folder: TempDir) -> Self {
        let store = open(&settings(&folder), &HostServices::new()).await;
        Self(store, folder)
    }
}

fn settings(folder: &TempDir) -> Settings {
    let mut settings = Settings::default();
    settings.location = Location::File(folder.path().join("hooks.db"));
    settings
}

async fn open(settings: &Settings, services: &HostServices) -> Store {
    reserve_slot();

    // The thread of a store that was dropped holds the lock until it ends.
    let store = eventually(async || {
        Sqlite::open(settings, services).inspect_err(|error| has(error, "another dispatcher"))
    });
    Store::Sqlite(store.await)
}

fn hook(body: &str) -> NewHook {
    let id = HostServices::new().new_envelope_id();
    let envelope = Envelope::new(id, "github", 1, body.to_owned());
    NewHook::new(envelope, vec!["main".into()])
}

async fn due(store: &Store) -> Vec<DueDelivery<Key>> {
    let mut claim = Claim::new(&DispatchSettings::default());
    store.claim(&mut claim).await.unwrap();
    claim.take_due()
}

fn bodies(due: &[DueDelivery<Key>]) -> Vec<&[u8]> {
    due.iter().map(|due| &**due.envelope.body()).collect()
}

impl OutboxFixture for InFile {
    type Outbox = Store;

    fn outbox(&self) -> &Store {
        &self.0
    }

    async fn push(&self, hook: &Envelope, sinks: &[&str]) {
        let sinks = sinks.iter().map(|sink| (*sink).into()).collect();
        let hook = NewHook::new(hook.clone(), sinks);
        self.0.keep(hook).await.unwrap();
    }

    async fn reopen(self) -> Option<Self> {
        let Self(store, folder) = self;
        drop(store);
        Some(Self::open(folder).await)
    }
}

#[tokio::test]
async fn the_store_is_an_outbox() {
    reserve_slot();

    let made = play(async || InFile::open(tempfile::tempdir().unwrap()).await).await;
    made.unwrap();
}

#[derive(Debug)]
struct Set(SystemTime);

impl Clock for Set {
    fn now(&self) -> SystemTime {
        self.0
    }
}

#[tokio::test]
async fn a_clock_that_went_back_delays_nothing_and_changes_no_order() {
    let folder = tempfile::tempdir().unwrap();
    let at = |hour: u64| {
        let time = SystemTime::UNIX_EPOCH + Duration::from_secs(hour * 3_600);
        HostServices::new().with_clock(Arc::new(Set(time)))
    };
    let store = open(&settings(&folder), &at(500_001)).await;
    store.keep(hook("first")).await.unwrap();
    drop(store);
    let store = open(&settings(&folder), &at(500_000)).await;
    store.keep(hook("second")).await.unwrap();
    assert_eq!(bodies(&due(&store).await), [&b"first"[..], b"second"]);
}

#[tokio::test]
async fn the_log_shrinks_once_a_long_reader_is_gone() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&settings(&folder), &HostServices::new()).await;
    let reader = Connection::open(folder.path().join("hooks.db")).unwrap();
    reader.execute_batch("BEGIN").unwrap();
    let count = reader.query_row("SELECT count(*) FROM hooks", [], |row| row.get(0));
    assert_eq!(count, Ok(0));
    let body = crate::support::incompressible(1 << 20);
    for _ in 0..12 {
        store.keep(hook(&body)).await.unwrap();
    }
    let log = || folder.path().join("hooks.db-wal").metadata().unwrap().len();
    assert!(log() > 12 << 20);
    drop(reader);
    until("the log is truncated", async || log() < 1 << 20).await;
}

#[tokio::test]
async fn an_existing_store_loses_the_access_of_other_users_and_keeps_that_of_its_group() {
    for (before, after) in [
        (0o644, 0o640),
        (0o666, 0o660),
        (0o640, 0o640),
        (0o600, 0o600),
    ] {
        let workplace = Workplace::new(
            "http = { ip = '127.0.0.1', port = 0 }
             admin.port = 0
             store.url = 'sqlite:link.db'
             sources.github = { verify.type = 'none', sinks = ['main'] }
             sinks.main.kind = 'log'",
        );
        symlink("hooks.db", workplace.path("link.db")).unwrap();
        let modes = |files: &[&str]| {
            let metadata = files.iter().map(|file| workplace.path(file).metadata());
            Vec::from_iter(metadata.map(|it| it.unwrap().permissions().mode() & 0o777))
        };
        let expose = |files: &[&str]| {
            for file in files {
                set_permissions(workplace.path(file), Permissions::from_mode(before)).unwrap();
            }
        };
        let files = ["hooks.db", "hooks.db-wal", "hooks.db-shm", "hooks.db.lock"];

        // An empty file, as for a bind mount.
        workplace.write("hooks.db", "");
        expose(&["hooks.db"]);
        let mut service = Service::start(&workplace, &[]).await;
        assert_eq!(modes(&files[..3]), [after; 3], "{before:o}");

        // A kill leaves the side files behind.
        service.child.kill().await.unwrap();
        workplace.write("hooks.db.bak", "");
        expose(&files);
        expose(&["hooks.db.bak"]);
        let service = Service::start(&workplace, &[]).await;
        assert_eq!(modes(&files), [after; 4], "{before:o}");
        assert_eq!(modes(&["hooks.db.bak"]), [before]);
        assert!(!service.start_log.contains("chmod"));
    }
}

#[tokio::test]
async fn every_spelling_of_a_path_locks_protects_and_monitors_the_same_file() {
    for spelling in ["{}/link.db", "file:{}/hooks.db?mode=rwc"] {
        let (folder, services) = (tempfile::tempdir().unwrap(), HostServices::new());
        let file = folder.path().join("hooks.db");
        symlink("hooks.db", folder.path().join("link.db")).unwrap();
        let path = spelling.replace("{}", folder.path().to_str().unwrap());
        let mut spelled = Settings::default();
        spelled.location = format!("sqlite:{path}").parse().unwrap();
        let store = open(&spelled, &services).await;

        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        let second = Sqlite::open(&settings(&folder), &services);
        has(&second.unwrap_err(), "another dispatcher");
        std::fs::remove_file(file).unwrap();
        let error = eventually(async || store.keep(hook("lost")).await.err().ok_or(spelling)).await;
        has(&error.to_string(), "deleted or moved");
    }
}

/// A service whose sink is paused.
async fn paused_service(sink: &str) -> (Workplace, Service) {
    let workplace = Workplace::new(&format!(
        "[http]\nip = '127.0.0.1'\nport = 0\n[admin]\nport = 0\n[store]\nurl = 'sqlite:hooks.db'\n\
         [sources.github]\nverify.type = 'none'\ndedupe = 'github'\nsinks = ['main']\n[sinks.main]\n{sink}"
    ));
    let service = Service::start(&workplace, &[]).await;
    let paused = workplace
        .run(&["pause", "main", "--url", &service.admin])
        .await;
    assert_eq!(paused.status, 0, "{}", paused.stderr);
    (workplace, service)
}

#[tokio::test]
async fn after_a_clean_shutdown_the_main_file_is_complete() {
    let (workplace, mut service) = paused_service("kind = 'log'").await;
    assert_eq!(post(&client(), &service.url, 0).await, Some(201));
    signal(&service.child, "-TERM");
    assert!(service.child.wait().await.unwrap().success());

    let elsewhere = tempfile::tempdir().unwrap();
    std::fs::copy(
        workplace.path("hooks.db"),
        elsewhere.path().join("hooks.db"),
    )
    .unwrap();
    assert_eq!(InFile::open(elsewhere).await.0.counts().pending, 1);
}

#[tokio::test]
async fn a_backup_taken_under_load_is_restored_over_a_crashed_store() {
    let server = server_with(&["hooks"]).await;
    let (workplace, mut service) = paused_service(&sqs_sink(&server.queue_url("hooks"))).await;
    let run = async |command| {
        workplace
            .run(&[command, "--config", "dispatcher.toml", "copy.db"])
            .await
    };
    let (client, accepted) = (client(), AtomicUsize::new(0));
    let count = || accepted.load(Ordering::Relaxed);
    let traffic = async {
        while post(&client, &service.url, count()).await == Some(201) {
            accepted.fetch_add(1, Ordering::Relaxed);
        }
    };
    let backup = async {
        until("there are hooks to back up", async || count() >= 20).await;
        let (before, backup, after) = (count(), run("backup").await, count());
        assert_eq!(backup.status, 0, "{}", backup.stderr);
        until("the log has later hooks", async || count() > after + 5).await;
        let saved: usize = backup.stdout.split(' ').nth(1).unwrap().parse().unwrap();
        assert!((before..=after + 1).contains(&saved), "{}", backup.stdout);
        saved
    };
    let saved = tokio::select! {
        () = traffic => unreachable!("a hook was rejected"),
        saved = backup => saved,
    };
    let mode = workplace
        .path("copy.db")
        .metadata()
        .unwrap()
        .permissions()
        .mode();
    assert_eq!(mode & 0o777, 0o600);
    has(&run("restore").await.stderr, "another dispatcher uses it");
    service.child.kill().await.unwrap();

    let restored = run("restore").await;
    assert_eq!(restored.status, 0, "{}", restored.stderr);
    let previous = Connection::open(restored.stdout.trim().rsplit(' ').next().unwrap()).unwrap();
    let kept = previous.query_row("SELECT count(*) FROM hooks", [], |row| row.get::<_, u32>(0));
    assert!(kept.unwrap() as usize >= count());

    let service = Service::start(&workplace, &[]).await;
    workplace
        .run(&["resume", "main", "--url", &service.admin])
        .await;
    let arrived = || server.messages("hooks").unwrap().len();
    until("the saved hooks arrive", async || arrived() == saved).await;
}

#[tokio::test]
async fn a_failed_backup_or_restore_names_the_cause_and_changes_nothing() {
    let workplace =
        Workplace::new("[store]\nurl = 'postgres://db.invalid/shop'\n[sinks.a]\nkind = '${UNSET}'");
    let mut settings = Settings::default();
    settings.location = Location::File(workplace.path("hooks.db"));
    open(&settings, &HostServices::new())
        .await
        .close()
        .await
        .unwrap();
    let before = std::fs::read(workplace.path("hooks.db")).unwrap();
    std::fs::write(workplace.path("truncated.db"), &before[..before.len() / 2]).unwrap();
    workplace.write("empty.db", "");
    for (command, cause) in [
        (
            "backup --store missing.db copy.db",
            "missing.db: No such file",
        ),
        (
            "backup --store hooks.db missing/copy.db",
            "missing/copy.db: No such file",
        ),
        (
            "backup --store sqlite:hooks.db hooks.db",
            "hooks.db: already exists",
        ),
        ("backup --config dispatcher.toml copy.db", "pg_dump"),
        (
            "restore --store hooks.db empty.db",
            "empty.db: is not a dispatcher store",
        ),
        (
            "restore --store hooks.db truncated.db",
            "truncated.db: is corrupt",
        ),
    ] {
        let failed = workplace.run(&command.split(' ').collect::<Vec<_>>()).await;
        assert_eq!(failed.status, 1, "{command}");
        has(&failed.stderr, cause);
    }
    assert!(std::fs::read(workplace.path("hooks.db")).unwrap() == before);
    assert!(!workplace.path("copy.db").exists());
}
