//! Applies writes that have a request id at most once, using the [request table](crate::sessions::request_table).

use super::{CommandOutcome, Executed, State};
use crate::access::roles::Role;
use crate::codec;
use crate::error::{Error, ErrorKind};
use crate::operations::command::{Command, EntryHeader, Operation, RequestId};
use crate::operations::reply::WriteReply;
use crate::sessions::request_table::{CachedRequest, Owner};

impl State {
    /// Returns whether a request id is older than the deduplication window.
    pub fn is_request_expired(&self, request: &RequestId) -> bool {
        request.issued < self.requests.floor
    }

    /// Returns whether a write with this id has been applied, so that a retry gets its response.
    pub fn has_request(&self, request: &RequestId) -> bool {
        self.requests.get(request).is_some()
    }

    /// Applies a write with a request id at most once within the deduplication window. Returns `Err` with the
    /// outcome to report if the write was not executed, for example because it is a retry.
    pub(super) fn apply_request(
        &mut self,
        header: &EntryHeader,
        command: &Command,
        request: &RequestId,
    ) -> Result<Executed, CommandOutcome> {
        if let Some(known) = self.requests.get(request) {
            return Err(CommandOutcome::Repeat(codec::reply::decode_for(&command.operation, &known.reply)));
        }
        let owner = self.cluster_version().shares_request_table().then(|| Owner::of(&command.identities));
        self.admit_request(command, request, owner).map_err(CommandOutcome::Stale)?;
        let executed = self.execute(header, command);
        let entry = self.request_entry(&executed.reply, owner);
        while let Some(id) = self.requests.reply_to_drop(&entry, self.settings.request_table_bytes) {
            self.drop_reply(&id);
        }
        self.cache_request(request, entry);
        Ok(executed)
    }

    /// Checks that a write with a new request id may be executed: for example, that the id is within the
    /// deduplication window and that the table has space. An error from this check is not cached for retries.
    fn admit_request(
        &self,
        command: &Command,
        request: &RequestId,
        owner: Option<Owner>,
    ) -> Result<(), Error> {
        if self.is_request_expired(request) {
            return Err(Error::new(
                ErrorKind::OutcomeUnknown,
                "the request id is older than the deduplication window, so an earlier attempt may \
                 have been applied",
            ));
        }
        if request.issued.0 > self.time.0.saturating_add(self.settings.request_window_ms.max(0)) {
            return Err(Error::bad_arguments("the request id was issued in the future"));
        }
        self.check_request_space(command, owner)?;
        // Do not cache a retryable error, or the client's retry would get the same error back.
        match &command.operation {
            Operation::Rejected(error) if error.kind.is_retryable() => Err(error.clone()),
            operation @ Operation::OpenSession { .. } => {
                self.check_imports(operation, &command.identities)?;
                self.check_session_budget(&command.identities)
            }
            operation => self.check_imports(operation, &command.identities),
        }
    }

    fn check_request_space(&self, command: &Command, owner: Option<Owner>) -> Result<(), Error> {
        let opens_lease = matches!(command.operation, Operation::OpenSession { .. })
            && self.cluster_version().reserves_ids_for_leases();
        let bytes_max = self.settings.request_table_bytes;
        let detail = match owner {
            None if self.requests.bytes() < bytes_max => return Ok(()),
            None => "the table of request ids is full",
            Some(owner) if self.requests.admits(owner, bytes_max) => return Ok(()),
            Some(owner) if opens_lease && self.requests.admits_lease(owner, bytes_max) => return Ok(()),
            Some(owner)
                if self.requests.admits_admin(owner, bytes_max)
                    && self.has_role(&command.identities, Role::Admin) =>
            {
                return Ok(());
            }
            Some(_) => {
                "this client has too many recent writes with request ids and has used its share of \
                 the deduplication table; retry later, or write in a session"
            }
        };
        Err(Error::new(ErrorKind::Overloaded, detail))
    }

    fn request_entry(&self, reply: &WriteReply, owner: Option<Owner>) -> CachedRequest {
        let mut encoded = Vec::with_capacity(128);
        codec::reply::encode(reply, &mut encoded);
        if let Some(owner) = owner {
            owner.encode(&mut encoded);
        }
        CachedRequest { reply: encoded.into(), owner, mark: self.journal.mark }
    }

    /// Frees space in the deduplication table by replacing the cached reply to request `id` with a short
    /// error. If the write succeeded, a retry gets `OutcomeUnknown` with a text that says so. If it failed, a
    /// retry gets the original error without its detail text.
    fn drop_reply(&mut self, id: &RequestId) {
        let Some(old) = self.requests.get(id) else { return };
        let WriteReply { zxid, result } = codec::reply::decode(&old.reply);
        let error = match result {
            Ok(_) => {
                let detail =
                    format!("the write succeeded at zxid {zxid}, but its response is no longer retained");
                Error::new(ErrorKind::OutcomeUnknown, detail)
            }
            Err(error) => Error { detail: String::new(), ..error },
        };
        let entry = self.request_entry(&WriteReply { zxid, result: Err(error) }, old.owner);
        self.replace_request(id, entry);
    }
}
