//! The way in which a subscriber polls all nodes for traces, log entries or events.

use basalt_net::wire::message::call::{StreamBatch, Topic};
use futures_util::future::LocalBoxFuture;
use std::rc::Rc;

/// Polls every node for the entries after the time that it last returned, in node order. The first
/// poll passes no times.
pub type PollNodes = Rc<dyn Fn(Topic, Vec<u64>) -> LocalBoxFuture<'static, Vec<StreamBatch>>>;
