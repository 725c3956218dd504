//! Runs the signature parsers and handshakes of every provider. Input: one byte that selects the
//! provider, then lines with the query, the values of its headers and the body.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| dispatcher::__private::fuzz_verify(data));
