//! Manages the access policy, users and tokens, which are stored as nodes in the replicated tree.
//!
//! Each write carries the caller's identities, so that the state machine can check for the admin role and the
//! audit log can name the caller. Reads are not authorized here: the API handlers that call this module must
//! do that.

use std::sync::Arc;

use bytes::Bytes;
use quorate_core::access::accounts::{self, TOKENS, Token, USERS};
use quorate_core::access::acl::{AclEntry, Identity};
use quorate_core::access::policy::{self, Policy};
use quorate_core::access::roles::{self, Line, Role};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{Timestamp, Zxid};
use quorate_core::operations::command::{Create, MultiOperation, Operation};
use quorate_core::operations::reply::{Child, ReadResult, children_or_empty};
use quorate_core::operations::request::{ChildFields, Consistency, ReadRequest};
use quorate_core::registry::names::check_range;
use quorate_core::tree::znode::CreateMode;

use quorate_coordination::Coordinator;
use quorate_runtime::environment::Environment;

/// The shortest and the longest password, in bytes.
pub const PASSWORD_BYTES: [u64; 2] = [8, 1024];
/// The shortest and the longest lifetime of a token, in milliseconds.
const TOKEN_TTL_MS: [u64; 2] = [1000, 3650 * 86_400_000];

/// Manages the access policy, users and tokens. Cheap to clone.
#[derive(Clone, Debug)]
pub struct AccessAdmin {
    coordinator: Coordinator,
    environment: Environment,
    /// This member's security settings, as lines of quorate.toml.
    pub member_settings: Arc<[String]>,
    /// Whether this member's configuration sets `default_access = "deny"`.
    pub is_deny_configured: bool,
}

impl AccessAdmin {
    /// Creates the handle.
    pub fn new(
        coordinator: Coordinator,
        environment: Environment,
        member_settings: Arc<[String]>,
        is_deny_configured: bool,
    ) -> AccessAdmin {
        AccessAdmin { coordinator, environment, member_settings, is_deny_configured }
    }

    /// Applies `edit` to the access policy, and returns the new policy. Retries if the policy changes
    /// concurrently.
    ///
    /// # Errors
    /// Returns any error from `edit`. Fails with `BadArguments` if the new policy would allow access by
    /// default although this member's configuration sets `default_access = "deny"`.
    pub async fn set_policy(
        &self,
        caller: &[Identity],
        edit: impl Fn(&mut Policy) -> Result<(), Error>,
    ) -> Result<Policy, Error> {
        loop {
            self.require_admin(caller).await?;
            let exists = ReadRequest::Exists { path: policy::PATH.into(), watch: None };
            // Read the version first. If the policy changes in between, the write then fails and is retried.
            let stored = self.coordinator.system().read_as_superuser(&exists);
            let mut policy = self.coordinator.authorizer().access().policy();
            edit(&mut policy)?;
            if self.is_deny_configured && !policy.denies_by_default {
                let detail = "default_access: cannot be changed while the configuration sets it; remove \
                     default_access = \"deny\" from the members' configuration first";
                return Err(Error::bad_arguments(detail));
            }
            let (path, data) = (policy::PATH.to_owned(), policy.to_string());
            let written = match stored {
                Ok(ReadResult::Exists(stat)) => {
                    self.write(
                        caller,
                        Operation::SetData { path, data: Some(data.into()), version: stat.version },
                    )
                    .await
                }
                _ => self.create(caller, path, data, CreateMode::Persistent).await,
            };
            match written {
                Err(error) if matches!(error.kind, ErrorKind::BadVersion | ErrorKind::NodeExists) => {}
                written => return written.map(|_| policy),
            }
        }
    }

    /// Adds a user.
    ///
    /// # Errors
    /// `BadArguments` for an invalid name or password; `NodeExists` if the user exists.
    pub async fn add_user(&self, caller: &[Identity], name: &str, password: &[u8]) -> Result<Zxid, Error> {
        let path = user_path(name)?;
        self.require_admin(caller).await?;
        let hash = self.hash(password).await?;
        self.create(caller, path, hash, CreateMode::Persistent).await.map_err(about("user", name))
    }

