//! The library's test harness, `standin::testing`.

mod seeds;
mod simulation;
