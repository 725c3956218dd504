//! Finds out before the first hook whether the kernel can run a command's program.

use std::ffi::OsStr;
use std::fs::File;
use std::io::Read as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use dispatch_api::plugin::{Problems, shown};
use rustix::fs::{Access, access};

/// Enough for the `#!` line, and for an ELF file's program headers and the name of its loader.
const HEAD_BYTES: u64 = 4_096;
/// Linux follows as many interpreters that are scripts themselves.
const MAX_INTERPRETERS: usize = 4;
const ELF: &[u8] = b"\x7fELF";
const CRLF: &str = "has CRLF line ends: convert them to LF";

enum Fault {
    /// It can never run.
    Fatal(String),
    /// It may run, depending on its interpreter or on an emulator.
    Doubtful(&'static str),
}

/// Adds a problem or a warning at the key `command`.
pub(crate) fn check(command: &[String], problems: &mut Problems) {
    let Some(path) = command.first().and_then(|program| find(program.as_bytes())) else {
        let text = "expected a program and its arguments; the program must be an executable file \
                    or on the PATH";
        return problems.add("command", text);
    };
    if command.iter().any(|argument| argument.contains('\0')) {
        problems.add("command", "an argument cannot contain a NUL character");
    }
    match inspect(&path, MAX_INTERPRETERS) {
        Ok(()) => {}
        Err(Fault::Fatal(text)) => problems.add("command", format!("the program {text}")),
        Err(Fault::Doubtful(text)) => problems.warn("command", format!("the program {text}")),
    }
}

fn is_executable(path: &Path) -> bool {
    path.is_file() && access(path, Access::EXEC_OK).is_ok()
}

fn path_of(bytes: &[u8]) -> &Path {
    OsStr::from_bytes(bytes).as_ref()
}

fn find(program: &[u8]) -> Option<PathBuf> {
    if program.contains(&b'/') {
        return Some(path_of(program).to_owned()).filter(|path| is_executable(path));
    }
    // The system has a default.
    let path = std::env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into());
    let mut candidates = std::env::split_paths(&path).map(|folder| folder.join(path_of(program)));
    candidates.find(|path| is_executable(path))
}

fn head_of(path: &Path) -> Option<Vec<u8>> {
    let mut head = Vec::new();
    let file = File::open(path).ok()?;
    file.take(HEAD_BYTES).read_to_end(&mut head).ok()?;
    Some(head)
}

