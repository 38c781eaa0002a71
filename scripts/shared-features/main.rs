//! Cargo requires a target. The manifest explains the purpose of this package.

fn main() {}
