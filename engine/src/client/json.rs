//! Messages and replies as JSON, for people and programs that know no types.

use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Number, Value};
use standin_core::ActorIdExt;
use std::fmt;
use std::time::Duration;
use tokio::time::Instant;

use crate::actor::{CodecError, LateCall, Mode, from_slice, to_json_form, to_vec};
use crate::client::Client;
use crate::client::call::Outgoing;
use crate::client::protocol::begin_call;
use crate::clock::moment;
use crate::error::{CallError, Reason};
use crate::id::ActorId;
use crate::limits::MAX_MESSAGE_BYTES;

impl Client {
    /// Sends a message that is given as JSON, and returns the reply as JSON. A struct is written as an object with its
    /// fields, and a newtype such as `Add(2)` is written as `2`.
    ///
    /// Prefer [`Client::ask_json`]. This method ignores unknown fields, and returns addresses and 128-bit integers in
    /// their binary form. It falls back to the behavior of `ask_json` only if the message cannot be decoded otherwise.
    ///
    /// ```no_run
    /// # use standin_engine as standin;
    /// # async fn ask(client: standin::Client) -> Result<(), standin::CallError> {
    /// use std::time::Duration;
    ///
    /// let sum = client.ask_raw("counter", "apples", "add", &2.into(), Duration::from_secs(5)).await?;
    /// println!("{sum} apples");
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns a [`CallError`], which states whether the handler ran.
    pub async fn ask_raw(
        &self,
        kind: &str,
        key: &str,
        message: &str,
        json: &Value,
        deadline: Duration,
    ) -> Result<Value, CallError> {
        let (actor, end) = (ActorId::new(kind, key)?, moment(deadline));
        match self.ask_encoded(&actor, message, to_vec(json), end).await {
            Err(why) if decode_failure(&why).is_some() => {
                let again = self.ask_encoded(&actor, message, to_json_form(json), end).await;
                again.map_err(|second| if is_from_older_peer(&second) { why } else { second })
            }
            answer => answer,
        }
    }

    /// Sends a message that is given as JSON, and returns the reply as JSON. The actor's host converts both according
    /// to their Rust types. `standin ask` uses this method.
    ///
    /// - A struct is an object. It can also be `null` if no field is required, or the bare value of its only field
    ///   unless that value is an object.
    /// - An unknown field is an error.
    /// - Addresses, map keys, and integers that exceed 64 bits are strings. A map with tuples or structs as keys can be
    ///   returned but not sent.
    ///
    /// If the actor's host runs an earlier release, this method behaves like [`Client::ask_raw`].
    ///
    /// The bare value does not work for a field with `#[serde(alias)]`. Unknown fields are not detected if the type
    /// uses `flatten`, `tag` or `untagged`, or if the JSON has a struct as an array or an address in binary form.
    ///
    /// # Errors
    /// Returns a [`CallError`], which states whether the handler ran.
    pub async fn ask_json(
        &self,
        kind: &str,
        key: &str,
        message: &str,
        json: &Value,
        deadline: Duration,
    ) -> Result<Value, CallError> {
        let (actor, end) = (ActorId::new(kind, key)?, moment(deadline));
        match self.ask_encoded(&actor, message, to_json_form(json), end).await {
            // The peer may be older, or the JSON may spell out binary forms. The plain encoding ignores unknown fields.
            Err(why) if decode_failure(&why).is_some_and(|text| !text.contains("unknown field")) => {
                let again = self.ask_encoded(&actor, message, to_vec(json), end).await;
                let is_first_better =
                    |second: &CallError| decode_failure(second).is_some() && !is_from_older_peer(&why);
                again.map_err(|second| if is_first_better(&second) { why.clone() } else { second })
            }
            answer => answer,
        }
    }

