//! The smallest sequences that once lost, misrouted or stranded hooks. The model judges them like
//! any other sequence.

use std::ops::Range;

use super::operation::Behaviour::{Gone, Rejects, Unavailable, UnavailableFor, Works};
use super::operation::Operation::{Age, Backup, Discard, Reload, Respond, Restore};
use super::operation::{
    API_SOURCE, Batch, Entry, Event, File, Filter, Name, Operation, Options, Removal, Replay,
    Scope, Sequence, Step, Target, URLS, Url, Write,
};

const U0: Url = URLS[0];
const U1: Url = URLS[1];
const U2: Url = URLS[2];
const U3: Url = URLS[3];

type Case = (&'static str, Vec<Operation>);

pub(crate) fn all() -> Vec<(&'static str, Sequence)> {
    let cases = [
        merges(),
        filters(),
        pairs(),
        renames(),
        tenants(),
        owners(),
        replays(),
        exports(),
        unrouted(),
        followers(),
        replay_order(),
    ]
    .concat();
    let sequences = cases.into_iter().map(|(rule, operations)| {
        let sequence = Sequence {
            file: file("main"),
            has_short_retention: operations.contains(&Age),
            has_quota: false,
            steps: operations.into_iter().map(Step::from).collect(),
        };
        (rule, sequence)
    });
    sequences.collect()
}

fn replay_order() -> Vec<Case> {
    let strict = |name, url| {
        let is_ordered = true;
        entry(Target::Own(name, Options { url, is_ordered }))
    };
    let ordered = |name, url| put([strict(name, url)]);
    let post = |keys: Range<usize>| {
        Operation::Post(Batch {
            hooks: keys.map(|key| (key, "invoice")).collect(),
            ..batch(&[])
        })
    };
    let cases = [
        (
            "delivered hooks keep their order after a move",
            Works,
            Replay::Delivered,
        ),
        (
            "dead letters keep their order after a move",
            Rejects,
            Replay::DeadLetters,
        ),
    ];
    let cases = cases.map(|(rule, behaviour, replay)| {
        let operations = vec![
            Respond(U1, behaviour),
            Respond(U2, behaviour),
            ordered("old", U1),
            post(0..7),
            ordered("new", U2),
            post(7..10),
            ordered("old", U1),
            post(10..19),
            ordered("new", U2),
            post(19..24),
            Respond(U2, Works),
            Operation::Replay(replay, Scope::All),
        ];
        (rule, operations)
    });

    let split = |pause: Option<&str>| {
        let mut operations = vec![
            ordered("old", U1),
            post(0..4),
            put([strict("new", U2), strict("out", U3)]),
            post(4..8),
        ];
        operations.extend(pause.map(|it| Operation::PauseSink(it.to_owned())));
        operations.push(Operation::Replay(Replay::Delivered, Scope::All));
        operations
    };
    let splits = [
        ("hooks keep their order after a split", split(None)),
        (
            "hooks keep their order after a split, beside a paused sink",
            split(Some("acme:new")),
        ),
    ];
    [cases, splits].concat()
}

fn merges() -> Vec<Case> {
    vec![
        (
            "a move requeues a discarded delivery",
            vec![
                Respond(U1, Unavailable),
                Respond(U2, Rejects),
                put([own("old", U1), own("new", U2)]),
                post(&["invoice", "invoice"]),
                put([own("old", U1)]),
                Discard(Scope::All),
                Respond(U2, Works),
                put([own("new", U2)]),
            ],
        ),
        (
            "a backlog does not merge with deliveries to another URL",
            vec![
                Respond(U2, Unavailable),
                put([own("out", U1), own("next", U2)]),
                post(&["invoice", "invoice"]),
                put([own("next", U2)]),
                put([own("out", U2)]),
            ],
        ),
    ]
}

fn filters() -> Vec<Case> {
    let mistyped = only(own("next", U2), "invioce");
    let replay_filtered = Operation::Replay(Replay::Filtered, Scope::All);
    vec![
        (
            "an old backlog that a filter rejects is kept for store.keep",
            vec![
                Respond(U1, Unavailable),
                put([own("out", U1)]),
                post(&["invoice", "invoice"]),
                Age,
                put([mistyped]),
                Age,
            ],
        ),
        (
            "a replay finds a filtered delivery of a hook that has another sink",
            vec![
                Respond(U1, Unavailable),
                put([own("out", U1), own("audit", U3)]),
                post(&["invoice", "invoice"]),
                put([mistyped, own("audit", U3)]),
                put([own("next", U2), own("audit", U3)]),
                replay_filtered.clone(),
            ],
        ),
        (
            "a replay finds a dead letter that was filtered when it was requeued",
            vec![
                Respond(U1, Rejects),
                put([own("out", U1), own("audit", U3)]),
                post(&["invoice", "invoice"]),
                put([mistyped, own("audit", U3)]),
                Operation::Replay(Replay::DeadLetters, Scope::All),
                put([own("next", U2), own("audit", U3)]),
                replay_filtered,
            ],
        ),
        (
            "a new URL under the old name applies its filter",
            vec![
                Respond(U1, Unavailable),
                put([own("out", U1)]),
                post(&["payroll", "invoice", "payroll"]),
                put([
                    only(own("out", U2), "invoice"),
                    only(own("hr", U3), "payroll"),
                ]),
                Operation::Replay(Replay::Delivered, Scope::All),
            ],
        ),
    ]
}

fn pairs() -> Vec<Case> {
    let backlog_at_first = |last: Operation| {
        vec![
            Respond(U1, Unavailable),
            put([own("a", U1), own("b", U2)]),
            post(&["invoice", "invoice"]),
            last,
        ]
    };
    let unnamed = |url| entry(Target::Unnamed(url));
    let ordered = |name, url| {
        let is_ordered = true;
        entry(Target::Own(name, Options { url, is_ordered }))
    };
    vec![
        (
            "a backlog follows its URL to a name that another sink had",
            backlog_at_first(put([own("b", U1)])),
        ),
        (
            "a backlog follows its URL when both sinks are renamed",
            backlog_at_first(put([own("b", U1), own("c", U2)])),
        ),
        (
            "a backlog follows its URL rather than a sink that joins",
            backlog_at_first(put([own("b", U1), own("c", U3)])),
        ),
        (
            "a backlog reaches a sink that was added and corrected earlier",
            vec![
                Respond(U1, Unavailable),
                put([own("out", U1)]),
                post(&["invoice", "invoice"]),
                put([own("out", U1), unnamed(U2)]),
                put([own("out", U1), unnamed(U3)]),
                put([unnamed(U3)]),
            ],
        ),
        (
            "a backlog keeps its order across a rename and a swap",
            vec![
                Respond(U1, Unavailable),
                put([ordered("out", U1)]),
                post(&["invoice"; 12]),
                put([ordered("renamed", U1)]),
                put([ordered("next", U2)]),
            ],
        ),
        (
            "a configuration error keeps the hooks of an ordered sink pending",
            vec![
                Respond(U2, Gone),
                put([ordered("out", U2)]),
                post(&["invoice"; 3]),
                Respond(U2, Works),
            ],
        ),
        (
            "a sink does not get the order of the one whose name it takes",
            vec![
                Respond(U1, Unavailable),
                put([ordered("a", U2), own("b", U1)]),
                post(&["invoice"; 3]),
                put([own("a", U1), ordered("b", U2)]),
            ],
        ),
        (
            "turning strict order off releases the key",
            vec![
                Respond(U1, UnavailableFor("payroll")),
                put([ordered("out", U1)]),
                post(&["payroll", "invoice", "invoice"]),
                put([own("out", U1)]),
            ],
        ),
    ]
}

/// Several sinks of the file have one URL.
fn renames() -> Vec<Case> {
    let named = |name| entry(Target::File(name));
    let file_with = |sinks: &[Name], source: Name, entries: &[Entry]| File {
        sinks: sinks.iter().map(|name| (*name, unordered(U0))).collect(),
        sources: [(source, entries.to_vec())].into(),
        ..File::default()
    };
    let filtering = [named("a"), only(named("b"), "invoice")];
    vec![
        (
            "a sink gets no pause from a removed one with its name",
            vec![
                Respond(U1, Rejects),
                put([own("out", U1)]),
                post(&["invoice"]),
                Operation::Write("acme", Write::PutTenant(None)),
                Operation::PauseSink("acme:out".to_owned()),
                put([own("out", U2)]),
                post(&["invoice", "refund"]),
            ],
        ),
        (
            "a dead letter stays with a sink that was renamed while its source was gone",
            vec![
                Respond(U0, Unavailable),
                Reload(file_with(&["a", "b"], "shop", &[named("a"), named("b")])),
                Operation::Write("acme", Write::PutTenant(None)),
                post(&["refund"]),
                Reload(file_with(&["a", "b"], "crm", &[named("a"), named("b")])),
                Reload(file_with(&["a", "b"], "shop", &filtering)),
                Operation::Replay(Replay::DeadLetters, Scope::All),
                Operation::Abandon(Scope::All),
                Reload(file_with(&["a"], "crm", &[named("a")])),
                Reload(file_with(&["b"], "crm", &[named("b")])),
                Reload(file_with(&["a", "b"], "shop", &filtering)),
                Operation::Replay(Replay::DeadLetters, Scope::All),
            ],
        ),
        (
            "a rename pairs the same sinks on every route",
            vec![
                put([named("main"), own("out", U1)]),
                Operation::PauseSink("acme:out".to_owned()),
                Reload(File {
                    tenants: [("acme", Some(vec![named("a"), named("b")]))].into(),
                    ..file_with(&["a", "b"], "shop", &[named("b")])
                }),
            ],
        ),
    ]
}

fn tenants() -> Vec<Case> {
    let recreated = |last: Operation| {
        vec![
            Respond(U1, Unavailable),
            put([own("out", U1)]),
            post(&["invoice", "invoice"]),
            Operation::Write("acme", Write::DeleteTenant(Removal::DeadLetter)),
            put([own("other", U2)]),
            last,
        ]
    };
    vec![
        (
            "a replay gives a new tenant no hooks of its predecessor",
            recreated(Operation::Replay(Replay::DeadLetters, Scope::All)),
        ),
        (
            "a new tenant inherits no dedupe keys",
            recreated(post(&["invoice"])),
        ),
        (
            "a replay with a target sends a predecessor's hook that it singles out",
            recreated(Operation::Replay(
                Replay::To("acme:other".to_owned()),
                Scope::Hook(0),
            )),
        ),
        (
            "a replay with a target gives a new tenant no hooks of its predecessor",
            recreated(Operation::Replay(
                Replay::To("acme:other".to_owned()),
                Scope::All,
            )),
        ),
        (
            "a removed source's backlog at a tenant's own sink is dead-lettered",
            vec![
                Respond(U1, Unavailable),
                put([own("out", U1)]),
                post(&["invoice"]),
                Reload(File {
                    sources: [("crm", vec![entry(Target::File("main"))])].into(),
                    ..file("main")
                }),
            ],
        ),
        (
            "a reference follows the rename of a sink in the file",
            vec![
                put([entry(Target::File("main"))]),
                Reload(file("renamed")),
                post(&["invoice"]),
            ],
        ),
    ]
}

fn replays() -> Vec<Case> {
    let second_hook = Batch {
        hooks: vec![(1, "invoice")],
        ..batch(&[])
    };
    let replay = |kind| Operation::Replay(kind, Scope::All);
    let to = |sink: &str| replay(Replay::To(sink.to_owned()));
    let with_export = |url| {
        let mut file = file("main");
        file.sinks.insert("export", unordered(url));
        Reload(file)
    };
    vec![
        (
            "an export is not the origin of a later replay or resend",
            vec![
                put([own("out", U1)]),
                with_export(U2),
                post(&["invoice", "invoice"]),
                to("export"),
                with_export(U3),
                replay(Replay::Delivered),
                Operation::Resend(0, None),
            ],
        ),
        (
            "a requeued delivery does not wait behind a failing export at its former sink",
            vec![
                Operation::Write("acme", Write::PutTenant(None)),
                Reload(File {
                    sinks: [(
                        "main",
                        Options {
                            url: U0,
                            is_ordered: true,
                        },
                    )]
                    .into(),
                    ..file("main")
                }),
                post(&["invoice"]),
                Respond(U0, Rejects),
                Operation::Post(second_hook.clone()),
                put([own("out", U1)]),
                Respond(U0, Unavailable),
                Operation::Replay(Replay::To("main".to_owned()), Scope::Hook(0)),
                Operation::Post(second_hook.clone()),
            ],
        ),
        (
            "an export to a shared sink follows its name, and not the tenant's route",
            vec![
                Respond(U0, Unavailable),
                put([own("out", U1)]),
                post(&["invoice"]),
                to("main"),
                Reload(File {
                    sinks: [("main", unordered(U2))].into(),
                    ..file("main")
                }),
            ],
        ),
        (
            "an export that follows its sink back to an earlier destination is sent there again",
            vec![
                put([entry(Target::File("main"))]),
                post(&["invoice"]),
                put([own("out", U2)]),
                Respond(U1, Unavailable),
                Reload(File {
                    sinks: [("main", unordered(U1))].into(),
                    ..file("main")
                }),
                to("main"),
                Reload(file("main")),
            ],
        ),
        (
            "a failed export to a hook's earlier sink is no dead letter of its route",
            vec![
                put([entry(Target::File("main"))]),
                post(&["invoice"]),
                put([own("out", U1)]),
                Respond(U0, Rejects),
                to("main"),
                replay(Replay::DeadLetters),
                post(&["invoice"]),
                enqueue(&["invoice"]),
                Discard(Scope::All),
                replay(Replay::Delivered),
            ],
        ),
        (
            "a named sink on the route hides no filtered hook",
            vec![
                put([only(own("a", U1), "payroll"), only(own("b", U2), "payroll")]),
                post(&["invoice"]),
                put([own("a", U1), only(own("b", U2), "payroll")]),
                to("acme:a"),
                put([own("a", U1), own("b", U2)]),
                replay(Replay::Filtered),
            ],
        ),
        (
            "discarding a replay that failed after a swap leaves the hook delivered",
            vec![
                put([own("out", U1)]),
                post(&["invoice"]),
                Respond(U2, Rejects),
                put([own("out", U2)]),
                replay(Replay::Delivered),
                Discard(Scope::All),
                Respond(U2, Works),
                replay(Replay::Delivered),
            ],
        ),
        (
            "a replay does not wait for the hooks that are pending at its sink",
            vec![
                Operation::PauseSink("main".to_owned()),
                post(&["invoice", "invoice"]),
                to("main"),
            ],
        ),
        (
            "deleting a paused tenant ends its replay",
            vec![
                put([entry(Target::File("main"))]),
                post(&["invoice", "invoice"]),
                Operation::PauseTenant("acme"),
                to("main"),
                Operation::Write("acme", Write::DeleteTenant(Removal::DeadLetter)),
            ],
        ),
        (
            "a waiting replay follows its tenant away from a paused sink",
            vec![
                Respond(U0, Rejects),
                put([entry(Target::File("main"))]),
                post(&["invoice", "invoice"]),
                Operation::PauseSink("main".to_owned()),
                replay(Replay::DeadLetters),
                put([own("out", U1)]),
            ],
        ),
    ]
}

/// A hook that no sink selects is pending at `export`, outside its route, when that sink changes.
fn exports() -> Vec<Case> {
    let file_with = |name, url, source: Option<(Name, Entry)>| {
        let mut file = file("main");
        file.sinks.insert(name, unordered(url));
        file.sources
            .extend(source.map(|(source, entry)| (source, vec![entry])));
        Reload(file)
    };
    let case = |rule, later: &[Operation]| {
        let first = [
            Respond(U2, Unavailable),
            put([only(own("out", U1), "payroll")]),
            file_with("export", U2, None),
            post(&["invoice"]),
            Operation::Replay(Replay::To("export".to_owned()), Scope::All),
        ];
        (rule, [&first, later].concat())
    };
    let export = entry(Target::File("export"));
    let named = |name: &str| Operation::Replay(Replay::DeadLetters, Scope::Sink(name.to_owned()));
    vec![
        (
            "an export to a shared sink does not keep a backlog from the tenant's own",
            vec![
                Respond(U1, Unavailable),
                put([own("old", U1), only(own("out", U2), "payroll")]),
                post(&["invoice"]),
                Operation::Replay(Replay::To("main".to_owned()), Scope::All),
                put([own("out", U2)]),
            ],
        ),
        (
            "a pause follows the swap of a sink that no route uses",
            vec![
                file_with("export", U2, None),
                Operation::PauseSink("export".to_owned()),
                file_with("export", U3, None),
                put([export]),
                post(&["invoice"]),
            ],
        ),
        (
            "the pause of a removed sink that no route used does not show on its namesake",
            vec![
                file_with("export", U2, None),
                Operation::PauseSink("export".to_owned()),
                Reload(file("main")),
                file_with("export", U3, None),
                put([export]),
                post(&["invoice"]),
            ],
        ),
        case(
            "an export follows a rename",
            &[file_with("archive", U2, None)],
        ),
        case(
            "an export follows its name",
            &[file_with("export", U3, None)],
        ),
        case(
            "an export to a removed sink is replayed only by name",
            &[
                Reload(file("main")),
                file_with("export", U3, None),
                Operation::Replay(Replay::DeadLetters, Scope::All),
                named("export"),
            ],
        ),
        case(
            "an export that its sink's successor rejects is dead-lettered",
            &[file_with(
                "export",
                U3,
                Some(("crm", only(export, "payroll"))),
            )],
        ),
    ]
}

fn owners() -> Vec<Case> {
    let overriding = || {
        let mut file = file("main");
        file.sinks.insert("own", unordered(U2));
        let sinks = vec![entry(Target::File("own"))];
        file.tenants.insert("acme", Some(sinks));
        file
    };
    let sharing = |mut file: File| {
        file.sinks.insert("own", unordered(U2));
        let sinks = ["main", "own"].map(|name| entry(Target::File(name)));
        file.sources.insert("shop", sinks.into());
        file
    };
    let with_shared = |shared: &[Name], tenant: Option<Option<Vec<Entry>>>| {
        let mut file = file("main");
        file.sinks.insert("other", unordered(U2));
        let sinks = shared.iter().map(|name| entry(Target::File(name)));
        file.sources.insert("shop", sinks.collect());
        file.tenants.extend(tenant.map(|sinks| ("acme", sinks)));
        Reload(file)
    };
    let both = |tenant| with_shared(&["main", "other"], tenant);
    let owning = |name| both(Some(Some(vec![entry(Target::File(name))])));
    let offboarded = |behaviour, before: &[Operation], kind| {
        let last = [
            both(None),
            with_shared(&["other"], None),
            Operation::Replay(kind, Scope::All),
        ];
        [&[Respond(U0, behaviour)], before, &last].concat()
    };
    let hooks = || post(&["invoice", "invoice"]);
    vec![
        (
            "a removed tenant's dead letters do not follow a shared sink that was also its own",
            offboarded(Rejects, &[owning("main"), hooks()], Replay::DeadLetters),
        ),
        (
            "neither do its delivered hooks, from an earlier list of its sinks",
            offboarded(
                Works,
                &[owning("main"), hooks(), owning("other")],
                Replay::Delivered,
            ),
        ),
        (
            "a removed tenant's backlog follows a shared sink that was no longer its own",
            vec![
                Respond(U0, Unavailable),
                owning("main"),
                with_shared(&["main"], Some(None)),
                hooks(),
                with_shared(&["main"], None),
                with_shared(&["other"], None),
            ],
        ),
        (
            "a tenant that the file took over with its destination, and removed, was not deleted",
            vec![
                Respond(U2, Unavailable),
                put([own("out", U2)]),
                post(&["invoice"]),
                Reload(sharing(overriding())),
                Reload(sharing(file("main"))),
                put([own("next", U2)]),
            ],
        ),
        (
            "a tenant that the file has removed can be deleted, so that its name can be reused",
            vec![
                Reload(overriding()),
                hooks(),
                Reload(file("main")),
                Operation::Write("acme", Write::DeleteTenant(Removal::IfDrained)),
                put([own("next", U3)]),
                Operation::Replay(Replay::Delivered, Scope::All),
            ],
        ),
        (
            "a restore lists an erasure and a pause, and brings the backlog back",
            vec![
                Respond(U1, Unavailable),
                put([own("out", U1)]),
                post(&["invoice", "invoice"]),
                Backup,
                Operation::Write("acme", Write::DeleteTenant(Removal::Erase)),
                Operation::PauseSink("main".to_owned()),
                Restore(file("main")),
            ],
        ),
    ]
}

fn unrouted() -> Vec<Case> {
    let delete = || Operation::Write("acme", Write::DeleteTenant(Removal::DeadLetter));
    let shared = || Operation::Write("acme", Write::PutTenant(None));
    let abandon = || Operation::Abandon(Scope::All);
    vec![
        (
            "a paused tenant's enqueued hooks take the route that it has when it is resumed",
            vec![
                put([own("out", U1)]),
                Operation::PauseTenant("acme"),
                enqueue(&["invoice", "refund"]),
                put([only(own("out", U2), "invoice")]),
            ],
        ),
        (
            "a new tenant gets no hook that was enqueued for a deleted one",
            vec![
                put([own("out", U1)]),
                delete(),
                enqueue(&["invoice"]),
                put([own("out", U2)]),
                Operation::Replay(Replay::DeadLetters, Scope::All),
            ],
        ),
        (
            "the reuse of a name ends the backlog at a paused shared sink",
            vec![
                shared(),
                delete(),
                Operation::PauseSink("main".to_owned()),
                enqueue(&["invoice"]),
                shared(),
            ],
        ),
        (
            "an abandoned enqueued hook is routed by a duplicate, a resend and a replay",
            vec![
                shared(),
                Operation::PauseTenant("acme"),
                enqueue(&["invoice", "refund", "payroll"]),
                abandon(),
                Operation::ResumeTenant("acme"),
                post(&["invoice"]),
                Operation::Resend(1, None),
                Operation::Replay(Replay::DeadLetters, Scope::All),
            ],
        ),
    ]
}

fn followers() -> Vec<Case> {
    let write = |write| Operation::Write("acme", write);
    let post = |key| {
        Operation::Post(Batch {
            tenant: "acme",
            source: API_SOURCE,
            hooks: vec![(key, "invoice"), (key + 1, "refund")],
        })
    };
    let ordered = |url| {
        entry(Target::Own(
            "out",
            Options {
                url,
                is_ordered: true,
            },
        ))
    };
    vec![
        (
            "a source's backlog moves to its tenant's sinks, through a swap, and back",
            vec![
                Respond(U1, Unavailable),
                Respond(U2, Unavailable),
                put([ordered(U2)]),
                write(Write::CreateSource(vec![ordered(U1)])),
                post(0),
                write(Write::ReplaceSource(Vec::new())),
                post(2),
                put([ordered(U1)]),
                post(4),
                write(Write::ReplaceSource(vec![ordered(U3)])),
            ],
        ),
        (
            "a source's hooks wait while its tenant has no sinks",
            vec![
                Respond(U1, Unavailable),
                put([ordered(U1)]),
                write(Write::CreateSource(Vec::new())),
                post(0),
                write(Write::PutTenant(None)),
                Respond(U1, Works),
                post(2),
                Operation::Restart(file("main")),
                put([ordered(U2)]),
            ],
        ),
    ]
}

fn file(sink: Name) -> File {
    File {
        sinks: [(sink, unordered(U0))].into(),
        sources: [("shop", vec![entry(Target::File(sink))])].into(),
        ..File::default()
    }
}

fn unordered(url: Url) -> Options {
    Options {
        url,
        is_ordered: false,
    }
}

fn entry(target: Target) -> Entry {
    Entry {
        target,
        filter: Filter::All,
    }
}

fn own(name: Name, url: Url) -> Entry {
    entry(Target::Own(name, unordered(url)))
}

fn only(entry: Entry, event: Event) -> Entry {
    Entry {
        filter: Filter::Only(event),
        ..entry
    }
}

fn put(entries: impl Into<Vec<Entry>>) -> Operation {
    Operation::Write("acme", Write::PutTenant(Some(entries.into())))
}

/// Posts hooks with the keys 0, 1 and so on.
fn post(events: &[Event]) -> Operation {
    Operation::Post(batch(events))
}

/// Likewise with SQL. The step is skipped on SQLite.
fn enqueue(events: &[Event]) -> Operation {
    Operation::Enqueue(batch(events))
}

fn batch(events: &[Event]) -> Batch {
    Batch {
        tenant: "acme",
        source: "shop",
        hooks: events.iter().copied().enumerate().collect(),
    }
}
