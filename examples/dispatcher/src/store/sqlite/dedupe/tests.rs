use std::collections::HashMap;

use super::*;
use crate::store::sqlite::open;
use crate::test_size::sized;

const MINUTE: i64 = 60_000;

struct Keys {
    db: Connection,
    index: KeyIndex,
    last_hook: i64,
    now: i64,
}

fn key(key: &str) -> DedupeKey<'_> {
    DedupeKey {
        tenant: "acme",
        source: "github",
        key,
    }
}

fn id(seq: i64) -> EnvelopeId {
    EnvelopeId::from_bytes(i128::from(seq).to_be_bytes())
}

impl Keys {
    fn new() -> Self {
        let db = open::read_write(None).unwrap();
        db.execute_batch("UPDATE dedupe_merge SET salt = zeroblob(16)")
            .unwrap();
        let index = KeyIndex::open(&db, 0).unwrap();
        Self {
            db,
            index,
            last_hook: 0,
            now: 0,
        }
    }

    fn restart(&mut self) {
        self.index = KeyIndex::open(&self.db, self.now).unwrap();
        self.last_hook = last_seq(&self.db).unwrap();
    }

    fn register(&mut self, text: &str, ttl: i64) -> Option<EnvelopeId> {
        let seq = self.last_hook + 1;
        let holder = Holder {
            seq,
            id: id(seq),
            expires: self.now + ttl,
        };
        let original = register(&self.db, &mut self.index, key(text), holder, self.now).unwrap();
        self.last_hook += i64::from(original.is_none());
        original
    }

    fn merge(&mut self) -> rusqlite::Result<()> {
        self.index.merge(&self.db, self.last_hook, self.now)
    }

    fn sql(&self, sql: &str) {
        self.db.execute_batch(sql).unwrap();
    }

    fn count(&self, sql: &str) -> i64 {
        self.db.query_row(sql, [], |row| row.get(0)).unwrap()
    }
}

#[test]
fn duplicates_match_a_model_across_restarts_failures_and_expiry() {
    for seed in 0..sized(1, 8) {
        let mut random = fastrand::Rng::with_seed(seed);
        let (mut keys, mut model) = (Keys::new(), HashMap::new());
        for step in 0..3_000 {
            let text = random.u32(..600).to_string();
            let ttl = random.i64(1..30 * MINUTE);
            keys.now += random.i64(0..2_000);
            match random.u32(..500) {
                0 => keys.now += 30 * MINUTE,
                1..3 => {
                    keys.sql("DELETE FROM dedupe_buckets; UPDATE dedupe_merge SET merged_to = 0, pass_to = 0");
                    keys.restart();
                }
                3..15 => keys.restart(),
                15..30 => while expire(&keys.db, keys.now).unwrap() {},
                30..50 => {
                    let last_hook = keys.last_hook;
                    keys.sql("BEGIN");
                    keys.register(&text, ttl);
                    keys.sql("ROLLBACK");
                    keys.last_hook = last_hook;
                    keys.index.roll_back(last_hook);
                }
                50..70 => {
                    keys.db.commit_hook(Some(|| true)).unwrap();
                    assert_eq!(keys.index.is_over_limit(), keys.merge().is_err());
                    keys.db.commit_hook(None::<fn() -> bool>).unwrap();
                }
                70..250 => keys.merge().unwrap(),
                _ => {}
            }
            let live = model.get(&text).filter(|(_, expires)| *expires > keys.now);
            let expected = live.map(|(id, _)| *id);
            assert_eq!(
                keys.register(&text, ttl),
                expected,
                "seed {seed}, step {step}"
            );
            if expected.is_none() {
                model.insert(text, (id(keys.last_hook), keys.now + ttl));
            }
        }
        assert!(keys.count("SELECT count(*) FROM dedupe_buckets") > 1);
    }
}

#[test]
fn keys_with_the_same_hash_are_distinct() {
    let mut keys = Keys::new();
    let texts = ["20789", "131825"];
    assert_eq!(
        texts.map(|text| keys.index.hash(key(text))),
        [0x41fb_71e4; 2]
    );
    assert_eq!(texts.map(|text| keys.register(text, MINUTE)), [None; 2]);
    for other in 0..100 {
        assert_eq!(
            texts.map(|text| keys.register(text, MINUTE)),
            [Some(id(1)), Some(id(2))]
        );
        keys.register(&format!("other {other}"), MINUTE);
        keys.merge().unwrap();
    }
}

#[test]
fn a_bucket_in_the_stored_format_is_read() {
    let keys = Keys::new();
    keys.sql(
        "INSERT INTO dedupe_buckets VALUES(9, unhex('00000007 0000000000000102 00000003', ' '))",
    );
    assert_eq!(
        bucket::find(&keys.db, 7).unwrap(),
        [Entry::new(7, 258, 3 * MINUTE)]
    );
}

#[test]
fn the_index_and_the_work_at_startup_are_bounded_by_the_live_keys() {
    let mut keys = Keys::new();
    for number in 0..5_000 {
        keys.now += MINUTE;
        keys.register(&number.to_string(), 100 * MINUTE);
        expire(&keys.db, keys.now).unwrap();
        keys.merge().unwrap();
    }
    assert_eq!(keys.count("SELECT count(*) FROM dedupe_keys"), 100);
    assert!(keys.count("SELECT sum(length(entries)) / 16 FROM dedupe_buckets") < 400);
    assert!(keys.count("SELECT merged_to FROM dedupe_merge") > 4_940);
}

#[test]
fn a_lookup_reads_no_key_that_expired_in_an_earlier_minute() {
    let mut keys = Keys::new();
    for _ in 0..100 {
        assert_eq!(keys.register("recurring", 1), None);
        keys.now += MINUTE;
    }
    let hash = keys.index.hash(key("recurring"));
    let candidates = keys.index.candidates(&keys.db, hash, keys.now).unwrap();
    assert_eq!(candidates, []);
    assert!(!keys.index.is_over_limit());
}

#[test]
fn keys_that_are_rolled_back_take_no_memory() {
    let mut keys = Keys::new();
    keys.sql("BEGIN");
    for number in 0..100 {
        keys.register(&number.to_string(), MINUTE);
    }
    keys.sql("ROLLBACK");
    keys.index.roll_back(0);
    assert!(!keys.index.is_over_limit());
}

#[test]
fn a_detached_key_stays_valid_and_its_number_is_reused() {
    let mut keys = Keys::new();
    keys.register("detached", MINUTE);
    detach(&keys.db, 1).unwrap();
    keys.last_hook = 0;
    assert_eq!(keys.register("next", MINUTE), None);
    assert_eq!(keys.register("detached", MINUTE), Some(id(1)));
}
