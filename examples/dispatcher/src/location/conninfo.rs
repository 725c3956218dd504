//! The two syntaxes of libpq connection strings: URLs and `keyword=value` lists.
//!
//! The driver's parser cannot be used: it rejects the TLS parameters, and does not report which
//! parameters were omitted and may therefore come from the environment.

use percent_encoding::percent_decode_str;

use super::error::LocationError;

/// Connection parameters in the order given. Values are bytes, because a password need not be UTF-8.
#[derive(Default)]
pub(super) struct Conninfo(pub(super) Vec<(String, Vec<u8>)>);

impl Conninfo {
    pub(super) fn parse(text: &str) -> Result<Self, LocationError> {
        let schemes = ["postgres://", "postgresql://"];
        let parsed = match schemes.iter().find_map(|scheme| text.strip_prefix(scheme)) {
            Some(url) => Self::from_url(url),
            None => Self::from_keywords(text),
        };
        parsed.ok_or(LocationError::Syntax)
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.0.iter().any(|(known, _)| known == name)
    }

    /// Adds a parameter. An empty value counts as omitted.
    pub(super) fn push(&mut self, name: &str, value: impl Into<Vec<u8>>) {
        let value = value.into();
        if !value.is_empty() {
            self.0.push((name.to_owned(), value));
        }
    }

    /// Parses `[user[:password]@][host[:port],...][/dbname][?name=value&...]`.
    fn from_url(url: &str) -> Option<Self> {
        let decode = |text: &str| percent_decode_str(text).collect::<Vec<u8>>();
        let (credentials, rest) = url.split_once('@').unwrap_or(("", url));
        if rest.contains('@') {
            // Part of the password would be taken for the host, and be shown in errors.
            return None;
        }
        let (user, password) = split(credentials, ':');
        let (rest, query) = split(rest, '?');
        let (authority, dbname) = split(rest, '/');
        let query: Vec<_> = query
            .split_terminator('&')
            .map(|pair| pair.split_once('='))
            .collect::<Option<_>>()?;

        let mut conninfo = Self::default();
        conninfo.push("user", decode(user));
        conninfo.push("password", decode(password));
        conninfo.push("dbname", decode(dbname));

        let mut ports = Vec::new();
        for address in authority.split_terminator(',') {
            let (host, port) = split_address(address)?;
            conninfo.push("host", decode(host));
            ports.push(port);
        }
        // Hosts in the query are added to these, and ports are matched to hosts by position.
        let has_more_hosts = query.iter().any(|(name, _)| *name == "host");
        if has_more_hosts || ports.iter().any(|port| !port.is_empty()) {
            for port in ports {
                conninfo.push("port", if port.is_empty() { "5432" } else { port });
            }
        }

        for (name, value) in query {
            conninfo.push(keyword(name)?, decode(value));
        }
        Some(conninfo)
    }

    /// Parses `name=value name='quoted \' value' ...`.
    fn from_keywords(mut text: &str) -> Option<Self> {
        let mut conninfo = Self::default();
        loop {
            let (name, rest) = text.split_once('=')?;
            let (value, rest) = take_value(rest.trim_start())?;
            conninfo.push(keyword(name.trim())?, value);
            text = rest.trim_start();
            if text.is_empty() {
                return Some(conninfo);
            }
        }
    }
}

fn split(text: &str, separator: char) -> (&str, &str) {
    text.split_once(separator).unwrap_or((text, ""))
}

fn split_address(address: &str) -> Option<(&str, &str)> {
    let Some(ipv6) = address.strip_prefix('[') else {
        return Some(split(address, ':'));
    };
    match ipv6.split_once(']')? {
        (host, "") => Some((host, "")),
        (host, port) => Some((host, port.strip_prefix(':')?)),
    }
}

/// Errors show the names of parameters, so arbitrary text must not pass for one.
fn keyword(name: &str) -> Option<&str> {
    let is_word = name.chars().all(|c| c.is_ascii_alphabetic() || c == '_');
    (is_word && !name.is_empty()).then_some(name)
}

/// Returns the value at the start of `text`, and the text after it.
fn take_value(text: &str) -> Option<(String, &str)> {
    let quoted = text.strip_prefix('\'');
    let mut chars = quoted.unwrap_or(text).chars();
    let mut value = String::new();
    loop {
        match chars.next() {
            Some('\\') => value.push(chars.next()?),
            Some('\'') if quoted.is_some() => break,
            Some(c) if quoted.is_none() && c.is_whitespace() => break,
            Some(c) => value.push(c),
            None if quoted.is_some() => return None,
            None => break,
        }
    }
    Some((value, chars.as_str()))
}
