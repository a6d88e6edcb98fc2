//! The options for starting a test cluster.

use std::path::PathBuf;

use super::{Build, Environment, Profile};

/// The size, flags and fault injection capabilities of a test cluster.
#[derive(Clone, Debug)]
pub struct Options {
    /// The number of initial members.
    pub members: u64,
    /// The number of independent clusters to form from the initial members, for tests that need several
    /// clusters. The clusters share only the virtual network.
    pub sites: u64,
    /// Whether to also start a separate single-member cluster, whose member has the id
    /// [`GUEST`](super::GUEST). Tests use it as a remote cluster from which the main cluster imports service
    /// instances.
    pub guest: bool,
    /// Extra flags for `quorated serve`, such as `--checkpoint-log-mb 1`.
    pub flags: Vec<String>,
    /// The members' `RUST_LOG`, for a test that waits for a line in their logs.
    pub log_filter: Option<String>,
    /// The directory in which to keep data and logs. The default is a temporary directory that is removed at
    /// the end.
    pub dir: Option<PathBuf>,
    /// Whether to put the members on a virtual network, which network faults require.
    pub network: bool,
    /// Whether to preload a shared library into each member's process, through which tests inject clock and
    /// fsync faults.
    pub faults: bool,
    /// The size in MiB of a tmpfs for each member's data, for disk-full tests.
    pub disk_mb: Option<u64>,
    /// Whether to enable the ZooKeeper frontend.
    pub zookeeper: bool,
    /// Whether to serve Consul's API on the ZooKeeper address instead.
    pub consul: bool,
    /// The build that the initial members start with.
    pub build: Build,
    /// The steady conditions of the network and the disks. The default is that of the selected [`Profile`].
    pub environment: Environment,
}

impl Options {
    /// Returns the default options for a cluster with this many initial members.
    pub fn members(members: u64) -> Options {
        Options {
            members,
            sites: 1,
            guest: false,
            flags: Vec::new(),
            log_filter: None,
            dir: None,
            network: false,
            faults: false,
            disk_mb: None,
            zookeeper: false,
            consul: false,
            build: Build::Current,
            environment: Profile::selected().map(Profile::environment).unwrap_or_default(),
        }
    }

    /// Enables the injection of network, clock and fsync faults.
    pub fn with_fault_injection(mut self) -> Options {
        (self.network, self.faults) = (true, true);
        self
    }

    /// Enables the ZooKeeper frontend.
    pub fn zookeeper(mut self) -> Options {
        self.zookeeper = true;
        self
    }

    /// Divides the members into this many clusters on one virtual network.
    pub fn sites(mut self, sites: u64) -> Options {
        (self.sites, self.network) = (sites, true);
        self
    }

    /// Gives each member a tmpfs of this size in MiB for its data.
    pub fn disk_mb(mut self, megabytes: u64) -> Options {
        self.disk_mb = Some(megabytes);
        self
    }

    /// Adds a flag and its value to every member's command line.
    pub fn flag(mut self, name: &str, value: impl ToString) -> Options {
        self.flags.extend([name.to_owned(), value.to_string()]);
        self
    }

    /// Sets the build that the initial members start with.
    pub fn build(mut self, build: Build) -> Options {
        self.build = build;
        self
    }

    /// Keeps data and logs in this directory.
    pub fn dir(mut self, dir: impl Into<PathBuf>) -> Options {
        self.dir = Some(dir.into());
        self
    }
}
