//! The handles of stored values. The library cannot see those in a pickle, so they travel beside it.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_bytes::ByteBuf;
use standin::job::{JobError, Stored};

/// The number of values that one call of `fetch` transfers concurrently.
pub const FETCHES_IN_FLIGHT: usize = 16;

pub type PythonHandle = Stored<PythonValue>;

/// A stored value, the result of a scope or the state of a loop. Jobs store this format.
#[derive(Serialize, Deserialize)]
pub struct PythonValue {
    pub pickle: ByteBuf,
    /// The handles in the pickle, whose values must last as long as this one.
    pub handles: Vec<PythonHandle>,
}

/// The text by which Python knows a handle. Pickles contain it, so this is a stored format.
pub fn location_of(handle: &PythonHandle) -> serde_json::Result<Vec<u8>> {
    serde_json::to_vec(handle)
}

/// Reads the concatenation of such texts.
pub fn parse(locations: &[u8]) -> Result<Vec<PythonHandle>, JobError> {
    let handles = serde_json::Deserializer::from_slice(locations).into_iter().collect::<Result<_, _>>();
    handles.map_err(|error| JobError::Codec(format!("a handle is invalid: {error}")))
}

/// Stands for an input, which only the workers can read. It is encoded as its text alone, because that identifies the
/// task's result.
pub struct InputKey {
    pub text: String,
    /// Lets the task run near these values.
    pub handles: Box<[PythonHandle]>,
}

impl Serialize for InputKey {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if !self.handles.is_empty() {
            // The library notes each handle that is serialized meanwhile, whichever serializer gets it.
            serde_json::to_writer(std::io::sink(), &self.handles).map_err(serde::ser::Error::custom)?;
        }
        self.text.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for InputKey {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self { text: String::deserialize(deserializer)?, handles: Box::default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handles_keep_their_text_and_do_not_change_a_key() {
        let handles = parse(br#"["a",0,5]["b",5,7]"#).unwrap();
        assert_eq!(location_of(&handles[1]).unwrap(), br#"["b",5,7]"#);
        let key = InputKey { text: "(1, 2)".into(), handles: handles.into() };
        assert_eq!(rmp_serde::to_vec(&key).unwrap(), rmp_serde::to_vec("(1, 2)").unwrap());
        assert!(matches!(parse(b"[\"a\""), Err(JobError::Codec(_))));
    }
}
