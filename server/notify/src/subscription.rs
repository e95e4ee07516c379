//! The way in which a subscriber polls all nodes for traces, log entries or events.

use basalt_net::wire::message::call::{Told, Topic};
use futures_util::future::LocalBoxFuture;
use std::rc::Rc;

/// Asks every node what it has seen since the moment that it told last; in the order of the nodes. The first time
/// there are no moments yet.
pub type Look = Rc<dyn Fn(Topic, Vec<u64>) -> LocalBoxFuture<'static, Vec<Told>>>;
