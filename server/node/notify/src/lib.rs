//! The log, request traces, audit entries, bucket events and their webhooks.

pub mod attempt;
pub mod broker;
pub mod events;
pub mod log_forwarder;
pub mod logging;
mod ring_buffer;
pub mod subscription;
pub mod trace;
pub mod webhook;
