//! Shared code for the whole-system tests in this folder.

pub mod world;
