//! Gives third-party crates the same features for every `cargo test -p PACKAGE`.
//!
//! Cargo enables only the features that the selected packages ask for, and compiles a crate and its
//! dependants again for each combination. Every package has this empty crate as a development
//! dependency, so each selection asks for all of them. `cargo xtask lint` checks that.
