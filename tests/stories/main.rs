//! Stories in the simulated world: what happens is written down, and not drawn from a seed. They are one program, since
//! each program compiles the store anew.

mod away;
mod busy;
mod corrupt_index;
mod degraded;
mod lasting;
mod late;
mod many_versions;
mod overtaken;
mod purge;
mod restarts;
mod set_aside;
mod truncated;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
