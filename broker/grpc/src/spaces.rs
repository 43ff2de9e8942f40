//! The service `flowstone.v1.Spaces`. [`flowstone_broker_node::admin::spaces`] has the functions behind the calls.

use flowstone_broker_node::admin::spaces;
use flowstone_broker_node::metrics::Api;

use crate::calls::{Call, unary_calls};

pub(crate) const CALLS: &[Call] = unary_calls! {
    Api::Admin, node:
    CreateSpaceRequest => spaces::create,
    AlterSpaceRequest => spaces::alter,
    DeleteSpaceRequest => spaces::delete,
    ListSpacesRequest => spaces::list,
    DescribeSpaceRequest => spaces::describe,
    CopySpacesRequest => spaces::copy,
};
