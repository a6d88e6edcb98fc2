//! `quorate token`: manages bearer tokens.

use std::time::Duration;

use clap::Subcommand;
use quorate_core::access::accounts::Token;
use quorate_core::id::Timestamp;
use quorate_proto::v1;
use serde::Serialize;

use super::user::account_name;
use crate::api::{AccessClient, Call};
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::output::style::Style;
use crate::output::table::{Cell, Table};
use crate::values::{Secret, parse_duration};

/// Manage bearer tokens, for clients without certificates.
///
/// A client authenticates with --auth token:TOKEN or the header `authorization: Bearer TOKEN`. Roles and ACLs
/// refer to that client as token:NAME, where NAME is the token's name.
#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// List the tokens that have not expired.
    List,
    /// Create a token and print it. It cannot be shown again.
    Create {
        /// Name of the token. To rotate a token, create another one with the same name.
        #[arg(value_parser = Secret(account_name))]
        name: String,
        /// How long the token is valid.
        #[arg(long, value_name = "DURATION", default_value = "30d", value_parser = parse_duration)]
        ttl: Duration,
    },
    /// Revoke tokens, and disconnect their clients.
    Revoke {
        /// The token to revoke: its secret value, its id, or its name. A name revokes all tokens with that
        /// name.
        #[arg(value_name = "ID|NAME")]
        token: String,
    },
}

#[derive(Debug, Serialize)]
struct TokenJson {
    id: String,
    name: String,
    expires_ms: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<String>,
}

impl From<v1::TokenInfo> for TokenJson {
    fn from(v1::TokenInfo { id, name, expires_ms }: v1::TokenInfo) -> TokenJson {
        TokenJson { id, name, expires_ms, token: None }
    }
}

pub async fn run(command: TokenCommand, context: &mut Context) -> Outcome {
    match command {
        TokenCommand::List => {
            let tokens = list(context).await?;
            context.output.show_field("tokens", &tokens, |style| table(style, &tokens))
        }
        TokenCommand::Create { name, ttl } => {
            let request =
                v1::CreateTokenRequest { name, ttl_ms: u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX) };
            let v1::CreateTokenResponse { info, token } =
                context.api.call(Call::Write, AccessClient::create_token, &request).await?;
            let document = TokenJson { token: Some(token.clone()), ..info.unwrap_or_default().into() };
            let TokenJson { id, name, expires_ms, .. } = &document;
            context
                .output
                .note(&format!("token:{name}, id {id}, expires {} UTC", Timestamp(*expires_ms).in_utc()));
            context.output.show(&document, |_| token)
        }
        TokenCommand::Revoke { token } => {
            let token = token.trim().trim_start_matches("token:");
            let id_or_name = Token::id_in(token.as_bytes()).unwrap_or(token);
            let mut tokens = list(context).await?;
            tokens.retain(|known| known.id == id_or_name || known.name == id_or_name);
            if tokens.is_empty() {
                return Err(Failure::not_found("no token has this id or name; see `quorate token list`"));
            }
            for known in &tokens {
                let request = v1::RevokeTokenRequest { id: known.id.clone() };
                context.api.call(Call::Write, AccessClient::revoke_token, &request).await?;
            }
            context
                .output
                .show_field("tokens", &tokens, |style| format!("revoked:\n{}", table(style, &tokens)))
        }
    }
}

async fn list(context: &mut Context) -> Outcome<Vec<TokenJson>> {
    let response = context.api.call(Call::Read, AccessClient::list_tokens, &v1::ListTokensRequest {}).await?;
    let mut tokens: Vec<TokenJson> = response.tokens.into_iter().map(Into::into).collect();
    tokens.sort_by(|one, other| (&one.name, one.expires_ms).cmp(&(&other.name, other.expires_ms)));
    Ok(tokens)
}

fn table(style: &Style, tokens: &[TokenJson]) -> String {
    let mut table = Table::new(&["ID", "NAME", "EXPIRES (UTC)"]);
    for token in tokens {
        table.row(vec![
            Cell::text(&token.id),
            Cell::text(&token.name),
            Cell::text(Timestamp(token.expires_ms).in_utc()),
        ]);
    }
    table.render(style)
}
