//! The metrics of a node's warnings and of its clock.

use std::fmt::Display;

use basalt_engine::node_clock::Times;
use basalt_sets::warnings::{Warning, Warnings};

use super::Text;

pub(super) fn write(server: &str, warnings: &Warnings, now: Times, text: &mut Text) {
    let name = "basalt_node_warnings";
    text.family(name, "Warnings of each kind that the health endpoints show.", "gauge");
    for kind in Warning::ALL {
        let labels: [(&str, &dyn Display); 2] = [("server", &server), ("kind", &kind.name())];
        text.sample(name, &labels, warnings.count(kind));
    }
    let help = "How far the system clock is ahead of the time that the node expects.";
    let seconds = now.step_ms() as f64 / 1000.0;
    text.single("basalt_node_clock_offset_seconds", help, "gauge", server, seconds);
}
