//! Splits and parses the input of `dispatcher send`.
#![no_main]

use std::io::Cursor;

use dispatch_api::plugin::HostServices;
use dispatcher::{Hook, Input, Line};
use futures_util::FutureExt as _;
use libfuzzer_sys::fuzz_target;
use tokio::io::BufReader;

fuzz_target!(|data: &[u8]| {
    let lines = split(data, 4_096);
    assert_eq!(lines, split(data, 7));

    let services = HostServices::new().with_seed(0);
    for line in lines {
        if let Line::Text(_, text) = line
            && let Err(problems) = Hook::parse(&text, &services)
        {
            for problem in problems.iter() {
                assert!(!problem.to_string().contains(char::is_control));
            }
        }
    }
});

fn split(data: &[u8], chunk_size: usize) -> Vec<Line> {
    let mut input = Input::new(BufReader::with_capacity(
        chunk_size,
        Cursor::new(data.to_vec()),
    ));
    let mut lines = Vec::new();
    while let Some(Ok(Some(line))) = input.next().now_or_never() {
        lines.push(line);
    }
    lines
}
