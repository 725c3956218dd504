//! Reloads of the database server's configuration.

use std::time::Duration;

use dispatch_api::plugin::HostServices;
use dispatcher::store::NewHook;
use tokio::time::sleep;

use super::crashes::PrivateServer;
use super::open;
use crate::machine::reserve_slot;
use crate::support::postgres::{Database, connect};
use crate::wait::until;

/// The time after which a session must follow a reload.
const SETTINGS_LIFETIME: Duration = Duration::from_secs(1);

/// Records the settings of each session that stores a hook.
const OBSERVE: &str = "
    CREATE TABLE public.observed(name text, setting text);
    CREATE FUNCTION public.observe() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        INSERT INTO public.observed SELECT name, setting FROM pg_settings;
        RETURN NULL;
    END $$;
    CREATE TRIGGER observe AFTER INSERT ON dispatch.hooks FOR EACH ROW EXECUTE FUNCTION public.observe()";

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn open_sessions_follow_a_reload_but_never_commit_asynchronously() {
    reserve_slot();
    let postgres = PrivateServer::start("");
    let Database { url, client } = Database::create(&postgres.url).await;
    client.batch_execute(OBSERVE).await.unwrap();
    let store = open(&url).await;

    for (name, value, expected) in [
        ("synchronous_commit", "local", "local"),
        ("synchronous_commit", "on", "on"),
        ("synchronous_commit", "remote_apply", "remote_apply"),
        ("synchronous_commit", "off", "on"),
        ("default_toast_compression", "pglz", "pglz"),
    ] {
        let alter = format!("ALTER SYSTEM SET {name} = {value}");
        client.batch_execute(&alter).await.unwrap();
        let reload = "TRUNCATE observed; SELECT pg_reload_conf()";
        client.batch_execute(reload).await.unwrap();
        // The server signals all its sessions before it starts one with the new value.
        let loaded = "SELECT FROM pg_settings
                      WHERE name = $1 AND setting = $2 AND source = 'configuration file'";
        until("the server has reloaded", async || {
            let session = connect(&url).await;
            session.execute(loaded, &[&name, &value]).await.unwrap() == 1
        })
        .await;
        sleep(SETTINGS_LIFETIME).await;

        let hook = HostServices::new().new_envelope("shop", "{}");
        let hook = NewHook::new(hook, vec!["main".into()]);
        store.keep(hook).await.unwrap();

        let observed = "SELECT setting FROM observed WHERE name = $1";
        let observed = client.query_one(observed, &[&name]).await.unwrap();
        assert_eq!(observed.get::<_, &str>(0), expected, "{name} = {value}");
    }
}
