//! The supervised drives that one core owns.

use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_engine::runtime::GlommioRuntime;
use basalt_engine::units::{DriveIndex, SetIndex};

use crate::drives::location::LocalDriveLocation;
use crate::supervisor::DriveSupervisor;

pub type LocalSupervisor = Rc<DriveSupervisor<LocalDriveLocation, GlommioRuntime>>;

/// The supervisors of one core's drives.
pub type CoreSupervisors = Rc<BTreeMap<(SetIndex, DriveIndex), LocalSupervisor>>;
