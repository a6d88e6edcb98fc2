//! The client's calls.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{FutureExt, StreamExt, stream};
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use quorate::balance::{self, Resolver};
use quorate::recipes::{
    self, Election, LockGuard, MonitoredGuard, Permit, ReadGuard, ReadWriteLock, Semaphore, TreeCache,
    WriteGuard,
};
use quorate::registry::{Instance, ManagedRegistration, Probe, Shards};
use quorate::{ErrorKind, Position, Rejection, WatchEvent, Zxid};

use crate::cache::Cache;
use crate::call::{Call, IntoOutput, NONE};
use crate::error::{Error, Result};
use crate::lock::Lock;
use crate::process::{Process, ProcessLocal, locked};
use crate::recipes::{Delivery, DoubleBarrier, KeptNode};
use crate::registry::{NewInstance, Registration, Service, TtlChecks, deregister};
use crate::resource::Resource;
use crate::shards::{Lease, release_all};
use crate::stream::Stream;
use crate::values::{Acl, CreateOptions, Export, acl, export_all};

/// A client's current session, and the objects that would outlive it by opening their own.
pub struct Session {
    pub client: Resource<quorate::Client>,
    registrations: Mutex<Vec<Arc<Resource<ManagedRegistration>>>>,
    services: Mutex<Vec<Weak<Resource<Resolver>>>>,
    caches: Mutex<Vec<Weak<Resource<TreeCache>>>>,
    pub shards: Mutex<Vec<Weak<Shards>>>,
}

impl Session {
    /// Starts closing, and returns a future that waits for it. A session that cannot be closed expires.
    fn close(&self) -> Option<impl Future<Output = ()> + use<>> {
        let client = self.client.close()?;
        for service in locked(&self.services).iter().filter_map(Weak::upgrade) {
            service.close();
        }
        for cache in locked(&self.caches).iter().filter_map(Weak::upgrade) {
            cache.close();
        }
        let releases = join_all(locked(&self.shards).iter().filter_map(Weak::upgrade).map(release_all));
        let removals = join_all(locked(&self.registrations).drain(..).map(|each| deregister(&each)));
        let closing = futures_util::future::join3(Arc::unwrap_or_clone(client).close(), releases, removals);
        Some(Process::current().ok()?.runtime.spawn(closing).map(drop))
    }
}

/// Closes all clients of this process.
#[pyfunction]
pub fn close_all() -> Result<Call> {
    let sessions = std::mem::take(&mut *locked(&Process::current()?.sessions));
    let closing = join_all(sessions.iter().filter_map(|session| session.upgrade()?.close()));
    Ok(Call::new(closing.map(|_| Ok(NONE))))
}

/// An operation of a transaction: its name, path and arguments.
type Operation<'py> = (String, String, Bound<'py, PyAny>);

#[derive(Clone)]
#[pyclass(frozen, module = "quorate._native")]
pub struct Client(Arc<Session>);

impl Client {
    pub fn new(client: quorate::Client) -> Result<Client> {
        let client = Resource::new(client);
        let session = Arc::new(Session {
            client,
            registrations: Mutex::default(),
            services: Mutex::default(),
            caches: Mutex::default(),
            shards: Mutex::default(),
        });
        track(&Process::current()?.sessions, &session);
        Ok(Client(session))
    }

    pub fn sdk(&self) -> Result<Arc<quorate::Client>> {
        self.0.client.get()
    }

    /// Returns a call that closing the client interrupts.
    pub fn call<T: IntoOutput>(
        &self,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<Call> {
        Ok(Call::new(self.0.client.until_closed(work)?))
    }

    /// Returns a call for a lock of any kind. `acquire` yields `None` if the lock is taken and it does not wait.
    pub fn hold(
        &self,
        path: String,
        acquire: impl Future<Output = Result<Option<MonitoredGuard>>> + Send + 'static,
    ) -> Result<Call> {
        let session = self.0.clone();
        self.call(async move {
            Ok(Lock::new(session, path, acquire.await?.ok_or(Error::Timeout(Duration::ZERO))?))
        })
    }
}

/// Queues a request, and returns a call for its response.
fn request<T, U: IntoOutput>(
    request: impl IntoFuture<IntoFuture = quorate::Pending<T>>,
    convert: impl FnOnce(T) -> U + Send + 'static,
) -> Result<Call>
where
    T: 'static,
{
    Ok(Call::new(request.into_future().map(|response| Ok(convert(response?)))))
}

pub fn track<T>(list: &Mutex<Vec<Weak<T>>>, value: &Arc<T>) {
    let mut list = locked(list);
    list.retain(|each| each.strong_count() > 0);
    list.push(Arc::downgrade(value));
}

#[pymethods]
impl Client {
    fn state(&self) -> Result<String> {
        Ok(format!("{:?}", *self.sdk()?.state().borrow()).to_lowercase())
    }

    fn session_id(&self) -> Result<u64> {
        Ok(self.sdk()?.session_id().0)
    }

    fn session_timeout(&self) -> Result<f64> {
        Ok(self.sdk()?.session_timeout().as_secs_f64())
    }

