//! The logging macros. The crate's root re-exports them.

/// Emits an event through the forwarder. `$prints` says whether standard error gets an event that is not recorded.
macro_rules! emit {
    ($level:ident, [$($prints:expr)?], target: $target:expr, $($event:tt)+) => {{
        let is_recorded = tracing::event_enabled!(target: $target, tracing::Level::$level);
        $crate::log::emit!(@print is_recorded, [$($prints)?], $($event)+);
        let _scope = if is_recorded { $crate::log::ForwardScope::enter(None) } else { None };
        tracing::event!(target: $target, tracing::Level::$level, { $($event)+ });
    }};
    ($level:ident, $prints:tt, $($event:tt)+) => {
        $crate::log::emit!($level, $prints, target: module_path!(), $($event)+)
    };
    (@print $is_recorded:ident, [], $($event:tt)+) => {};
    (@print $is_recorded:ident, [$prints:expr], $($event:tt)+) => {
        if !$is_recorded && $prints {
            static SITE: $crate::log::WarningSite = $crate::log::WarningSite::new();
            $crate::log::describe!($crate::log::WarningLine::at(&SITE); $($event)+);
        }
    };
}

/// Adds an event's fields to a `WarningLine`, and prints it.
///
/// A fallback subscriber could do this, but even a scoped one permanently disables the `log` feature of `tracing`.
macro_rules! describe {
    ($line:expr; $name:ident = %$value:expr, $($rest:tt)+) => {
        $crate::log::describe!($line; $name = tracing::field::display(&$value), $($rest)+)
    };
    ($line:expr; $name:ident = ?$value:expr, $($rest:tt)+) => {
        $crate::log::describe!($line; $name = tracing::field::debug(&$value), $($rest)+)
    };
    ($line:expr; $name:ident = $value:expr, $($rest:tt)+) => {
        $crate::log::describe!($line.field(stringify!($name), &$value); $($rest)+)
    };
    ($line:expr; %$name:ident, $($rest:tt)+) => { $crate::log::describe!($line; $name = %$name, $($rest)+) };
    ($line:expr; ?$name:ident, $($rest:tt)+) => { $crate::log::describe!($line; $name = ?$name, $($rest)+) };
    ($line:expr; $name:ident, $($rest:tt)+) => { $crate::log::describe!($line; $name = $name, $($rest)+) };
    ($line:expr; $($message:tt)+) => { $line.print(format_args!($($message)+)) };
}

macro_rules! debug {
    ($($event:tt)+) => { $crate::log::emit!(DEBUG, [], $($event)+) };
}

#[cfg_attr(not(feature = "peer"), allow(unused_macros, reason = "only peers log at this level"))]
macro_rules! info {
    ($($event:tt)+) => { $crate::log::emit!(INFO, [], $($event)+) };
}

/// A job without a subscriber prints warnings and errors, so a healthy job must not log any.
macro_rules! warning {
    ($($event:tt)+) => { $crate::log::emit!(WARN, [$crate::log::prints_warnings()], $($event)+) };
}

#[cfg_attr(not(feature = "peer"), allow(unused_macros, reason = "only peers log at this level"))]
macro_rules! error {
    ($($event:tt)+) => { $crate::log::emit!(ERROR, [$crate::log::prints_warnings()], $($event)+) };
}

/// A warning that a job's result may not be the expected one. It is printed even if a subscriber filters it out.
#[cfg_attr(not(feature = "peer"), allow(unused_macros, reason = "jobs use it"))]
macro_rules! alert {
    ($($event:tt)+) => { $crate::log::emit!(WARN, [true], $($event)+) };
}

pub(crate) use {alert, debug, describe, emit, error, info, warning};
