//! Duplicates, and hooks whose source has changed.

use std::time::Duration;

use dispatch_api::Envelope;
use futures_util::future::try_join_all;

use super::fixture::{Fixture, HOUR, NO_LIMITS, dead, hook, hook_of, ids, request_of, with_key};
use crate::model::{Arrival, ConfigKey, Filter, Lives as _, Revision};
use crate::store::{Kept, NewHook, StoreError};

on_both_stores!(
    a_dedupe_key_is_scoped_by_tenant_source_and_time,
    a_known_id_is_a_duplicate,
    an_id_of_another_tenant_is_an_error_that_changes_nothing,
    one_of_several_concurrent_duplicates_is_new,
    a_duplicate_requeues_a_dead_letter_unless_it_was_discarded,
    a_hook_is_rejected_if_its_tenant_has_ended_since_it_arrived,
    a_hook_is_rejected_if_its_source_has_changed_since_it_was_verified,
);

fn copy(hook: &NewHook) -> NewHook {
    NewHook::new(hook.envelope.clone(), hook.sinks.clone())
}

async fn a_dedupe_key_is_scoped_by_tenant_source_and_time(store: Fixture) {
    for (key, ttl, tenant, source, is_duplicate) in [
        ("same", HOUR, "acme", "github", true),
        ("日本\0", HOUR, "acme", "github", true),
        ("other tenant", HOUR, "globex", "github", false),
        ("other source", HOUR, "acme", "stripe", false),
        ("expired", Duration::ZERO, "acme", "github", false),
        ("", HOUR, "acme", "github", false),
    ] {
        let first = store.add(with_key(hook(), key, ttl)).await;
        let second = with_key(hook_of(tenant, source, "{}", &["main"]), key, HOUR);
        let expected = if is_duplicate {
            Kept::Repeat(first)
        } else {
            Kept::New
        };
        assert_eq!(store.insert(second).await.unwrap(), expected, "{key:?}");
    }
}

async fn a_known_id_is_a_duplicate(store: Fixture) {
    let hook = hook();
    let id = store.add(copy(&hook)).await;
    assert_eq!(store.insert(hook).await.unwrap(), Kept::Repeat(id));
    store.claim(1).await;
}

async fn an_id_of_another_tenant_is_an_error_that_changes_nothing(store: Fixture) {
    for (first, second, is_duplicate) in [
        (Some("acme"), Some("acme"), true),
        (None, Some("default"), true),
        (Some("default"), None, true),
        (Some("acme"), Some("globex"), false),
        (Some("acme"), None, false),
        (None, Some("acme"), false),
    ] {
        let [id, new_id] = [(); 2].map(|()| hook().envelope.id());
        let of = |id, tenant: Option<&str>| {
            let envelope = Envelope::new(id, "github", 1, "{}");
            let envelope = tenant.into_iter().fold(envelope, Envelope::with_tenant);
            NewHook::new(envelope, vec!["main".into()])
        };
        let keyed = |hook| with_key(hook, &id.to_string(), HOUR);
        store.add(of(id, first)).await;

        let result = store.insert(keyed(of(id, second))).await;

        if is_duplicate {
            assert_eq!(result.unwrap(), Kept::Repeat(id));
        } else {
            assert!(matches!(result, Err(StoreError::Conflict(_))), "{result:?}");
            let corrected = store.insert(keyed(of(new_id, second))).await;
            assert_eq!(corrected.unwrap(), Kept::New, "the key is still free");
        }
    }
    store.claim(9).await;
}

async fn one_of_several_concurrent_duplicates_is_new(store: Fixture) {
    let original = hook();
    let same_key = [(); 20].map(|()| with_key(hook(), "event", HOUR));
    for hooks in [same_key, [(); 20].map(|()| copy(&original))] {
        let mut results = try_join_all(hooks.map(|hook| store.insert(hook)))
            .await
            .unwrap();
        let id = store.claim(1).await[0].envelope.id();
        results.retain(|kept| *kept != Kept::Repeat(id));
        assert_eq!(results, [Kept::New]);
    }
}