    async fn ask_encoded(
        &self,
        actor: &ActorId,
        message: &str,
        payload: Result<Vec<u8>, CodecError>,
        end: Instant,
    ) -> Result<Value, CallError> {
        let unusable = |why: String| CallError::not_executed(Reason::Codec(why));
        // The message may have a deferred reply, and only a numbered call tells the actor its deadline.
        let head = begin_call(actor.name(), message, Mode::Ask, Some(LateCall::once().id));
        let mut frame = head.ok_or_else(|| unusable("the message name is too long".into()))?;
        frame.extend(payload.map_err(|e| unusable(e.to_string()))?);
        if frame.len() > MAX_MESSAGE_BYTES {
            return Err(unusable(format!("the message is longer than {MAX_MESSAGE_BYTES} bytes")));
        }
        let call = Outgoing {
            actor: Some(actor),
            frame,
            is_repeatable: false,
            is_deferred: true,
            is_long_poll: false,
            session: None,
        };
        let reply = self.caller.ask(call, end).await?;
        let Json(reply) =
            from_slice(&reply).map_err(|e| CallError::executed(Reason::Codec(e.to_string())))?;
        Ok(reply)
    }
}

/// The error's text if the message could not be decoded. It was not executed then, so another encoding can be tried.
fn decode_failure(error: &CallError) -> Option<&str> {
    match &error.reason {
        Reason::Codec(text) if error.is_retry_safe() => Some(text),
        _ => None,
    }
}

/// Whether the peer does not know the JSON form. Released peers report that only in this text.
fn is_from_older_peer(error: &CallError) -> bool {
    decode_failure(error).is_some_and(|text| text.contains("a later release wrote this"))
}

/// Any value of MessagePack: bytes are lists of numbers, and keys that are no text are written as text.
struct Json(Value);

impl<'de> Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(AnyValue).map(Json)
    }
}

struct AnyValue;

impl<'de> Visitor<'de> for AnyValue {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        // JSON has no infinity, and nothing that is no number.
        Ok(Number::from_f64(value).map_or_else(|| value.to_string().into(), Value::Number))
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_bytes<E>(self, value: &[u8]) -> Result<Value, E> {
        Ok(value.to_vec().into())
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, inner: D) -> Result<Value, D::Error> {
        inner.deserialize_any(self)
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, inner: D) -> Result<Value, D::Error> {
        inner.deserialize_any(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<Value, A::Error> {
        let mut all = Vec::new();
        while let Some(Json(part)) = parts.next_element()? {
            all.push(part);
        }
        Ok(all.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut parts: A) -> Result<Value, A::Error> {
        let mut all = Map::new();
        while let Some((Json(key), Json(value))) = parts.next_entry()? {
            let key = match key {
                Value::String(key) => key,
                other => serde_json::to_string(&other).map_err(A::Error::custom)?,
            };
            all.insert(key, value);
        }
        Ok(all.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Serialize;
    use serde_json::json;
    use std::collections::BTreeMap;

    #[derive(Debug, PartialEq, Serialize, serde::Deserialize)]
    enum Shape {
        Dot,
        Circle(f64),
        Box { width: u32 },
    }

    #[derive(Debug, PartialEq, Serialize, serde::Deserialize)]
    struct Drawing {
        shapes: Vec<Shape>,
        names: BTreeMap<u8, String>,
        title: Option<String>,
        raw: serde_bytes::ByteBuf,
    }

    #[test]
    fn what_serde_writes_is_json_and_back() {
        let drawing = Drawing {
            shapes: vec![Shape::Dot, Shape::Circle(0.5), Shape::Box { width: 3 }],
            names: [(7, "seven".to_owned())].into(),
            title: None,
            raw: vec![1, 255].into(),
        };
        let Json(read) = from_slice(&to_vec(&drawing).unwrap()).unwrap();
        let expected = json!({
            "shapes": ["Dot", {"Circle": 0.5}, {"Box": {"width": 3}}],
            "names": {"7": "seven"},
            "title": null,
            "raw": [1, 255],
        });
        assert_eq!(read, expected);
        let given = json!({"shapes": ["Dot", {"Circle": 1}], "names": {}, "title": "a", "raw": [2]});
        let read: Drawing = from_slice(&to_vec(&given).unwrap()).unwrap();
        assert_eq!((read.shapes.len(), read.title.as_deref(), &read.raw[..]), (2, Some("a"), &[2][..]));
    }
}
