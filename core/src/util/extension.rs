//! Fields that a release adds to a format of an earlier one.
//!
//! Structs leave a process as sequences: a field more would be an error to whoever knows fewer. So all that is new
//! stands in one last field, as a map by name. What has its default value is left out, and the whole field while it
//! is empty: then the bytes are those of the release that did not know it. A name that is not known is passed over.

/// Defines such a struct. The field that has it needs
/// `#[serde(default, skip_serializing_if = "THE_TYPE::is_empty")]`.
#[doc(hidden)]
#[macro_export]
macro_rules! __extension {
    ($(#[$about:meta])* $vis:vis struct $name:ident {
        $($(#[$about_field:meta])* $field_vis:vis $field:ident: $kind:ty,)+
    }) => {
        $(#[$about])*
        #[derive(Debug, Clone, Default, PartialEq, Eq, serde::Deserialize)]
        #[serde(default)]
        $vis struct $name {
            $($(#[$about_field])* $field_vis $field: $kind,)+
        }

        impl $name {
            /// Whether nothing in it differs from what those know who do not know it.
            #[allow(dead_code, reason = "an extension within another one is left out by that one")]
            pub fn is_empty(&self) -> bool {
                *self == Self::default()
            }
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let absent = Self::default();
                let present = [$(self.$field != absent.$field),+].into_iter().filter(|is| *is).count();
                let mut map = serde::Serializer::serialize_map(serializer, Some(present))?;
                $(if self.$field != absent.$field {
                    serde::ser::SerializeMap::serialize_entry(&mut map, stringify!($field), &self.$field)?;
                })+
                serde::ser::SerializeMap::end(map)
            }
        }
    };
}

pub use __extension as extension;

#[cfg(test)]
mod tests {
    use super::extension;
    use serde::{Deserialize, Serialize};

    extension! {
        /// What the second release knows.
        struct Second {
            level: u64,
            name: Option<String>,
        }
    }

    extension! {
        /// What the third one knows.
        struct Third {
            level: u64,
            size: u64,
        }
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct With<E: Default + PartialEq> {
        first: u8,
        #[serde(default, skip_serializing_if = "is_default")]
        extension: E,
    }

    fn is_default<E: Default + PartialEq>(extension: &E) -> bool {
        *extension == E::default()
    }

    #[test]
    fn releases_read_each_other_as_far_as_they_know_each_other() {
        let old = rmp_serde::to_vec(&(7_u8,)).unwrap();
        let new = With { first: 7, extension: Second::default() };
        assert!(new.extension.is_empty());
        assert_eq!(rmp_serde::to_vec(&new).unwrap(), old, "what is empty leaves no trace");
        assert_eq!(crate::msgpack::from_slice::<With<Second>>(&old).unwrap(), new);

        let third = With { first: 7, extension: Third { level: 300, size: 9 } };
        let read: With<Second> = crate::msgpack::from_slice(&rmp_serde::to_vec(&third).unwrap()).unwrap();
        assert_eq!(read.extension, Second { level: 300, name: None });
        let second = With { first: 7, extension: Second { level: 0, name: Some("a".into()) } };
        let read: With<Third> = crate::msgpack::from_slice(&rmp_serde::to_vec(&second).unwrap()).unwrap();
        assert!(read.extension.is_empty());
    }
}