async fn a_duplicate_requeues_a_dead_letter_unless_it_was_discarded(store: Fixture) {
    let original = hook();
    let id = store
        .add_ended(with_key(copy(&original), "event", HOUR), dead())
        .await;
    let duplicates = || [with_key(hook(), "event", HOUR), copy(&original)];
    for duplicate in duplicates() {
        assert_eq!(store.insert(duplicate).await.unwrap(), Kept::Repeat(id));
        let due = store.claim(1).await;
        assert_eq!((ids(&due), due[0].tries.attempts), (vec![id], 0));
        store.settle(due, dead()).await;
    }
    store.expect_counts(0, 0, 1).await;

    assert_eq!(store.discard(&Filter::default()).await.unwrap(), 1);
    for duplicate in duplicates() {
        assert_eq!(store.insert(duplicate).await.unwrap(), Kept::Repeat(id));
    }
    store.expect_counts(0, 0, 0).await;
}

/// A hook of `acme` with a dedupe key, as ingest stores it.
async fn verified(store: &Fixture, source: &str) -> NewHook {
    let mut hook = hook_of("acme", source, "{}", &["main"]);
    let stored = store.config_changes(Revision::default()).await.unwrap();
    hook.verified_in = Some(stored.revision);
    hook.arrival = Some(Arrival {
        at: 0,
        life: store.router().state.life("acme"),
    });

    let key = hook.envelope.id().to_string();
    with_key(hook, &key, HOUR)
}

async fn a_hook_is_rejected_if_its_tenant_has_ended_since_it_arrived(store: Fixture) {
    for (ended, is_stored) in [("globex", true), ("acme", false)] {
        let hook = verified(&store, "shop").await;
        // The node does not read this before it places the hook.
        store.reuse_name(ended).await.unwrap();

        let result = store.insert(hook).await;

        let is_rejected = matches!(result, Err(StoreError::Outdated));
        assert_eq!([result.is_ok(), is_rejected], [is_stored, !is_stored]);
    }
}

async fn a_hook_is_rejected_if_its_source_has_changed_since_it_was_verified(store: Fixture) {
    let own = ConfigKey::source("acme", "own");
    for (source, changed, is_deleted, is_stored) in [
        ("acme.own", own.clone(), false, false),
        ("acme.own", own.clone(), true, false),
        ("acme.own", ConfigKey::source("acme", "other"), false, true),
        ("acme.own", ConfigKey::source("globex", "own"), false, true),
        ("acme.own", ConfigKey::tenant("acme"), false, true),
        // The tenant's source takes the URL of a shared one.
        ("shop", ConfigKey::source("acme", "shop"), false, false),
        ("shop", ConfigKey::source("globex", "shop"), false, true),
    ] {
        store.put(&own, "old").await;
        let (received, released) = (
            verified(&store, source).await,
            verified(&store, source).await,
        );
        let (id, mut retry) = (released.envelope.id(), received.unplaced());
        let request = request_of(&released);
        store.quarantine(request, &NO_LIMITS).await.unwrap();

        match is_deleted {
            true => assert!(store.delete_config(&changed).await.unwrap()),
            false => store.put(&changed, "new").await,
        }
        let results = [
            store.insert(received).await.map(Some),
            store.release(released, None).await,
        ];

        let row = format!("{source}, {changed:?}: {results:?}");
        for result in results {
            match is_stored {
                true => assert!(matches!(result, Ok(Some(Kept::New))), "{row}"),
                false => assert!(matches!(result, Err(StoreError::Outdated)), "{row}"),
            }
        }
        let is_held = store.quarantined(id).await.unwrap().is_some();
        retry.verified_in = None;
        let is_key_free = store.insert(retry).await.unwrap() == Kept::New;
        assert_eq!([is_held, is_key_free], [!is_stored; 2], "{row}");
    }
}
