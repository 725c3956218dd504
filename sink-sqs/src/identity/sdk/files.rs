//! Explains faults of the AWS configuration and credentials files, for which the SDK reports no
//! path. Their content is never quoted.

use std::path::PathBuf;

use dispatch_api::plugin::shown;

/// The variable that selects each file, and its default path.
const FILES: [(&str, &str); 2] = [
    ("AWS_CONFIG_FILE", "~/.aws/config"),
    ("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials"),
];
const MAX_SHOWN_PATH: usize = 200;

fn paths() -> [String; 2] {
    FILES.map(|(variable, default)| std::env::var(variable).unwrap_or_else(|_| default.to_owned()))
}

/// The SDK does not say which of the files it could not parse.
pub(super) fn syntax_advice() -> String {
    let [config, credentials] = paths().map(|path| shown(&path, MAX_SHOWN_PATH));
    format!(
        "check {config} and {credentials} for a missing or malformed section name, an indented \
         key, a byte order mark, or `key: value` instead of `key = value`"
    )
}

/// Names a file that the SDK has treated as empty because of its encoding. This function blocks.
pub(super) fn encoding_fault() -> Option<String> {
    let path = paths().into_iter().find(|path| is_misencoded(path))?;
    let path = shown(&path, MAX_SHOWN_PATH);
    Some(format!("{path} is ignored because it is not UTF-8"))
}

fn is_misencoded(path: &str) -> bool {
    let path = match path.strip_prefix("~/").zip(std::env::var_os("HOME")) {
        Some((rest, home)) => PathBuf::from(home).join(rest),
        None => PathBuf::from(path),
    };
    // A second read of a pipe could wait forever.
    path.is_file() && std::fs::read(path).is_ok_and(|bytes| str::from_utf8(&bytes).is_err())
}
