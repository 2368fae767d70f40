mod actor;
mod failures;
mod messages;
mod world;

use super::{About, AdvertisedAddr, Effect, Event, MemberId, MemberState, MembershipCore, Message, Now};
use troupe_base::clock::WallMs;
use troupe_base::ids::NodeId;