    /// Changes a user's password.
    ///
    /// # Errors
    /// `BadArguments` for an invalid name or password; `NoNode` if there is no such user.
    pub async fn change_password(
        &self,
        caller: &[Identity],
        name: &str,
        password: &[u8],
    ) -> Result<Zxid, Error> {
        let path = user_path(name)?;
        self.require_admin(caller).await?;
        let data = Some(self.hash(password).await?.into());
        // A caller whose own password was changed in the meantime must not undo that.
        self.coordinator.authorizer().check_credentials(caller)?;
        self.write(caller, Operation::SetData { path, data, version: -1 }).await.map_err(about("user", name))
    }

    /// Removes a user together with its roles, which a later user of the same name would otherwise get.
    ///
    /// # Errors
    /// `NoNode` if there is no such user.
    pub async fn remove_user(&self, caller: &[Identity], name: &str) -> Result<Zxid, Error> {
        let delete = MultiOperation::Delete { path: user_path(name)?, version: -1 };
        let grant = Line::Holder(Identity { scheme: accounts::USER.into(), id: name.into() });
        loop {
            self.require_admin(caller).await?;
            let mut roles = self.list(roles::ROOT).await?;
            // The caller may be removing itself, and needs the role admin for each earlier operation.
            roles.sort_by_key(|role| role.name == Role::Admin.name());
            let revocations = roles.into_iter().filter_map(|role| without_line(role, &grant));
            let operation = Operation::Multi([delete.clone()].into_iter().chain(revocations).collect());
            // `write` would reject the transaction, because for clients each deletion of an account must stand alone.
            let writes = self.coordinator.writes();
            let reply = writes.call(writes.next_ticket(), caller.to_vec(), operation, None, None).await?;
            match reply.result {
                Ok(_) => return Ok(reply.zxid),
                // A role has changed meanwhile.
                Err(error) if error.kind == ErrorKind::BadVersion => {}
                Err(error) => return Err(about("user", name)(Error { operation: None, ..error })),
            }
        }
    }

    /// Returns each user's name, and the time at which the user's password was set.
    ///
    /// # Errors
    /// Fails with `Unavailable` if this member cannot reach a quorum.
    pub async fn users(&self) -> Result<Vec<(String, Timestamp)>, Error> {
        let users = self.list(USERS).await?.into_iter();
        Ok(users.filter_map(|child| Some((child.name, child.stat?.mtime))).collect())
    }

    /// Creates a bearer token. Returns its id, the secret text that a client presents, and its metadata
    /// (name, expiry and hash). The metadata is stored in a TTL node that expires together with the token.
    ///
    /// # Errors
    /// Fails with `BadArguments` if the name or the lifetime is invalid.
    pub async fn create_token(
        &self,
        caller: &[Identity],
        name: &str,
        ttl_ms: u64,
    ) -> Result<(String, String, Token), Error> {
        accounts::check_name(name)?;
        check_range("ttl_ms", ttl_ms, TOKEN_TTL_MS[0], TOKEN_TTL_MS[1])?;
        self.require_admin(caller).await?;
        let ttl_ms = ttl_ms.cast_signed();
        let expiry = Timestamp(self.coordinator.view().time_of_day().0 + ttl_ms);
        let (id, text, token) =
            Token::issue(name, expiry, self.environment.random_u64(), self.environment.entropy());
        self.create(caller, format!("{TOKENS}/{id}"), token.encode(), CreateMode::Ttl { ttl_ms }).await?;
        Ok((id, text, token))
    }

