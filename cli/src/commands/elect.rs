//! `quorate elect`: runs a command while holding the leadership of an election.

use clap::Args;
use quorate::recipes::Election;

use super::lock::{RunArguments, close, contend, loss};
use crate::child;
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::values::parse_node_path;

/// Campaign in a leader election and run a command while leader.
///
/// Waits to be elected, then runs the command with the fencing token in QUORATE_FENCING_TOKEN. When the
/// command exits, quorate resigns and returns the command's exit code. If the cluster becomes unreachable,
/// quorate terminates the command's process group before another candidate can become leader, and exits with
/// code 5. The same happens if the leadership is lost. See `quorate lock --help` for details.
#[derive(Args, Debug)]
pub struct ElectArguments {
    /// Path of the election node. Created if it does not exist.
    #[arg(value_parser = parse_node_path)]
    path: String,
    #[command(flatten)]
    run: RunArguments,
}

pub async fn run(arguments: ElectArguments, context: &mut Context) -> Outcome {
    let ElectArguments { path, run } = arguments;
    let mut client = run.open_session(context).await?;
    let campaign =
        async |client: &quorate::Client| Election::new(client, &path).campaign(run.contender()).await;
    let campaign = child::unless_stopped(contend(context, &mut client, campaign)).await;
    let elected = campaign.and_then(|elected| elected.map_err(|error| Failure::from_client(&error, &path)));
    let leadership = match elected {
        Ok(leadership) => leadership,
        Err(failure) => {
            close(context, client).await;
            return Err(failure);
        }
    };
    let environment = context.child_environment(&[
        ("QUORATE_FENCING_TOKEN", leadership.token().to_string()),
        ("QUORATE_ELECTION_PATH", path.clone()),
    ]);
    let lost = async { loss(&format!("the leadership of {path}"), &leadership.lost().await) };
    let outcome = run.supervise(context, &client, &environment, lost).await;
    drop(leadership);
    close(context, client).await;
    outcome
}
