//! The storage engine for one drive, and the runtime interfaces that let a seed replay a whole run.
//!
//! Reading order: [`units`] and [`record`] define the basic types; [`request`] defines a drive's
//! requests; [`acceptor`] decides its replies in the slot protocol; `drive` makes them durable.
//! [`seam`] abstracts the machine, and is implemented by `runtime` in production (on io_uring
//! or epoll) and by `sim` in tests.
//!
//! The engine opens no S3 socket, parses no S3 request, and handles one drive at a time.

pub mod abort_guard;
pub mod acceptor;
pub mod backoff;
pub mod boxing;
pub mod changes;
mod checkpoint;
#[cfg(test)]
mod documented;
pub mod drive;
pub mod drive_key;
pub mod encoding;
pub mod error;
mod flush;
pub mod format;
pub mod generation;
pub mod handle;
pub mod index;
mod journal;
pub mod level;
pub mod node_clock;
pub mod progress;
pub mod read_copy;
pub mod record;
pub mod removed_pools;
pub mod request;
pub mod runtime;
pub mod seam;
mod segment;
pub mod sim;
pub mod snapshot;
pub mod subset;
pub mod superblock;
pub mod superseded;
mod timeout;
pub mod tree;
pub mod turn_queue;
pub mod usage;
pub mod yielding;

pub use basalt_kernels::{buffer, checksum, codec, md5, units};
pub use error::{Class, Error, Result};
