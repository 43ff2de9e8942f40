//! The copiers' reports that a broker has in memory.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use flowstone_coordination::metadata::mirror::MirrorProgress;
use flowstone_protocol::TopicId;

/// The latest reports that a controller has received. It stores few of them in the metadata.
#[derive(Clone, Default)]
pub(crate) struct Reports(pub(super) Rc<RefCell<BTreeMap<TopicId, MirrorProgress>>>);
