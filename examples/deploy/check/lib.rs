//! Has tests only: `make test-real` runs them.
