//! The throughput and latency of clusters with the drives and links of production, in virtual time.
//! Processors are infinitely fast here, so the figures show the limits of the design and not of a CPU.
//! `--nocapture` prints them.
#![cfg(test)]

mod background;
mod ceilings;
mod clients;
mod hardware;
mod mixed;
mod overload;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
