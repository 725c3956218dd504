use dispatch_api::plugin::HostServices;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};
use tokio::io::AsyncReadExt as _;

use super::*;
use crate::cli::send::hook::Hook;

async fn read_all(mut input: Input) -> io::Result<Vec<Line>> {
    let mut lines = Vec::new();
    while let Some(line) = input.next().await? {
        lines.push(line);
    }
    Ok(lines)
}

fn split(bytes: &[u8], chunk_size: usize) -> Result<Vec<Line>, String> {
    let reader = BufReader::with_capacity(chunk_size, io::Cursor::new(bytes.to_vec()));
    let lines = read_all(Input::new(reader)).now_or_never().unwrap();
    lines.map_err(|error| error.to_string())
}

fn lines(bytes: &[u8]) -> Vec<Line> {
    split(bytes, BUFFER).unwrap()
}

/// The hooks in every supported layout and encoding.
fn renderings(hooks: &[Value]) -> Vec<Vec<u8>> {
    let texts: [String; 4] = [
        hooks.iter().map(|hook| format!("{hook}\r\n")).collect(),
        hooks.iter().map(|hook| format!("{hook:#}\n")).collect(),
        format!("{}", json!(hooks)),
        format!("{:#}", json!(hooks)),
    ];
    let encodings = texts.into_iter().flat_map(|text| {
        let marked = format!("\u{feff}{text}");
        let utf16 = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        [text.into_bytes(), marked.into_bytes(), utf16]
    });
    encodings.collect()
}

#[test]
fn a_line_is_there_only_if_it_is_whole_and_not_blank() {
    for (text, is_there) in [
        ("", false),
        ("a", false),
        ("\n\r\na", false),
        ("\na\n", true),
    ] {
        let (_writer, open_pipe) = tokio::io::duplex(1);
        let mut input = Input::new(BufReader::new(text.as_bytes().chain(open_pipe)));
        assert_eq!(input.has_line(), is_there, "{text:?}");
    }
}

#[test]
fn blank_lines_are_passed_over_and_still_counted() {
    assert_eq!(
        lines(b"a\n\n  \r\nb"),
        [Line::Text(1, b"a".to_vec()), Line::Text(4, b"b".to_vec())]
    );
}

#[test]
fn a_line_beyond_the_limit_is_skipped_and_the_next_one_read() {
    let mut text = vec![b'x'; MAX_LINE_BYTES + 1];
    text.extend_from_slice(b"\nb\n");
    assert_eq!(
        lines(&text),
        [Line::TooLong(1), Line::Text(2, b"b".to_vec())]
    );
}

#[test]
fn an_invalid_first_line_does_not_change_the_layout() {
    for text in ["[INFO] exporting\n{}\n", "{\"torn\n{}\n", "{\n{}\n"] {
        assert_eq!(lines(text.as_bytes())[1], Line::Text(2, b"{}".to_vec()));
    }
}

#[test]
fn unreadable_input_is_one_error() {
    for (bytes, expected) in [
        (&b"[{},\n{}"[..], "truncated"),
        (b"[{\"a\":\"b},\n{}]", "unterminated string"),
        (b"[{}, 7, {}]", "expected a JSON object"),
        (b"\x1f\x8b\x08", "compressed"),
    ] {
        let error = split(bytes, BUFFER).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test]
async fn every_layout_resumes_after_the_last_hook_that_was_returned() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for bytes in renderings(&[json!({"a": "é"}), json!({"b": 2}), json!({"c": 3})]) {
        std::fs::write(&file, &bytes).unwrap();
        let mut first_run = Input::open(file.path(), None).await.unwrap();
        first_run.next().await.unwrap();
        assert!(first_run.has_line());
        let second_run = Input::open(file.path(), first_run.position())
            .await
            .unwrap();
        assert_eq!(read_all(second_run).await.unwrap(), lines(&bytes)[1..]);
    }
}

#[test]
fn an_invalid_character_spoils_only_its_own_line() {
    for (bytes, first) in [
        ("\u{fffd}\nb".as_bytes(), "\u{fffd}".as_bytes()),
        (b"\xfc\nb", b"\xff"),
        (b"\xff\xfe\x00\xd8\n\0b\0", b"\xff"),
    ] {
        let expected = [Line::Text(1, first.to_vec()), Line::Text(2, b"b".to_vec())];
        assert_eq!(lines(bytes), expected);
    }
}

#[tokio::test]
async fn a_stored_position_resumes_whether_or_not_it_counts_the_byte_order_mark() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "\u{feff}a\nb\n").unwrap();
    for (read, remaining) in [("a\n", 1), ("\u{feff}a\n", 1), ("\u{feff}c\n", 2)] {
        let position = Position {
            input: Input::name_of(file.path()),
            line: 1,
            bytes: read.len() as u64,
            sha256: Sha256::digest(read).to_vec(),
        };
        let input = Input::open(file.path(), Some(position)).await.unwrap();
        assert_eq!(read_all(input).await.unwrap().len(), remaining, "{read:?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn bodies_survive_every_layout_encoding_and_chunk_size(
        bodies in vec(r#"([\[\]{}"\\,\n]|.){0,8}"#, 0..4),
        chunk_size in 1..32_usize,
    ) {
        let hooks: Vec<_> = bodies.iter().map(|body| json!({"source_id": "s", "body": body})).collect();
        for bytes in renderings(&hooks) {
            let lines = split(&bytes, chunk_size).unwrap();
            prop_assert_eq!(lines.len(), bodies.len());
            for (line, body) in lines.iter().zip(&bodies) {
                let Line::Text(_, text) = line else { panic!("{line:?}") };
                let hook = Hook::parse(text, &HostServices::new()).unwrap();
                prop_assert_eq!(hook.envelope.body(), body);
            }
        }
    }

    #[test]
    fn malformed_input_is_split_independently_of_the_chunk_size(
        text in r#"[\[\]{}"\\,\n a\x00\u{feff}]{0,24}"#,
    ) {
        prop_assert_eq!(split(text.as_bytes(), 1), split(text.as_bytes(), 100));
    }
}
