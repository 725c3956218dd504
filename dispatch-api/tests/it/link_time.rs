//! Guards link-time registration. Two versions of this crate in one program would each have their
//! own registry, and each would miss the other's plugins.

use std::fs;
use std::path::Path;
use std::process::Command;

#[test]
fn cargo_rejects_a_program_with_two_versions_of_this_crate() {
    let api = env!("CARGO_MANIFEST_DIR");
    let program = Path::new(env!("CARGO_TARGET_TMPDIR")).join("two_versions");
    let package = |name: &str, more: &str| {
        format!("[package]\nname = \"{name}\"\nversion = \"0.0.0\"\nedition = \"2024\"\n{more}")
    };
    let dependencies = format!(
        "[workspace]\n[dependencies]\ndispatch-api = {{ path = '{api}' }}\n\
         other = {{ package = \"dispatch-api\", path = \"other\" }}\n"
    );
    let other = package("dispatch-api", "links = \"dispatch-api\"\n");
    let lock = fs::read_to_string(Path::new(api).join("../Cargo.lock")).unwrap();
    for (file, text) in [
        ("Cargo.toml", &*package("program", &dependencies)),
        ("Cargo.lock", &lock),
        ("src/main.rs", "fn main() {}"),
        ("other/Cargo.toml", &other),
        ("other/src/lib.rs", ""),
        ("other/build.rs", "fn main() {}"),
    ] {
        let path = program.join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    let resolved = Command::new(env!("CARGO"))
        .args(["metadata", "--offline", "--format-version", "1"])
        .current_dir(program)
        .output()
        .expect("cargo runs");
    let said = String::from_utf8_lossy(&resolved.stderr);
    assert!(!resolved.status.success());
    assert!(said.contains("`links = \"dispatch-api\"`"), "{said}");
}
