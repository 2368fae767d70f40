mod actor;
mod failures;
mod messages;
mod world;

use super::{About, AdvertisedAddr, Effect, Event, MemberId, MemberState, MembershipCore, Message, Now};
use crate::clock::WallMs;
use crate::ids::NodeId;
