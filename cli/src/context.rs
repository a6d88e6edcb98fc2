//! State shared by all commands: the cluster connection, the output, and a lazily opened session.

use std::path::Path;
use std::time::{Duration, Instant};

use quorate::Chroot;
use quorate::{Client, ClientBuilder};

use crate::api::{Api, with_call_options};
use crate::arguments::{DEFAULT_ENDPOINTS, GlobalArguments, TlsArguments};
use crate::failure::{Failure, Outcome};
use crate::output::Output;
use crate::values::AuthArgument;

/// The execution context of a command.
#[derive(Debug)]
pub struct Context {
    pub api: Api,
    pub output: Output,
    /// The chroot at the end of the endpoints.
    pub chroot: Chroot,
    /// Whether commands run in `quorate shell`, where the session and its ephemeral nodes outlive each
    /// command.
    pub is_shell: bool,
    global: GlobalArguments,
    session: Option<Client>,
}

impl Context {
    pub fn new(global: &GlobalArguments) -> Outcome<Context> {
        let api = Api::new(global)?;
        Ok(Context {
            chroot: api.chroot.clone(),
            api,
            output: Output::new(global.output),
            is_shell: false,
            global: global.clone(),
            session: None,
        })
    }

    /// Returns a context with the same options and separate connections, for concurrent work.
    pub fn duplicate(&self) -> Outcome<Context> {
        self.preferring(None)
    }

    /// Like [`Context::duplicate`], but a member's admin `socket` takes the place of the default endpoints.
    pub fn preferring(&self, socket: Option<&Path>) -> Outcome<Context> {
        let mut global = self.global.clone();
        if let Some(socket) = socket.filter(|_| global.endpoints.join(",") == DEFAULT_ENDPOINTS) {
            global.endpoints = vec![format!("unix:{}", socket.display())];
        }
        let mut context = Context::new(&global)?;
        context.api.chroot = self.api.chroot.clone();
        Ok(context)
    }

    /// Returns whether `--gzip` or `--zstd` is set.
    pub fn is_compressed(&self) -> bool {
        self.global.gzip || self.global.zstd
    }

    /// Returns the cluster's name in config.toml if `--cluster` has selected it, and otherwise its first endpoint.
    pub fn cluster_label(&self) -> &str {
        self.global.cluster.as_ref().or(self.global.endpoints.first()).map_or("", String::as_str)
    }

    /// Returns whether an option has chosen the cluster.
    pub fn is_cluster_chosen(&self) -> bool {
        self.global.is_cluster_chosen
    }

    /// Returns the TLS options.
    pub fn tls(&self) -> &TlsArguments {
        &self.global.tls
    }

    /// Returns the environment variables for a child process. The result holds the variables in `own`,
    /// followed by those that connect the child to the same cluster.
    pub fn child_environment(&self, own: &[(&'static str, String)]) -> Vec<(&'static str, String)> {
        [own, self.global.child_environment.as_slice()].concat()
    }

    /// Returns the value of `--timeout`.
    pub fn timeout(&self) -> Duration {
        self.global.timeout
    }

    /// Authenticates the open session, if any, with an additional credential. All later requests and sessions
    /// of this context use the credential too.
    pub async fn add_credential(&mut self, auth: AuthArgument) -> Outcome {
        // Authenticate first, so that a rejected credential is not sent with every later call.
        if let Some(client) = &self.session {
            let authenticated = client.auth(auth.0.scheme(), auth.0.secret().to_vec()).await;
            authenticated.map_err(|error| Failure::from_client(&error, auth.0.scheme()))?;
        }
        self.api.admin.add_credential(auth.0.clone());
        self.global.auth.push(auth);
        Ok(())
    }

    /// Returns the shared session, opening a new one if there is none or the previous one has ended. The
    /// session is closed when the process exits. It has no chroot, because different commands share it.
    pub async fn session(&mut self) -> Outcome<Client> {
        if let Some(client) = self.session.as_ref().filter(|client| !client.state().borrow().is_over()) {
            return Ok(client.clone());
        }
        let client = self.open_session(|builder| builder.chroot("/")).await?;
        self.session = Some(client.clone());
        Ok(client)
    }

    /// Opens a separate session that the caller owns.
    pub async fn open_session(
        &mut self,
        configure: impl FnOnce(ClientBuilder) -> ClientBuilder,
    ) -> Outcome<Client> {
        // Check reachability first, because that gives a better error message when no member responds.
        let started = Instant::now();
        self.duplicate()?.api.admin.check_reachable().await?;
        let time_left = self.global.timeout.saturating_sub(started.elapsed()).max(self.global.timeout / 4);
        let builder = with_call_options(
            configure(self.api.builder().chroot(self.api.path("/")).connect_timeout(time_left)),
            &self.global,
        );
        match builder.connect().await {
            // Each command decides what the end of its session means.
            Ok(client) => Ok(client.pinned()),
            Err(quorate::Error::Connect(cause)) => {
                Err(Failure::unavailable(format!("no member accepted a session: {cause}"))
                    .with_hint("`quorate cluster status` shows which members run"))
            }
            Err(error) => Err(Failure::from_client(&error, "")),
        }
    }

    /// Closes the shared session instead of letting it expire.
    pub async fn close(&mut self) {
        if let Some(client) = self.session.take() {
            // Ignore errors: if the cluster is unreachable, the session expires by itself after its timeout.
            let _ = tokio::time::timeout(Duration::from_secs(2), client.close()).await;
        }
    }
}
