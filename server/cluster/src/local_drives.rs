//! The supervised drives that one core owns.

use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_engine::runtime::GlommioRuntime;
use basalt_engine::seam::Spawn;
use basalt_engine::units::{DriveIndex, SetIndex};

use crate::drives::location::LocalBay;
use crate::supervisor::Host;

pub type LocalHost = Rc<Host<LocalBay, GlommioRuntime>>;

/// The supervisors of one core's drives.
pub type Hosts = Rc<BTreeMap<(SetIndex, DriveIndex), LocalHost>>;