fn inspect(path: &Path, interpreters: usize) -> Result<(), Fault> {
    // A binary need not be readable.
    let Some(head) = head_of(path) else {
        return Ok(());
    };

    let fatal = |text: &str| Err(Fault::Fatal(text.to_owned()));
    match &*head {
        [b'#', b'!', ..] if interpreters == 0 => fatal("has too many nested interpreters"),
        [b'#', b'!', rest @ ..] => {
            let line = rest.split(|byte| *byte == b'\n').next();
            inspect_script(line.unwrap_or_default(), interpreters - 1)
        }
        [0xef, 0xbb, 0xbf, ..] | [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => {
            fatal("starts with a byte order mark: save it as UTF-8 without one")
        }
        head if head.starts_with(ELF) => inspect_elf(head),
        head if !head.contains(&0) => {
            fatal("does not start with a `#!` line: add one, such as `#!/bin/sh`")
        }
        _ if cfg!(target_os = "linux") => Err(Fault::Doubtful("is not a Linux executable")),
        _ => Ok(()),
    }
}

/// `line` follows the `#!`.
fn inspect_script(line: &[u8], interpreters: usize) -> Result<(), Fault> {
    let words = line.split(|byte| matches!(byte, b' ' | b'\t'));
    let words: Vec<_> = words.filter(|word| !word.is_empty()).collect();
    let [interpreter, arguments @ ..] = &*words else {
        return Err(Fault::Fatal("names no interpreter after `#!`".to_owned()));
    };

    let path = path_of(interpreter);
    if !is_executable(path) {
        return Err(missing("interpreter", interpreter));
    }

    match arguments {
        [name] if path.ends_with("env") && !name.starts_with(b"-") && find(name).is_none() => {
            Err(missing("interpreter", name))
        }
        // Linux passes them to `env` as one word.
        [name, _, ..]
            if cfg!(target_os = "linux") && path.ends_with("env") && !name.starts_with(b"-") =>
        {
            let text = "passes arguments through `env`: write `env -S` in its `#!` line";
            Err(Fault::Fatal(text.to_owned()))
        }
        // Perl, for one, ignores it after an option.
        _ if line.ends_with(b"\r") => Err(Fault::Doubtful(CRLF)),
        _ => inspect(path, interpreters).map_err(|fault| match fault {
            Fault::Fatal(text) => Fault::Fatal(format!("has an interpreter that {text}")),
            doubtful @ Fault::Doubtful(_) => doubtful,
        }),
    }
}

fn missing(role: &str, name: &[u8]) -> Fault {
    if name.ends_with(b"\r") {
        return Fault::Fatal(CRLF.to_owned());
    }
    let name = shown(&String::from_utf8_lossy(name), 200);
    Fault::Fatal(format!(
        "needs the {role} `{name}`, which is missing or not executable"
    ))
}

fn inspect_elf(head: &[u8]) -> Result<(), Fault> {
    const MACHINE: std::ops::Range<usize> = 18..20;
    let own = head_of(Path::new("/proc/self/exe"));
    if own.is_some_and(|own| own.get(MACHINE) != head.get(MACHINE)) {
        return Err(Fault::Doubtful("is built for another processor"));
    }
    match loader_of(head) {
        Some(loader) if !is_executable(path_of(loader)) => Err(missing("dynamic loader", loader)),
        _ => Ok(()),
    }
}

/// The `PT_INTERP` segment of a 64-bit little-endian ELF file.
fn loader_of(head: &[u8]) -> Option<&[u8]> {
    const PT_INTERP: usize = 3;
    const PROGRAM_HEADER_BYTES: usize = 56;
    let number = |from: &[u8], at: usize, bytes: usize| {
        let digits = from.get(at..at + bytes)?.iter().rev();
        usize::try_from(digits.fold(0, |sum: u64, byte| sum << 8 | u64::from(*byte))).ok()
    };

    // `EI_CLASS` 2 means 64-bit, and `EI_DATA` 1 means little-endian.
    if head.get(4..6)? != [2, 1] {
        return None;
    }

    // The file header's `e_phoff` and `e_phnum`.
    let (table, count) = (number(head, 32, 8)?, number(head, 56, 2)?);
    let mut headers = head
        .get(table..)?
        .chunks_exact(PROGRAM_HEADER_BYTES)
        .take(count);
    let header = headers.find(|header| number(header, 0, 4) == Some(PT_INTERP))?;

    // The program header's `p_offset` and `p_filesz`.
    let (start, length) = (number(header, 8, 8)?, number(header, 32, 8)?);
    head.get(start..)?
        .get(..length)?
        .split(|byte| *byte == 0)
        .next()
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn verdict(content: &[u8]) -> String {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, content).unwrap();
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o755)).unwrap();
        let mut problems = Problems::new();
        check(&[file.path().to_str().unwrap().to_owned()], &mut problems);
        let warnings = problems.warnings().map(|it| format!("warning: {it}"));
        problems.to_string() + &warnings.collect::<String>()
    }

    #[test]
    fn a_file_that_the_kernel_cannot_run_is_rejected_with_the_cause() {
        let shell = head_of(Path::new("/bin/sh")).unwrap();
        let mut foreign = shell.clone();
        foreign[18] ^= 0xff;
        #[rustfmt::skip]
        let cases: [(&[u8], &str); 16] = [
            (b"#!/bin/sh\nexit 0\n", ""),
            (b"#! /usr/bin/env sh", ""),
            (b"#!/usr/bin/env -S sh -e\n", ""),
            (&shell, ""),
            (b"#!/bin/sh\r\nexit 0\r\n", "command: the program has CRLF line ends"),
            (b"#!/usr/bin/env sh\r\n", "command: the program has CRLF line ends"),
            (b"#!/bin/sh -e\r\n", "warning: command: the program has CRLF line ends"),
            (b"exit 0\n", "command: the program does not start with a `#!` line"),
            (b"", "command: the program does not start with a `#!` line"),
            (b"\xef\xbb\xbf#!/bin/sh\n", "command: the program starts with a byte order mark"),
            (b"#!\n", "command: the program names no interpreter"),
            (b"#!/no/python\n", "command: the program needs the interpreter `/no/python`"),
            (b"#!/usr/bin/env sh -e\n", "command: the program passes arguments through `env`"),
            (b"#!/usr/bin/env pyth0n\n", "command: the program needs the interpreter `pyth0n`"),
            (b"MZ\0\0", "warning: command: the program is not a Linux executable"),
            (&foreign, "warning: command: the program is built for another processor"),
        ];
        for (content, expected) in cases {
            let found = verdict(content);
            let is_expected =
                found.starts_with(expected) && found.is_empty() == expected.is_empty();
            assert!(is_expected, "{found} instead of {expected}");
        }
    }

    #[test]
    fn a_binary_for_another_c_library_is_rejected() {
        let mut binary = head_of(Path::new("/proc/self/exe")).unwrap()[..64].to_vec();
        binary[32..40].copy_from_slice(&64_u64.to_le_bytes());
        for field in [3_u64, 120, 0, 0, 11, 11, 1] {
            binary.extend(field.to_le_bytes());
        }
        binary.extend(b"/no/ld.so1\0");
        let found = verdict(&binary);
        assert!(
            found.contains("needs the dynamic loader `/no/ld.so1`"),
            "{found}"
        );
    }
}