    /// Revokes a token.
    ///
    /// # Errors
    /// `BadArguments` for an invalid id; `NoNode` if there is no such token.
    pub async fn revoke_token(&self, caller: &[Identity], id: &str) -> Result<Zxid, Error> {
        if id.len() != 16 || !id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(Error::bad_arguments("id: must be 16 hexadecimal digits"));
        }
        let delete = Operation::Delete { path: format!("{TOKENS}/{id}"), version: -1 };
        self.write(caller, delete).await.map_err(about("token", id))
    }

    /// Returns the tokens that have not expired, with their ids.
    ///
    /// # Errors
    /// Fails with `Unavailable` if this member cannot reach a quorum.
    pub async fn tokens(&self) -> Result<Vec<(String, Token)>, Error> {
        let stored = self.list(TOKENS).await?.into_iter();
        let now = self.coordinator.view().time_of_day();
        let tokens = stored.filter_map(|child| Some((child.name, Token::decode(&child.data?)?)));
        Ok(tokens.filter(|(_, token)| now < token.expiry).collect())
    }

    /// Waits until this member has applied all committed writes, and checks that `caller` has the admin role.
    async fn require_admin(&self, caller: &[Identity]) -> Result<(), Error> {
        self.coordinator.reads().wait_fresh(Consistency::Linearizable).await?;
        match self.coordinator.view().with_state(|state| state.has_role(caller, Role::Admin)) {
            true => Ok(()),
            false => Err(needs_admin()),
        }
    }

    async fn hash(&self, password: &[u8]) -> Result<String, Error> {
        check_range("the password's length", password.len() as u64, PASSWORD_BYTES[0], PASSWORD_BYTES[1])?;
        self.coordinator.authorizer().passwords().hash(password, self.environment.entropy()).await
    }

    /// Creates a node, and its ancestors if they are missing.
    pub(crate) async fn create(
        &self,
        caller: &[Identity],
        path: String,
        data: String,
        mode: CreateMode,
    ) -> Result<Zxid, Error> {
        let is_missing = |path: &&str| {
            self.coordinator
                .system()
                .read_as_superuser(&ReadRequest::Exists { path: (*path).into(), watch: None })
                .is_err()
        };
        let ancestors = path.match_indices('/').skip(1).map(|(end, _)| &path[..end]).filter(is_missing);
        let missing: Vec<_> =
            ancestors.map(|ancestor| (ancestor.to_owned(), CreateMode::Persistent)).collect();
        self.coordinator.writes().create_missing_nodes(missing, caller).await?;
        let create = Create { path, data: Some(Bytes::from(data)), acl: AclEntry::open(), mode };
        self.write(caller, Operation::Create(create)).await
    }

    async fn write(&self, caller: &[Identity], operation: Operation) -> Result<Zxid, Error> {
        let reply = self.coordinator.writes().write(caller.to_vec(), operation, None).await?;
        match reply.result {
            Ok(_) => Ok(reply.zxid),
            Err(error) if error.kind == ErrorKind::NoAuth => Err(needs_admin()),
            Err(error) => Err(error),
        }
    }

    async fn list(&self, parent: &str) -> Result<Vec<Child>, Error> {
        self.coordinator.reads().wait_fresh(Consistency::Linearizable).await?;
        let list = ReadRequest::list(parent, ChildFields::ALL);
        children_or_empty(self.coordinator.system().read_as_superuser(&list))
    }
}

fn user_path(name: &str) -> Result<String, Error> {
    accounts::check_name(name).map(|()| format!("{USERS}/{name}"))
}

fn needs_admin() -> Error {
    Error::new(
        ErrorKind::NoAuth,
        "this operation needs the role admin; to grant it, run: quorate role grant admin SCHEME:ID",
    )
}

/// Returns a function that rewrites `NoNode` and `NodeExists` errors to name the user or token instead of the
/// node that stores it.
fn about(kind: &str, name: &str) -> impl FnOnce(Error) -> Error {
    move |error| match error.kind {
        ErrorKind::NoNode | ErrorKind::NodeExists => Error::new(error.kind, format!("{kind} {name}")),
        _ => error,
    }
}

/// Returns the write that removes `line` from a role, or `None` if the role lacks it. Comments stay.
fn without_line(role: Child, line: &Line) -> Option<MultiOperation> {
    let text = String::from_utf8_lossy(role.data.as_deref()?);
    let (removed, kept): (Vec<_>, Vec<_>) =
        text.lines().partition(|own| own.trim().parse().as_ref() == Ok(line));
    let path = format!("{}/{}", roles::ROOT, role.name);
    let data = Some(kept.join("\n").into());
    (!removed.is_empty()).then_some(MultiOperation::SetData { path, data, version: role.stat?.version })
}
