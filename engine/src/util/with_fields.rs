//! Struct update syntax for tests, which cannot use it with the core's `non_exhaustive` reports.

/// `with_fields!(base, field: value, ...)` returns `base` with these fields replaced.
macro_rules! with_fields {
    ($base:expr, $($field:ident: $value:expr),+) => {{
        let mut updated = $base;
        $(updated.$field = $value;)+
        updated
    }};
}

pub(crate) use with_fields;
