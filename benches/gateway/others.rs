//! The other databases with which `--others` compares Troupe.

use crate::contestant::{Api, Contestant};
use crate::node::Node;
use crate::server::Server;
use crate::{Options, debian, etcd, garage, nats, redis};
use std::num::NonZeroUsize;
use std::path::Path;

pub(crate) struct Others {
    garages: Vec<(&'static str, Node)>,
    etcd: Option<Server>,
    nats: Vec<(&'static str, Server)>,
    redis: Option<Server>,
}

impl Others {
    /// Starts the stores that are installed or can be, each with as many nodes as Troupe.
    pub(crate) fn start(options: &Options, folder: &Path) -> Others {
        let nodes = options.cluster.map_or(1, NonZeroUsize::get);
        let etcd = etcd::BINARY
            .provide()
            .then(|| etcd::start(nodes, &[], &folder.join("etcd")).expect("etcd starts"))
            .map(|(server, _)| server);
        let mut nats = Vec::new();
        if nats::BINARY.provide() {
            for (name, sync_interval) in nats::SETTINGS {
                nats.push((name, nats::start(nodes, sync_interval, &folder.join(name))));
            }
        }

        // Redis acknowledges a write before its replicas have it, so its cluster is no comparison.
        let has_redis = options.is_single() && debian::provide(redis::PACKAGE, redis::BINARY);
        let redis = has_redis.then(|| redis::start(&folder.join("redis")));

        let mut garages = Vec::new();
        if garage::is_installed() {
            for (name, is_flushing) in garage::SETTINGS {
                garages.push((name, garage::start(nodes, is_flushing, &folder.join(name))));
            }
        }
        Others {
            garages,
            etcd,
            nats,
            redis,
        }
    }

    pub(crate) fn contestants(&self) -> Vec<Contestant<'_>> {
        let mut contestants = Vec::new();
        let mut add = |name, server, api| contestants.push(Contestant::new(name, server, api));
        for (name, node) in &self.garages {
            add(*name, &node.server, Api::Garage(node));
        }
        if let Some(server) = &self.etcd {
            for (name, channels) in etcd::CHANNELS {
                add(name, server, Api::Etcd { channels });
            }
        }
        for (name, server) in &self.nats {
            add(*name, server, Api::Nats);
        }
        if let Some(server) = &self.redis {
            add("Redis", server, Api::Redis);
        }
        contestants
    }
}
