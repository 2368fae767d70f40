mod failures;
mod messages;
mod publishing;
mod running;

use super::{
    About, AdvertisedAddr, Effect, Event, MemberId, MemberState, MembershipCore, Message, Now,
};
use troupe_base::clock::WallMs;
use troupe_base::ids::NodeId;
