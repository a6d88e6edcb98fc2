//! `quorate auth`: checks a credential and prints the authenticated identities.

use clap::Args;

use crate::context::Context;
use crate::failure::Outcome;
use crate::output::table::{Cell, Table};
use crate::values::AuthArgument;

/// Check a credential and print the connection's authenticated identities.
///
/// Use the printed identities in ACL entries. In `quorate shell`, later commands also use the credential.
/// Outside the shell, pass the credential to each command with --auth.
#[derive(Args, Debug)]
pub struct AuthArguments {
    /// The credential, for example digest:alice:secret. If omitted, print the current identities.
    #[arg(value_name = "SCHEME:CREDENTIAL")]
    credential: Option<AuthArgument>,
}

pub async fn run(arguments: AuthArguments, context: &mut Context) -> Outcome {
    let client = context.session().await?;
    if let Some(auth) = arguments.credential {
        context.add_credential(auth).await?;
    }
    let identities = client.identities().await?;
    context.output.show_field("identities", &identities, |style| {
        let mut table = Table::new(&["SCHEME", "ID"]);
        for identity in &identities {
            table.row(vec![Cell::text(&identity.scheme), Cell::text(&identity.id)]);
        }
        table.render(style)
    })
}
