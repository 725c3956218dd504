//! Passes the commit of a packaged crate, which has no repository, to `dispatcher --version`.
//!
//! A checkout's commit is read by `src/main.rs`. Reading it here would recompile the library after
//! every commit.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let info = std::fs::read_to_string(".cargo_vcs_info.json").unwrap_or_default();
    let mut strings = info.split('"').skip_while(|text| *text != "sha1");
    if let Some(commit) = strings.nth(2).and_then(|commit| commit.get(..7)) {
        println!("cargo::rustc-env=DISPATCHER_COMMIT={commit}");
    }
}
