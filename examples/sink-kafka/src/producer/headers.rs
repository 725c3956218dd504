//! `Headers`: a record's headers in one allocation.

use rdkafka::message::{Header, OwnedHeaders};

/// The usual headers of a hook fit without reallocation.
const USUAL_BYTES: usize = 512;

/// Stands for the length of a null value.
const NULL: usize = usize::MAX;

/// librdkafka takes ownership of its own list, which has an allocation for each header. A record
/// may have to be resent, so it keeps this cheaper form.
#[derive(Clone)]
pub(super) struct Headers {
    /// The name and the value of each header, each behind its length.
    fields: Vec<u8>,
    count: usize,
}

impl Headers {
    pub(super) fn new() -> Self {
        Self {
            fields: Vec::with_capacity(USUAL_BYTES),
            count: 0,
        }
    }

    pub(super) fn push(&mut self, name: &str, value: Option<&[u8]>) {
        for field in [Some(name.as_bytes()), value] {
            let length = field.map_or(NULL, <[u8]>::len);
            self.fields.extend(length.to_ne_bytes());
            self.fields.extend(field.unwrap_or_default());
        }
        self.count += 1;
    }

    pub(super) fn to_native(&self) -> OwnedHeaders {
        let mut native = OwnedHeaders::new_with_capacity(self.count);
        let mut rest = &self.fields[..];
        while let Some(name) = take_field(&mut rest) {
            let key = str::from_utf8(name).expect("a name is copied from text");
            let value = take_field(&mut rest);
            native = native.insert(Header { key, value });
        }
        native
    }
}

/// Returns `None` for a null value, and at the end.
fn take_field<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, after) = rest.split_first_chunk()?;
    *rest = after;
    match usize::from_ne_bytes(*length) {
        NULL => None,
        length => rest.split_off(..length),
    }
}

#[cfg(test)]
mod tests {
    use rdkafka::message::Headers as _;

    use super::*;

    #[test]
    fn null_empty_and_repeated_headers_are_kept_in_order() {
        let long = [7; 2 * USUAL_BYTES];
        let pushed = [
            ("a", None),
            ("", Some(&b""[..])),
            ("a", Some(&long)),
            ("é", None),
        ];
        let mut headers = Headers::new();
        for (name, value) in pushed {
            headers.push(name, value);
        }

        let native = headers.to_native();
        let found = Vec::from_iter(native.iter().map(|it| (it.key, it.value)));
        assert_eq!(found, pushed);
    }
}
