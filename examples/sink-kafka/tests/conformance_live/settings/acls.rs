//! Grants permissions with a `CreateAcls` request, which the crate `rdkafka` lacks.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use bytes::{Buf as _, BufMut as _};

const CREATE_ACLS: i16 = 30;
const VERSION: i16 = 1;
const TOPIC: u8 = 2;
const GROUP: u8 = 3;
const PREFIXED: u8 = 4;
const READ: u8 = 3;
const WRITE: u8 = 4;
const ALLOW: u8 = 3;

/// A user of `scripts/with_kafka.sh`. Neither may describe a topic's configuration.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum User {
    /// May write only to the dead-letter topic.
    Reader,
    /// May also write to the consumed topic.
    Writer,
}

impl User {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Reader => "reader",
            Self::Writer => "writer",
        }
    }

    /// Grants this user's permissions. The names of its groups must start with the topic's.
    pub(super) fn grant(self, broker: &str, topic: &str, dead_letter: &str) {
        self.allow(broker, READ, GROUP, topic);
        self.allow(broker, READ, TOPIC, topic);
        self.allow(broker, WRITE, TOPIC, dead_letter);
        if self == Self::Writer {
            self.allow(broker, WRITE, TOPIC, topic);
        }
    }

    fn allow(self, broker: &str, operation: u8, resource: u8, prefix: &str) {
        let mut request = Vec::new();
        request.put_i16(CREATE_ACLS);
        request.put_i16(VERSION);
        request.put_i32(0); // The correlation id.
        put_string(&mut request, "test");
        request.put_i32(1); // The number of entries.
        request.put_u8(resource);
        put_string(&mut request, prefix);
        request.put_u8(PREFIXED);
        put_string(&mut request, &format!("User:{}", self.name()));
        put_string(&mut request, "*");
        request.extend([operation, ALLOW]);

        let mut stream = TcpStream::connect(broker).unwrap();
        let size = u32::try_from(request.len()).unwrap();
        stream.write_all(&size.to_be_bytes()).unwrap();
        stream.write_all(&request).unwrap();

        // The error code follows the size, correlation id, throttle time and number of results.
        let mut response = [0; 18];
        stream.read_exact(&mut response).unwrap();
        assert_eq!((&response[16..]).get_i16(), 0, "CreateAcls failed");
    }
}

fn put_string(request: &mut Vec<u8>, text: &str) {
    request.put_i16(text.len().try_into().unwrap());
    request.put_slice(text.as_bytes());
}