    fn member_id(&self) -> Result<u64> {
        Ok(self.sdk()?.member_id().0)
    }

    fn session_events(&self) -> Result<Stream> {
        let first = Arc::unwrap_or_clone(self.sdk()?);
        let events = first.session_events();
        let later = stream::unfold(first, |client| async move {
            let next = client.wait_for_session().await.ok()?;
            Some((next.session_events(), next))
        });
        let events = events.chain(later.flatten());
        Ok(Stream::new(events.map(|event| Ok(Export(event)))))
    }

    fn ensure_session(&self) -> Result<Call> {
        let (client, session) = (self.sdk()?, self.0.clone());
        self.call(async move { session.client.replace(client.ensure_session().await?).map(|()| NONE) })
    }

    fn close(&self) -> Call {
        self.0.close().map_or_else(Call::done, |closing| Call::new(closing.map(|()| Ok(NONE))))
    }

    fn create(&self, path: &str, data: &[u8], options: CreateOptions) -> Result<Call> {
        let (mode, acl) = options.parse()?;
        request(self.sdk()?.create(path, data.to_vec()).mode(mode).acl(acl), |created| created.path)
    }

    fn ensure_path(&self, path: String) -> Result<Call> {
        let client = self.sdk()?;
        self.call(async move { Ok(client.ensure_path(&path).await.map(|()| NONE)?) })
    }

    fn get(&self, path: &str) -> Result<Call> {
        request(self.sdk()?.get(path), Export)
    }

    fn exists(&self, path: &str) -> Result<Call> {
        request(self.sdk()?.exists(path), |stat| stat.map(Export))
    }

    fn children(&self, path: &str) -> Result<Call> {
        request(self.sdk()?.list(path), |list| list.names().map(String::from).collect::<Vec<_>>())
    }

    fn set(&self, path: &str, data: &[u8], version: Option<i32>) -> Result<Call> {
        request(self.sdk()?.set(path, data.to_vec()).version(version.unwrap_or(-1)), Export)
    }

    fn delete(&self, path: &str, version: Option<i32>, recursive: bool) -> Result<Call> {
        let (client, version) = (self.sdk()?, version.unwrap_or(-1));
        match recursive {
            true => request(client.delete_recursive(path).version(version), |_| NONE),
            false => request(client.delete(path).version(version), |_| NONE),
        }
    }

    fn get_acl(&self, path: &str) -> Result<Call> {
        request(self.sdk()?.acl(path), |(acl, _)| export_all(acl))
    }

    fn set_acl(&self, path: &str, entries: Acl, version: Option<i32>) -> Result<Call> {
        request(self.sdk()?.set_acl(path, acl(entries)?).version(version.unwrap_or(-1)), Export)
    }

    fn commit(&self, operations: Vec<Operation<'_>>) -> PyResult<Call> {
        let client = self.sdk()?;
        let mut transaction = client.transaction();
        for (name, path, arguments) in operations {
            let version = || arguments.extract::<Option<i32>>().map(|version| version.unwrap_or(-1));
            transaction = match name.as_str() {
                "create" => {
                    let (data, options): (PyBackedBytes, CreateOptions) = arguments.extract()?;
                    let (mode, acl) = options.parse()?;
                    transaction.create_with(&path, data.to_vec(), mode, acl)
                }
                "set" => {
                    let (data, version): (PyBackedBytes, Option<i32>) = arguments.extract()?;
                    transaction.set_version(&path, data.to_vec(), version.unwrap_or(-1))
                }
                "delete" => transaction.delete_version(&path, version()?),
                "check" => transaction.check(&path, version()?),
                "ack" => transaction.ack(&*arguments.cast::<Delivery>()?.get().delivery.get()?),
                "guard_absent" => transaction.guard_absent(&path),
                "guard_created" => transaction.guard_created(&path, Zxid(arguments.extract()?)),
                "guard_lease" => transaction.guard_lease(arguments.cast::<Lease>()?.get().lease.get()?),
                "guard_lock" => transaction.guard_lock(&path, Zxid(arguments.extract()?)),
                _ => return Err(Error::bad_arguments(format!("unknown operation {name}")).into()),
            };
        }
        Ok(request(transaction, |committed| export_all(committed.results))?)
    }

    fn watch(&self, path: &str, recursive: bool, since: Option<(u64, Option<u32>)>) -> Result<Call> {
        let (client, session) = (self.sdk()?, self.0.clone());
        let mut watch = client.watch(path).with_value();
        if recursive {
            watch = watch.recursive();
        }
        if let Some((zxid, ordinal)) = since {
            let zxid = Zxid(zxid);
            watch = watch.since(ordinal.map_or(Position::after(zxid), |ordinal| Position { zxid, ordinal }));
        }
        request(watch, |watch| {
            Stream::new(watch.map(move |event| {
                // A watch alone does not keep its session open.
                let _session = &session;
                match event? {
                    WatchEvent::Node(event) => Ok(Export(event)),
                    WatchEvent::Gap(Position { zxid, .. }) => {
                        let error =
                            Rejection::new(ErrorKind::WatchGap, "events were lost: read the nodes again");
                        Err(quorate::Error::Refused { error, zxid })
                    }
                }
            }))
        })
    }

