//! What every command gets: the connection to the cluster, the output, and a session, opened on first use.

use std::time::{Duration, Instant};

use quorate::{Client, ClientBuilder};

use crate::api::Api;
use crate::arguments::{GlobalArguments, TlsArguments};
use crate::failure::{Failure, Outcome};
use crate::output::Output;
use crate::values::AuthArgument;

/// See the file's comment.
#[derive(Debug)]
pub struct Context {
    pub api: Api,
    pub output: Output,
    /// Whether more commands follow. Then ephemeral nodes outlive their command.
    pub is_shell: bool,
    global: GlobalArguments,
    session: Option<Client>,
}

impl Context {
    pub fn new(global: &GlobalArguments) -> Outcome<Context> {
        Ok(Context {
            api: Api::new(global)?,
            output: Output::new(global.output),
            is_shell: false,
            global: global.clone(),
            session: None,
        })
    }

    /// The same with connections of its own, for what goes on at the same time.
    pub fn another(&self) -> Outcome<Context> {
        Context::new(&self.global)
    }

    /// The files for encrypted connections.
    pub fn tls(&self) -> &TlsArguments {
        &self.global.tls
    }

    /// How long to keep trying.
    pub fn timeout(&self) -> Duration {
        self.global.timeout
    }

    /// Uses this credential for later commands of a shell too, in a new session.
    pub async fn add_credential(&mut self, auth: AuthArgument) -> Outcome {
        // One that is refused must not go along with all later calls.
        if let Some(client) = &self.session {
            let proved = client.auth(&auth.scheme, auth.credential.clone()).await;
            proved.map_err(|error| Failure::from_client(&error, &auth.scheme))?;
        }
        self.api.add_credential(&auth);
        self.global.auth.push(auth);
        Ok(())
    }

    /// The session: the same one for all that ask. It ends with the process.
    pub async fn session(&mut self) -> Outcome<Client> {
        if let Some(client) = self.session.as_ref().filter(|client| !client.state().borrow().is_over()) {
            return Ok(client.clone());
        }
        let client = self.open_session(|builder| builder).await?;
        self.session = Some(client.clone());
        Ok(client)
    }

    /// A session of one's own.
    pub async fn open_session(
        &mut self,
        configure: impl FnOnce(ClientBuilder) -> ClientBuilder,
    ) -> Outcome<Client> {
        // This has the better message if no member responds at all.
        let started = Instant::now();
        self.another()?.api.reach().await?;
        let time_left = self.global.timeout.saturating_sub(started.elapsed()).max(self.global.timeout / 4);
        let mut builder = configure(self.api.builder().connect_timeout(time_left));
        if self.global.zstd {
            builder = builder.zstd();
        } else if self.global.gzip {
            builder = builder.gzip();
        }
        for auth in &self.global.auth {
            builder = builder.auth(&auth.scheme, auth.credential.clone());
        }
        match builder.connect().await {
            Ok(client) => Ok(client),
            Err(quorate::Error::Connect(why)) => {
                Err(Failure::unavailable(format!("no member accepted a session: {why}"))
                    .with_hint("`quorate cluster status` shows which members run"))
            }
            Err(error) => Err(Failure::from_client(&error, "")),
        }
    }

    /// Ends the session now rather than by its timeout.
    pub async fn close(&mut self) {
        if let Some(client) = self.session.take() {
            // If it cannot be told now, it ends by its timeout.
            let _ = tokio::time::timeout(Duration::from_secs(2), client.close()).await;
        }
    }
}
