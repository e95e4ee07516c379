//! Counts the round trips and drive requests of PUTs and GETs on a simulated set of 12+4 drives, and
//! checks the paths that save round trips under faults.

mod contention;
mod get;
mod hung_drive;
mod new_maps;
mod put;
mod read_copies;
mod set;
