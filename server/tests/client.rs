//! Tests the client commands of the binary, against real servers and against faulty stores.

#[path = "client/faults.rs"]
mod faults;
#[path = "client/like_mc.rs"]
mod like_mc;
#[path = "client/shell.rs"]
mod shell;
#[path = "client/transfers.rs"]
mod transfers;
#[path = "client/tutorial.rs"]
mod tutorial;
