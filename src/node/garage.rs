//! The thread that follows a Garage.

use super::NodeError;
use actix::Arbiter;
use troupe_base::job::Stop;
use troupe_config::Config;
use troupe_garage::{GarageAdmin, GarageFollower, GarageService};

/// As how many workers the thread counts among the file descriptors, for its connections to Garage.
pub(super) const WORKERS_OF_DESCRIPTORS: usize = 2;

/// The section `[garage]`, checked.
pub(super) fn read(config: &Config) -> Result<Option<GarageAdmin>, NodeError> {
    let garage = config.garage.as_ref().map(|garage| GarageAdmin::new(&garage.url, garage.token.reveal()));
    garage.transpose().map_err(NodeError::GarageSetting)
}

/// The service logs the changes, and problems become findings.
pub(super) fn follow(garage: GarageAdmin, service: GarageService, stop: Stop) -> Result<(), NodeError> {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build();
    Arbiter::try_with_tokio_rt(runtime).map_err(NodeError::Thread)?.spawn_fn(|| {
        actix_rt::spawn(
            async move { GarageFollower::new(&garage, &service).run(stop.wait(), |_, _| {}).await },
        );
    });
    Ok(())
}
