//! A test cluster of real processes: starts members, injects and heals faults, and cleans up.
//!
//! - [`Cluster`] is the fixture that tests and fault injectors use. Dropping it kills its members;
//! - processes.rs starts and kills members, and operator.rs changes the membership through the CLI;
//! - waiting.rs waits for the cluster to reach a state, and partial.rs injects faults such as a hung fsync;
//! - [`Member`] is one server process and its files;
//! - [`Binaries`] locates this checkout's binaries, and [`Released`] those of the last release;
//! - [`PortBlock`] reserves a range of TCP ports;
//! - [`Network`] is a virtual network with fault injection, and [`Faults`] injects clock and fsync faults;
//! - [`Environment`] is the steady delay of network and disks, and [`Profile`] names the usual ones;
//! - [`admin`] sends status requests to members.
//!
//! The client operations of a test are defined in workloads/, and its faults in nemesis/.

pub mod admin;
mod binaries;
pub mod disk;
mod environment;
mod error;
mod faults;
mod member;
pub mod network;
mod operator;
mod options;
mod partial;
mod processes;
mod released;
mod tls;
mod waiting;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_testing::launcher::{Cleanup, initial_cluster, ports};

pub use binaries::Binaries;
pub use environment::{Environment, PROFILE_VARIABLE, Profile};
pub use error::ClusterError;
pub use faults::Faults;
pub use member::Member;
use network::Hosts;
pub use network::{ConnectionKind, Network, NetworkConditions};
pub use options::Options;
pub use ports::PortBlock;
pub use released::{Build, Released, VARIABLE as RELEASED};
pub use tls::Certificates;

/// The environment variable that names a directory in which to keep the data and logs of temporary clusters.
const KEEP_VARIABLE: &str = "QUORATE_JEPSEN_KEEP";
/// How long members may take to become ready. Debug builds on a busy machine are slow.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// The member id of the guest, a separate single-member cluster that tests link to the main cluster. Faults
/// are never injected into the guest.
pub const GUEST: u64 = 100;
/// The interval between two polls while waiting for a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A cluster of real `quorated` processes. Dropping it kills them.
#[derive(Debug)]
pub struct Cluster {
    /// Declared first, so that the processes are killed before their resources are removed.
    members: Vec<Member>,
    flags: Vec<String>,
    log_filter: Option<String>,
    /// The `--initial-cluster` value of each site. A site is a separate cluster on the same network.
    initial_clusters: BTreeMap<u64, String>,
    /// The number of initial members in each site. A site is a separate cluster on the same network.
    site: u64,
    binaries: Binaries,
    dir: PathBuf,
    /// How many groups of four ports (gRPC, peer, HTTP and ZooKeeper) have been assigned to members from the
    /// cluster's reserved port range.
    slots: u16,
    /// The highest member id assigned so far.
    highest: u64,
    /// The virtual network, if there is one. This field is declared before `cleanups` so that it is dropped
    /// first; those then remove whatever remains.
    network: Option<Network>,
    library: Option<PathBuf>,
    environment: Environment,
    disk_mb: Option<u64>,
    zookeeper: bool,
    consul: bool,
    /// Descriptions of unexpected member exits, in the order in which they were detected.
    ended: Vec<String>,
    /// The ids and log files of former members.
    retired: Vec<(u64, PathBuf)>,
    /// Removes the namespaces and mounts.
    cleanups: Vec<Cleanup>,
    _temporary: Option<Cleanup>,
    /// The block of TCP ports reserved for this cluster.
    ///
    /// This field must be dropped after `cleanups`, which deletes the network namespaces named after the block.
    /// Otherwise another cluster could reserve the block first, and `cleanups` would delete that cluster's
    /// namespaces.
    ports: PortBlock,
}

impl Cluster {
    /// Starts the initial members and waits until all are ready.
    ///
    /// # Errors
    /// Fails if setup fails or a member does not become ready. The message includes the end of that member's
    /// log.
    pub async fn start(options: Options) -> Result<Cluster, ClusterError> {
        let mut cluster = Cluster::prepare(options)?;
        cluster.launch_all().await?;
        Ok(cluster)
    }

    /// Starts the members of a prepared cluster and waits until all are ready.
    ///
    /// # Errors
    /// Fails if a member does not become ready.
    pub async fn launch_all(&mut self) -> Result<(), ClusterError> {
        for id in self.ids() {
            self.launch(id)?;
        }
        if self.guest().is_some() {
            self.restart(GUEST).await?;
        }
        self.wait_all_ready().await
    }