    fn tree_cache(&self, path: String, survive_expiry: bool) -> Result<Call> {
        let (client, session) = (self.sdk()?, self.0.clone());
        self.call(async move {
            let cache = Arc::new(Resource::new(match survive_expiry {
                true => TreeCache::keep_current(&client, path).await?,
                false => TreeCache::start(&client, path).await?,
            }));
            track(&session.caches, &cache);
            Ok(Cache(cache))
        })
    }

    fn lock(&self, path: String, data: &[u8], wait: bool) -> Result<Call> {
        let lock = recipes::Lock::new(&*self.sdk()?, &path).data(data.to_vec());
        self.hold(path, async move {
            let guard = if wait { Some(lock.acquire().await?) } else { lock.try_acquire().await? };
            Ok(guard.map(LockGuard::monitored))
        })
    }

    fn read_lock(&self, path: String, wait: bool) -> Result<Call> {
        let lock = ReadWriteLock::new(&*self.sdk()?, &path);
        self.hold(path, async move {
            let guard = if wait { Some(lock.read().await?) } else { lock.try_read().await? };
            Ok(guard.map(ReadGuard::monitored))
        })
    }

    fn write_lock(&self, path: String, wait: bool) -> Result<Call> {
        let lock = ReadWriteLock::new(&*self.sdk()?, &path);
        self.hold(path, async move {
            let guard = if wait { Some(lock.write().await?) } else { lock.try_write().await? };
            Ok(guard.map(WriteGuard::monitored))
        })
    }

    fn semaphore(&self, path: String, permits: usize, wait: bool) -> Result<Call> {
        let lock = Semaphore::new(&*self.sdk()?, &path, permits);
        self.hold(path, async move {
            let guard = if wait { Some(lock.acquire().await?) } else { lock.try_acquire().await? };
            Ok(guard.map(Permit::monitored))
        })
    }

    fn double_barrier(&self, path: &str, participants: usize) -> Result<Call> {
        let barrier = recipes::DoubleBarrier::new(&*self.sdk()?, path, participants);
        self.call(async move { Ok(DoubleBarrier(Resource::new(barrier.enter().await?))) })
    }

    fn campaign(&self, path: String, value: &[u8]) -> Result<Call> {
        let (election, value) = (Election::new(&*self.sdk()?, &path), value.to_vec());
        self.hold(path, async move { Ok(Some(election.campaign(value).await?.monitored())) })
    }

    fn keep_campaigning(&self, path: String, value: &[u8], has_led: bool) -> Result<Call> {
        let (election, value) = (Election::new(&*self.sdk()?, &path), value.to_vec());
        self.hold(path, async move { Ok(Some(election.keep_campaigning(value, has_led).await?.monitored())) })
    }

    fn keep_ephemeral(&self, path: String, data: &[u8]) -> Result<Call> {
        let (client, data) = (self.sdk()?, data.to_vec());
        self.call(async move { Ok(KeptNode(Resource::new(client.keep_ephemeral(&path, data).await?))) })
    }

    fn leader(&self, path: &str) -> Result<Call> {
        let election = Election::new(&*self.sdk()?, path);
        self.call(async move { Ok(election.leader().await?.map(Export)) })
    }

    fn watch_leader(&self, path: &str) -> Result<Call> {
        let election = Election::new(&*self.sdk()?, path);
        self.call(async move {
            Ok(Stream::new(stream::unfold(election.observe().await?, |mut observer| async move {
                Some((observer.changed().await.map(|leader| leader.map(Export)), observer))
            })))
        })
    }

    fn register(&self, service: String, instance: NewInstance) -> Result<Call> {
        let (registry, session) = (self.sdk()?.registry(), self.0.clone());
        let instance = Instance::try_from(instance)?;
        let mut checks = TtlChecks::new();
        for check in instance.checks().into_iter().filter(|check| matches!(check.probe, Probe::Ttl { .. })) {
            let reporter = registry.ttl_check(&service, &instance.id, &check.id)?;
            checks.insert(check.id, Arc::new(reporter.into()));
        }
        self.call(async move {
            // A task finishes even if the call is cancelled. Its result is then dropped, which deregisters.
            let task = tokio::spawn(async move { registry.keep_registered(&service, instance).await });
            let registration = Arc::new(Resource::new(task.await.unwrap_or(Err(quorate::Error::Closed))?));
            let mut registrations = locked(&session.registrations);
            registrations.retain(|each| each.get().is_ok());
            registrations.push(registration.clone());
            Ok(Registration(registration, Arc::downgrade(&session), ProcessLocal::new(checks)))
        })
    }

    fn follow(&self, service: &str, zone: &str) -> Result<Call> {
        let (builder, session) = (balance::Builder::new(&*self.sdk()?, service).zone(zone), self.0.clone());
        self.call(async move {
            let resolver = Arc::new(Resource::new(builder.resolver().await?));
            track(&session.services, &resolver);
            Ok(Service(resolver))
        })
    }
}
