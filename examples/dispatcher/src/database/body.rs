//! The body of a hook in its row. SQLite stores it as an LZ4 block where that pays; PostgreSQL
//! compresses large values by itself.
//!
//! A body of 2 KiB to 64 MiB is compressed if that saves a quarter of its size, and
//! `hooks.body_size` then holds the original size. The receiving task does this work, so that the
//! writer thread need not. The API and the backlog quotas count original bytes.
//!
//! A body that cannot be decompressed becomes a dead letter with the code `Damaged`, and the API
//! shows its stored bytes for inspection.

use super::Row;

/// Smaller bodies shrink too little to save a part of a page.
const MIN_BYTES: usize = 2 << 10;
/// Also bounds the memory that a corrupt row can claim.
const MAX_BYTES: usize = 64 << 20;
/// An LZ4 block cannot expand by more.
const MAX_EXPANSION: usize = 255;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the stored body is corrupt")]
pub(crate) struct CorruptBody;

/// Returns `None` unless it saves a quarter.
pub(crate) fn compress(body: &[u8]) -> Option<Vec<u8>> {
    if !(MIN_BYTES..=MAX_BYTES).contains(&body.len()) {
        return None;
    }
    Some(lz4_flex::block::compress(body)).filter(|block| block.len() <= body.len() / 4 * 3)
}

/// `size` is the column `body_size`, which only a compressed body has.
pub(crate) fn decompress(stored: Vec<u8>, size: Option<i64>) -> Result<Vec<u8>, CorruptBody> {
    let Some(size) = size else {
        return Ok(stored);
    };
    let limit = MAX_BYTES.min(stored.len() * MAX_EXPANSION);
    let size = usize::try_from(size).ok().filter(|size| *size <= limit);
    let mut body = vec![0; size.ok_or(CorruptBody)?];
    match lz4_flex::block::decompress_into(&stored, &mut body) {
        Ok(written) if written == body.len() => Ok(body),
        _ => Err(CorruptBody),
    }
}

/// Reads the columns of [`Database::BODY`](super::Database::BODY).
pub(crate) fn read(row: &Row) -> Result<Vec<u8>, CorruptBody> {
    match (row.get("body"), row.get("body_size")) {
        (Ok(stored), Ok(size)) => decompress(stored, size),
        _ => Err(CorruptBody),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_is_compressed_only_where_that_pays() {
        let mut random = vec![0; 10_000];
        fastrand::Rng::with_seed(1).fill(&mut random);
        for (body, is_compressed) in [
            (vec![b'a'; 2_047], false),
            (vec![b'a'; 2_048], true),
            (vec![b'a'; 8 << 20], true),
            (random, false),
        ] {
            let block = compress(&body);
            assert_eq!(block.is_some(), is_compressed, "{} bytes", body.len());
            if let Some(block) = block {
                assert!(decompress(block, Some(body.len() as i64)) == Ok(body));
            }
        }
    }

    #[test]
    fn a_wrong_size_or_block_is_an_error() {
        let block = compress(&[b'a'; 4_000]).unwrap();
        for size in [-1, 0, 3_999, 4_001, i64::MAX] {
            assert_eq!(decompress(block.clone(), Some(size)), Err(CorruptBody));
        }
        assert_eq!(decompress(vec![0xff; 100], Some(4_000)), Err(CorruptBody));
    }
}
