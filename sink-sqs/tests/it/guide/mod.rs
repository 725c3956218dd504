//! Runs programs of `docs/library.md`. Each file in `programs` is one of its code blocks.

#[cfg(unix)]
mod batch_loop;
mod spawned_sends;

#[test]
fn the_guide_shows_exactly_these_programs() {
    let guide = include_str!("../../../../docs/library.md");

    for program in [
        include_str!("programs/load.rs"),
        include_str!("programs/send_all.rs"),
    ] {
        let block = format!("```rust,no_run\n{program}```");
        assert!(guide.contains(&block), "not in the guide:\n{program}");
    }
}
