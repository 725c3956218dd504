//! The edits by which the upgrade steps in `scripts/breaks.toml` change the recorded data.

use std::sync::LazyLock;

use serde::Deserialize;

#[derive(Deserialize)]
struct List {
    r#break: Vec<Break>,
}

#[derive(Deserialize)]
struct Break {
    #[serde(default)]
    edit: Vec<Edit>,
}

#[derive(Deserialize)]
pub(super) struct Edit {
    /// Paths below `tests/compat`. Each may have one `*`.
    files: Vec<String>,
    pub(super) from: String,
    pub(super) to: String,
    /// What `check` reports about a configuration without this edit.
    pub(super) error: Option<String>,
}

static EDITS: LazyLock<Vec<Edit>> = LazyLock::new(|| {
    let list: List = toml::from_str(include_str!("../../../../../scripts/breaks.toml")).unwrap();
    list.r#break.into_iter().flat_map(|it| it.edit).collect()
});

pub(super) fn edits_of(path: &str) -> impl Iterator<Item = &'static Edit> {
    let matches = move |pattern: &String| match pattern.split_once('*') {
        Some((start, end)) => path.starts_with(start) && path.ends_with(end),
        None => path == pattern,
    };
    EDITS.iter().filter(move |it| it.files.iter().any(matches))
}
