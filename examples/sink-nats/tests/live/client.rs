//! A plain NATS client that creates and reads streams independently of the sink.

use async_nats::{ConnectOptions, HeaderMap, HeaderValue};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::{Value, json};
use sink_testkit::conformance::FixtureError;

use super::wire::headers;

/// One connection of the user `reader`.
pub(crate) struct Client(async_nats::Client);

/// A message of a stream.
pub(crate) struct Raw {
    pub(crate) sequence: u64,
    pub(crate) subject: String,
    pub(crate) headers: Vec<(String, Bytes)>,
    pub(crate) payload: Bytes,
}

impl Client {
    pub(crate) async fn connect(address: &str) -> Result<Self, FixtureError> {
        let user = "reader".to_owned();
        let options = ConnectOptions::with_user_and_password(user.clone(), user);
        Ok(Self(options.connect(address).await?))
    }

    /// Sends a JetStream API request and returns the response, which may be an error response.
    async fn call_unchecked(&mut self, api: &str, request: &Value) -> Result<Value, FixtureError> {
        let subject = format!("$JS.API.{api}");
        // Some calls accept only an empty payload.
        let request = match request {
            Value::Null => String::new(),
            request => request.to_string(),
        };
        let response = self.0.request(subject, request.into()).await?;
        Ok(serde_json::from_slice(&response.payload)?)
    }

    /// Sends a JetStream API request, and fails on an error response.
    async fn call(&mut self, api: &str, request: &Value) -> Result<Value, FixtureError> {
        let response = self.call_unchecked(api, request).await?;
        match response.get("error") {
            None => Ok(response),
            Some(error) => Err(FixtureError::new(format!("{api}: {error}"))),
        }
    }

    /// Publishes a message, and fails unless the reply has a stream sequence.
    pub(crate) async fn publish(
        &mut self,
        subject: &str,
        attributes: &[(String, Bytes)],
        body: &[u8],
    ) -> Result<(), FixtureError> {
        let mut headers = HeaderMap::new();
        for (name, value) in attributes {
            let value: HeaderValue = std::str::from_utf8(value)?.parse()?;
            headers.append(&**name, value);
        }
        let (subject, body) = (subject.to_owned(), Bytes::copy_from_slice(body));
        let response = match headers.is_empty() {
            true => self.0.request(subject, body).await?,
            false => self.0.request_with_headers(subject, headers, body).await?,
        };
        let response: Value = serde_json::from_slice(&response.payload)?;
        match response["seq"].as_u64() {
            Some(1..) => Ok(()),
            // An error response has the sequence number 0.
            _ => Err(FixtureError::new(format!("publish: {response}"))),
        }
    }

    /// Returns the server's description of a consumer, or `None` if it does not exist.
    pub(crate) async fn consumer(
        &mut self,
        stream: &str,
        durable: &str,
    ) -> Result<Option<Value>, FixtureError> {
        const NO_CONSUMER: u64 = 10014;
        let api = format!("CONSUMER.INFO.{stream}.{durable}");
        let info = self.call_unchecked(&api, &json!({})).await?;
        match info["error"]["err_code"].as_u64() {
            None => Ok(Some(info)),
            Some(NO_CONSUMER) => Ok(None),
            Some(_) => Err(FixtureError::new(format!("{api}: {}", info["error"]))),
        }
    }

    /// Changes the configuration of a durable consumer.
    pub(crate) async fn change_consumer(
        &mut self,
        stream: &str,
        durable: &str,
        config: &Value,
    ) -> Result<(), FixtureError> {
        let api = format!("CONSUMER.DURABLE.CREATE.{stream}.{durable}");
        let request = json!({ "stream_name": stream, "config": config });
        self.call(&api, &request).await.map(drop)
    }

    /// Returns the number of messages in a stream.
    pub(crate) async fn count(&mut self, stream: &str) -> Result<usize, FixtureError> {
        let api = format!("STREAM.INFO.{stream}");
        let info = self.call(&api, &json!({})).await?;
        let count = info["state"]["messages"].as_u64();
        Ok(usize::try_from(count.unwrap_or_default())?)
    }

    /// Creates a stream.
    pub(crate) async fn create(&mut self, config: &Value) -> Result<(), FixtureError> {
        let name = config["name"].as_str().unwrap_or_default();
        let api = format!("STREAM.CREATE.{name}");
        self.call(&api, config).await.map(drop)
    }

    /// Limits a stream to its current messages, so that it rejects new ones, or lifts the limit.
    pub(crate) async fn set_full(
        &mut self,
        stream: &str,
        is_full: bool,
    ) -> Result<(), FixtureError> {
        let info = self
            .call(&format!("STREAM.INFO.{stream}"), &json!({}))
            .await?;
        let update = format!("STREAM.UPDATE.{stream}");
        let mut config = info["config"].clone();
        config["discard"] = "new".into();
        config["max_msgs"] = (-1).into();
        config["max_bytes"] = (-1).into();
        if is_full {
            // Detach the stream from its subjects before counting. Otherwise a message could arrive
            // after the count, and the server would trim the stream to the new limit.
            let mut detached = config.clone();
            detached["subjects"] = json!([format!("{stream}-detached")]);
            self.call(&update, &detached).await?;
            match self.count(stream).await? {
                // A limit of zero means no limit.
                0 => config["max_bytes"] = 1.into(),
                count => config["max_msgs"] = count.into(),
            }
        }
        self.call(&update, &config).await.map(drop)
    }

    /// Deletes a stream with its consumers.
    pub(crate) async fn delete(&mut self, stream: &str) -> Result<(), FixtureError> {
        let api = format!("STREAM.DELETE.{stream}");
        self.call(&api, &Value::Null).await.map(drop)
    }

    /// Returns the names of all streams.
    pub(crate) async fn names(&mut self) -> Result<Vec<String>, FixtureError> {
        let mut names: Vec<String> = Vec::new();
        loop {
            let request = json!({ "offset": names.len() });
            let page = self.call("STREAM.NAMES", &request).await?;
            let listed = page["streams"].as_array().cloned().unwrap_or_default();
            if listed.is_empty() {
                return Ok(names);
            }
            let listed = listed.iter().filter_map(Value::as_str);
            names.extend(listed.map(str::to_owned));
        }
    }

    /// Returns the sequence of a stream's last message, or `None` if the stream does not exist.
    pub(crate) async fn last(&mut self, stream: &str) -> Result<Option<u64>, FixtureError> {
        let api = format!("STREAM.INFO.{stream}");
        let info = self.call_unchecked(&api, &json!({})).await?;
        Ok(info["state"]["last_seq"].as_u64())
    }

    /// Returns the message with this sequence number in a stream.
    pub(crate) async fn message(
        &mut self,
        stream: &str,
        sequence: u64,
    ) -> Result<Raw, FixtureError> {
        let api = format!("STREAM.MSG.GET.{stream}");
        let response = self.call(&api, &json!({ "seq": sequence })).await?;
        let message = &response["message"];
        let bytes = |key: &str| -> Result<Bytes, FixtureError> {
            let text = message[key].as_str().unwrap_or_default();
            Ok(Bytes::from(STANDARD.decode(text)?))
        };
        Ok(Raw {
            sequence,
            subject: message["subject"].as_str().unwrap_or_default().to_owned(),
            headers: headers(&bytes("hdrs")?),
            payload: bytes("data")?,
        })
    }
}
