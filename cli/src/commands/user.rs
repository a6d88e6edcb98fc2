//! `quorate user`: manages user accounts.

use std::io::{self, IsTerminal, Write};

use clap::{Args, Subcommand};
use quorate_core::access::accounts::check_name;
use quorate_core::id::Timestamp;
use quorate_proto::v1;

use crate::api::{AccessClient, Call};
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::output::human::{now_ms, time};
use crate::output::table::{Cell, Table};
use crate::values::Secret;

/// Manage user accounts.
///
/// A user authenticates with --auth user:NAME:PASSWORD. Roles and ACLs refer to the user as user:NAME.
/// Passwords are read from the terminal, or from the first line of standard input.
#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// List the users.
    List,
    /// Add a user.
    Add(Name),
    /// Change a user's password, and disconnect the clients that use the old one. Users may change their own.
    Passwd(Name),
    /// Remove a user with its roles, and disconnect the user's clients.
    Remove(Name),
}

#[derive(Args, Debug)]
pub struct Name {
    /// Name of the user.
    #[arg(value_parser = Secret(account_name))]
    name: String,
    /// Catches a password, which clap's own error for a surplus argument would print.
    #[arg(hide = true, value_parser = Secret(surplus))]
    surplus: Vec<String>,
}

fn surplus(_: &str) -> Result<String, String> {
    Err("only a name is expected; a password is read from the terminal or from standard input".into())
}

pub(super) fn account_name(text: &str) -> Result<String, String> {
    check_name(text).map(|()| text.into()).map_err(|error| error.detail)
}

pub async fn run(command: UserCommand, context: &mut Context) -> Outcome {
    let (user, verb, response) = match command {
        UserCommand::List => return list(context).await,
        UserCommand::Add(Name { name, .. }) => {
            let request = v1::UserPasswordRequest { name: name.clone(), password: read_password()?.into() };
            let added = context.api.call(Call::Write, AccessClient::add_user, &request);
            (name, "added", added.await?)
        }
        UserCommand::Passwd(Name { name, .. }) => {
            let request = v1::UserPasswordRequest { name: name.clone(), password: read_password()?.into() };
            let changed = context.api.call(Call::Write, AccessClient::change_password, &request);
            (name, "changed the password of", changed.await?)
        }
        UserCommand::Remove(Name { name, .. }) => {
            let request = v1::RemoveUserRequest { name: name.clone() };
            let removed = context.api.call(Call::Write, AccessClient::remove_user, &request).await?;
            (name, "removed", removed)
        }
    };
    let document = serde_json::json!({ "user": user, "zxid": response.zxid });
    context.output.show(&document, |_| format!("{verb} user:{user}"))
}

async fn list(context: &mut Context) -> Outcome {
    let response = context.api.call(Call::Read, AccessClient::list_users, &v1::ListUsersRequest {}).await?;
    context.output.show_field("users", &response.users, |style| {
        let mut table = Table::new(&["NAME", "PASSWORD SET"]);
        for user in &response.users {
            table.row(vec![Cell::text(&user.name), Cell::text(time(Timestamp(user.changed_ms), now_ms()))]);
        }
        table.render(style)
    })
}

/// Reads a new password from the terminal or standard input. Passwords are not accepted as command-line
/// arguments, which other users of the machine can see.
fn read_password() -> Outcome<String> {
    if !io::stdin().is_terminal() {
        return read_line();
    }
    let password = prompt("New password: ")?;
    match prompt("Repeat the password: ")? == password {
        true => Ok(password),
        false => Err(Failure::usage("the passwords differ")),
    }
}

/// Reads a line from the terminal without echoing it.
fn prompt(text: &str) -> Outcome<String> {
    use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
    let visible = tcgetattr(io::stdin()).map_err(io::Error::from)?;
    let mut hidden = visible.clone();
    hidden.local_modes.remove(LocalModes::ECHO);
    hidden.local_modes.insert(LocalModes::ECHONL);
    tcsetattr(io::stdin(), OptionalActions::Flush, &hidden).map_err(io::Error::from)?;
    let line = write!(io::stderr(), "{text}").map_err(Failure::from).and_then(|()| read_line());
    tcsetattr(io::stdin(), OptionalActions::Now, &visible).map_err(io::Error::from)?;
    line
}

fn read_line() -> Outcome<String> {
    let mut line = String::new();
    crate::values::stdin()?.read_line(&mut line)?;
    Ok(line.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']).into())
}
