//! Runs programs of `docs/library.md`. Each file in `programs` is one of its code blocks.

mod spawned_sends;

#[test]
fn the_guide_shows_exactly_these_programs() {
    let guide = include_str!("../../../../docs/library.md");
    let program = include_str!("programs/send_all.rs");

    let block = format!("```rust,no_run\n{program}```");
    assert!(guide.contains(&block), "not in the guide:\n{program}");
}
