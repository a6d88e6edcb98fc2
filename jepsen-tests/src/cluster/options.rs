//! How to start a cluster.

use std::path::PathBuf;

use super::Build;

/// How to start a cluster.
#[derive(Clone, Debug)]
pub struct Options {
    /// How many founders.
    pub members: u64,
    /// Into how many clusters they are divided, which share nothing but the network.
    pub sites: u64,
    /// Another cluster of one member runs beside: [`GUEST`](super::GUEST).
    pub guest: bool,
    /// Further flags of `quorated serve`, such as `--checkpoint-log-mb 1`.
    pub flags: Vec<String>,
    /// Keep data and logs here instead of in a temporary folder that is removed at the end.
    pub folder: Option<PathBuf>,
    /// A network of the members' own, for network faults.
    pub network: bool,
    /// Load what makes clocks and fsyncs misbehave into the members.
    pub faults: bool,
    /// A disk of the members' own of so many megabytes each, for filling it up.
    pub disk_mb: Option<u64>,
    /// Serve ZooKeeper clients too.
    pub zookeeper: bool,
    /// What the founders run at first.
    pub build: Build,
}

impl Options {
    /// So many founders, everything else as configured by default.
    pub fn members(members: u64) -> Options {
        Options {
            members,
            sites: 1,
            guest: false,
            flags: Vec::new(),
            folder: None,
            network: false,
            faults: false,
            disk_mb: None,
            zookeeper: false,
            build: Build::Today,
        }
    }

    /// On a network of their own, with clocks and fsyncs that can be made to misbehave.
    pub fn hurtable(mut self) -> Options {
        (self.network, self.faults) = (true, true);
        self
    }

    /// With the ZooKeeper frontend enabled.
    pub fn zookeeper(mut self) -> Options {
        self.zookeeper = true;
        self
    }

    /// Divided into so many clusters, on a network.
    pub fn sites(mut self, sites: u64) -> Options {
        (self.sites, self.network) = (sites, true);
        self
    }

    /// With a small disk each.
    pub fn disk_mb(mut self, megabytes: u64) -> Options {
        self.disk_mb = Some(megabytes);
        self
    }

    /// With a further flag and its value.
    pub fn flag(mut self, name: &str, value: impl ToString) -> Options {
        self.flags.extend([name.to_owned(), value.to_string()]);
        self
    }

    /// With founders of this build.
    pub fn build(mut self, build: Build) -> Options {
        self.build = build;
        self
    }

    /// With data and logs kept in `folder`.
    pub fn folder(mut self, folder: impl Into<PathBuf>) -> Options {
        self.folder = Some(folder.into());
        self
    }
}