    /// Reserves ports and creates directories, without starting any member.
    ///
    /// # Errors
    /// Fails if the binaries, ports, directories or requested fault injection are unavailable.
    pub fn prepare(options: Options) -> Result<Cluster, ClusterError> {
        let binaries = Binaries::find()?;
        if options.build == Build::Released {
            Released::find()?;
        }
        let ports = PortBlock::take()?;
        let kept = std::env::var_os(KEEP_VARIABLE).map(|dir| {
            let dir = PathBuf::from(dir).join(format!("cluster-{}", ports.member(0).0));
            eprintln!("keeping data and logs in {}", dir.display());
            dir
        });
        let (dir, temporary) = match options.dir.or(kept) {
            Some(dir) => (dir, None),
            None => {
                let temporary = tempfile::Builder::new()
                    .prefix("quorate-jepsen-")
                    .tempdir()
                    .map_err(|source| ClusterError::Files { path: std::env::temp_dir(), source })?;
                let cleanup = Cleanup::directory(temporary.path())?;
                (temporary.keep(), Some(cleanup))
            }
        };
        std::fs::create_dir_all(&dir).map_err(|source| ClusterError::Files { path: dir.clone(), source })?;
        disk::sweep(ports.first());
        let is_slowed = options.environment != Environment::default();
        let network = match options.network || is_slowed {
            true => Some(Network::create(ports.first(), ports.number(), options.environment)?),
            false => None,
        };
        let library = match options.faults || is_slowed {
            true if !Faults::are_possible() => {
                return Err(ClusterError::Unsupported(
                    "no C compiler was found to build the fault shim".into(),
                ));
            }
            true => Some(Faults::install(&dir)?),
            false => None,
        };
        let mut cluster = Cluster {
            members: Vec::new(),
            flags: options.flags,
            log_filter: options.log_filter,
            initial_clusters: BTreeMap::new(),
            site: options.members.div_ceil(options.sites).max(1),
            binaries,
            dir,
            ports,
            slots: 0,
            highest: 0,
            network,
            library,
            environment: options.environment,
            disk_mb: options.disk_mb,
            zookeeper: options.zookeeper,
            consul: options.consul,
            ended: Vec::new(),
            retired: Vec::new(),
            cleanups: Vec::new(),
            _temporary: temporary,
        };
        for id in 1..=options.members {
            cluster.add_slot(id, false)?;
            cluster.member_mut(id).build = options.build;
        }
        if options.guest {
            let highest = cluster.highest;
            cluster.add_slot(GUEST, false)?;
            cluster.highest = highest;
        }
        cluster.update_initial_clusters();
        Ok(cluster)
    }

    fn update_initial_clusters(&mut self) {
        let mut sites: BTreeMap<u64, Vec<_>> = BTreeMap::new();
        for member in self.members.iter().filter(|member| !member.join) {
            let address = (member.id, &member.peer, &member.client);
            sites.entry(self.site_of(member.id)).or_default().push(address);
        }
        self.initial_clusters =
            sites.into_iter().map(|(site, addresses)| (site, initial_cluster(addresses))).collect();
    }

    /// Returns the site of an initial member. Each site is a separate cluster on the same network.
    fn site_of(&self, id: u64) -> u64 {
        (id - 1) / self.site
    }

    /// Returns all members except removed ones and the [`GUEST`], which belongs to a separate cluster.
    fn own(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.id != GUEST && !member.is_removed)
    }

    /// Returns the guest, a separate single-member cluster, if there is one.
    pub fn guest(&self) -> Option<&Member> {
        self.members.iter().find(|member| member.id == GUEST)
    }

    /// Sets the build that a member runs from its next start.
    ///
    /// # Panics
    /// If the member is running.
    pub fn install(&mut self, id: u64, build: Build) {
        let member = self.member_mut(id);
        assert!(member.child.is_none(), "member {id} must be stopped first");
        member.build = build;
    }

    /// Changes the value of a server flag for all members. It takes effect when a member is restarted.
    ///
    /// # Panics
    /// If the cluster was started without this flag.
    pub fn set_flag(&mut self, name: &str, value: impl ToString) {
        let index =
            self.flags.iter().position(|flag| flag == name).expect("the cluster was started with this flag");
        self.flags[index + 1] = value.to_string();
    }

    /// Assigns new loopback ports to the stopped members in `ids`. Every member that starts afterwards gets
    /// the new addresses on its command line. Members that are already running are not notified of the
    /// change.
    ///
    /// # Panics
    /// If a member in `ids` is running.
    pub fn relocate(&mut self, ids: &[u64]) {
        for id in ids {
            self.slots += 1;
            let (client, peer, http, zookeeper) = self.ports.member(self.slots - 1);
            let member = self.member_mut(*id);
            assert!(member.child.is_none(), "member {id} must be stopped first");
            let [client, peer, http, zookeeper] =
                [client, peer, http, zookeeper].map(|port| format!("127.0.0.1:{port}"));
            member.listens = [client.clone(), peer.clone(), zookeeper.clone()];
            (member.client, member.peer, member.http, member.zookeeper) = (client, peer, http, zookeeper);
        }
        self.update_initial_clusters();
    }

    /// Allocates ports, a data directory and fault injection resources for a new member. [`Cluster::launch`]
    /// starts it.
    ///
    /// # Errors
    /// Fails if the member's network namespace, tmpfs mount or fault settings file cannot be created.
    pub fn add_slot(&mut self, id: u64, join: bool) -> Result<&Member, ClusterError> {
        // A member in its own namespace has its own IP address and uses the default ports. On loopback, each
        // member takes a slot of the port block.
        let loopback =
            || Hosts { advertised: "127.0.0.1".into(), own: "127.0.0.1".into(), has_own_address: false };
        let hosts = self.network.as_ref().map_or_else(loopback, |network| network.hosts_of(id));
        let (client, peer, http, zookeeper) = match hosts.has_own_address {
            true => (7400, 7401, 7480, 2181),
            false => {
                self.slots += 1;
                self.ports.member(self.slots - 1)
            }
        };
        let namespace = match &mut self.network {
            Some(network) => network.attach(id, &[client, peer, zookeeper])?,
            None => None,
        };
        if let Some(name) = &namespace {
            self.cleanups.push(Cleanup::new(r#"ip netns del "$1""#, name)?);
        }
        let faults = match &self.library {
            Some(_) => Some(Faults::create(self.dir.join(format!("member-{id}.faults")))?),
            None => None,
        };
        let data_dir = self.dir.join(format!("member-{id}"));
        if let Some(megabytes) = self.disk_mb {
            self.cleanups.push(Cleanup::new(r#"while umount -l "$1"; do :; done"#, &data_dir)?);
            disk::mount(self.ports.first(), id, &data_dir, megabytes)?;
        }
        self.highest = self.highest.max(id);
        self.members.push(Member {
            id,
            client: format!("{}:{client}", hosts.advertised),
            peer: format!("{}:{peer}", hosts.advertised),
            http: format!("{}:{http}", hosts.own),
            zookeeper: format!("{}:{zookeeper}", hosts.advertised),
            listens: [client, peer, zookeeper].map(|port| format!("{}:{port}", hosts.own)),
            data_dir,
            log: self.dir.join(format!("member-{id}.log")),
            join,
            omits_id: false,
            build: Build::Current,
            namespace,
            library: self.library.clone(),
            environment: self.environment,
            faults,
            log_filter: self.log_filter.clone(),
            child: None,
            paused: false,
            is_removed: false,
        });
        Ok(self.member(id))
    }

    /// Returns the IP address that a member advertises, or will advertise once it is added.
    pub fn host(&self, id: u64) -> String {
        self.network.as_ref().map_or_else(|| "127.0.0.1".into(), |network| network.hosts_of(id).advertised)
    }

    /// Returns the members' virtual network.
    ///
    /// # Errors
    /// [`ClusterError::Network`] if the cluster was started without one.
    pub fn network(&self) -> Result<&Network, ClusterError> {
        self.network
            .as_ref()
            .ok_or_else(|| ClusterError::Network("the cluster was started without a virtual network".into()))
    }

    /// Returns a human-readable description of the network between the members.
    pub fn network_description(&self) -> &str {
        self.network.as_ref().map_or("loopback (no network faults requested)", Network::about)
    }

    /// Returns the handle for injecting clock and fsync faults into a member.
    ///
    /// # Errors
    /// [`ClusterError::Unsupported`] if the members run without the `LD_PRELOAD` library that injects these
    /// faults.
    pub fn faults(&mut self, id: u64) -> Result<&mut Faults, ClusterError> {
        let faults = self.member_mut(id).faults.as_mut();
        faults.ok_or_else(|| ClusterError::Unsupported("the members run without the fault shim".into()))
    }

    /// Clears all network faults, and the clock and fsync faults of these members.
    ///
    /// # Errors
    /// [`ClusterError::Files`] if a member's fault settings file cannot be written.
    pub fn clear_faults(&mut self, members: &[u64]) -> Result<(), ClusterError> {
        if let Some(network) = &self.network {
            network.clear_faults();
        }
        for id in members {
            if let Some(faults) = &mut self.member_mut(*id).faults {
                faults.clear_faults()?;
            }
        }
        Ok(())
    }

    /// Returns the ids of the current members, in the order in which they were added.
    pub fn ids(&self) -> Vec<u64> {
        self.own().map(|member| member.id).collect()
    }

    /// Returns the ids of the members that are running and not paused.
    pub fn running(&self) -> Vec<u64> {
        self.own().filter(|member| member.is_running()).map(|member| member.id).collect()
    }

    /// Returns the member with this id.
    ///
    /// # Panics
    /// If there is no such member.
    pub fn member(&self, id: u64) -> &Member {
        self.members.iter().find(|member| member.id == id).expect("the cluster has a member with this id")
    }

    fn member_mut(&mut self, id: u64) -> &mut Member {
        self.members.iter_mut().find(|member| member.id == id).expect("the cluster has a member with this id")
    }

    /// Returns the gRPC client addresses of all members.
    pub fn endpoints(&self) -> Vec<String> {
        self.own().map(|member| member.client.clone()).collect()
    }

    /// Returns the ZooKeeper client addresses of all members.
    pub fn zookeeper_endpoints(&self) -> Vec<String> {
        self.own().map(|member| member.zookeeper.clone()).collect()
    }

    /// Returns the directory with the members' data and logs.
    pub fn base_dir(&self) -> &Path {
        &self.dir
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            // A backtrace pushes a member's panic out of the tail of its log.
            eprintln!("{}crashes: {:#?}", self.log_tails(15), self.panics());
        }
    }
}
