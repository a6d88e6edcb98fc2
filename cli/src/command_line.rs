//! Defines the whole command line, and dispatches it to the [`commands`].

use clap::{CommandFactory, Parser, Subcommand};
use quorate::Chroot;

use crate::arguments::GlobalArguments;
use crate::commands;
use crate::context::Context;
use crate::failure::{Failure, Outcome};

const EXIT_CODES: &str = "\
Exit codes:
  0  success
  1  other error
  2  usage error: invalid argument, path or ACL
  3  not found
  4  conflict: the node exists, has a different version or children, a guard failed, or the
     command needs --force
  5  unavailable: no reachable member, no quorum, or session lost; a retry may succeed
  6  denied: authentication failed or permission denied, also for a part of the result
lock and elect exit with the status of the command that they run. A closed pipe gives 141.";

/// Command-line client for the Quorate coordination service.
#[derive(Debug, Parser)]
#[command(name = "quorate", version, max_term_width = 100, after_help = EXIT_CODES, subcommand_required = true)]
pub struct Arguments {
    #[command(flatten)]
    pub global: GlobalArguments,
    #[command(subcommand)]
    pub command: Command,
}

/// The commands. [`crate::help`] groups them.
#[derive(Debug, Subcommand)]
pub enum Command {
    Create(commands::create::CreateArguments),
    Get(commands::get::GetArguments),
    Set(commands::set::SetArguments),
    Put(commands::set::PutArguments),
    Edit(commands::edit::EditArguments),
    Delete(commands::delete::DeleteArguments),
    Rm(commands::rm::RmArguments),
    Ls(commands::ls::LsArguments),
    Tree(commands::tree::TreeArguments),
    Find(commands::find::FindArguments),
    Du(commands::du::DuArguments),
    Stat(commands::stat::StatArguments),
    Cp(commands::mirror::cp::CpArguments),
    Diff(commands::mirror::diff::DiffArguments),
    Watch(commands::watch::WatchArguments),
    Watchers(commands::watchers::WatchersArguments),
    History(commands::history::HistoryArguments),
    Txn(commands::txn::TxnArguments),
    Sync(commands::sync::SyncArguments),
    Audit(commands::audit::AuditArguments),
    #[command(subcommand)]
    Acl(commands::acl::AclCommand),
    Auth(commands::auth::AuthArguments),
    Lock(commands::lock::LockArguments),
    Elect(commands::elect::ElectArguments),
    Locks(commands::locks::LocksArguments),
    #[command(subcommand)]
    Service(commands::service::ServiceCommand),
    #[command(subcommand)]
    Link(commands::link::LinkCommand),
    #[command(subcommand)]
    Kubernetes(commands::kubernetes::KubernetesCommand),
    #[command(subcommand)]
    Zookeeper(commands::zookeeper::ZookeeperCommand),
    #[command(subcommand)]
    Ring(commands::ring::RingCommand),
    #[command(subcommand)]
    Xds(commands::xds::XdsCommand),
    #[command(subcommand)]
    Config(commands::config::ConfigCommand),
    #[command(subcommand)]
    Session(commands::session::SessionCommand),
    Members(commands::cluster::status::StatusArguments),
    #[command(subcommand)]
    Cluster(commands::cluster::ClusterCommand),
    Top(commands::top::TopArguments),
    #[command(subcommand)]
    Snapshot(commands::snapshot::SnapshotCommand),
    #[command(subcommand)]
    Backup(commands::backup::BackupCommand),
    Bench(commands::bench::BenchArguments),
    #[command(subcommand)]
    Import(commands::mirror::ImportCommand),
    #[command(subcommand)]
    Export(commands::mirror::ExportCommand),
    #[command(subcommand)]
    Migrate(commands::migrate::MigrateCommand),
    /// Start an interactive shell with history and tab completion.
    Shell,
    #[command(subcommand)]
    Policy(commands::policy::PolicyCommand),
    #[command(subcommand)]
    Team(commands::team::TeamCommand),
    #[command(subcommand)]
    Role(commands::role::RoleCommand),
    #[command(subcommand)]
    User(commands::user::UserCommand),
    #[command(subcommand)]
    Token(commands::token::TokenCommand),
    #[command(subcommand)]
    Quota(commands::quota::QuotaCommand),
    #[command(subcommand)]
    Tls(commands::tls::TlsCommand),
    Completions(commands::completions::CompletionsArguments),
}

/// Runs any command except `shell`, which calls this for each line.
pub async fn run(command: Command, context: &mut Context) -> Outcome {
    context.api.chroot = command.chroot(&context.chroot)?;
    let outcome = match Box::pin(dispatch(command, context)).await {
        Err(failure) => Err(crate::denial::explain(failure, context).await),
        Ok(()) => Ok(()),
    };
    context.output.finish(outcome)
}

impl Command {
    /// Returns the chroot of this command's requests, if the endpoints end in `given`.
    fn chroot(&self, given: &Chroot) -> Outcome<Chroot> {
        use Command::*;
        match self {
            Create(_) | Get(_) | Set(_) | Put(_) | Edit(_) | Delete(_) | Rm(_) | Ls(_) | Tree(_)
            | Find(_) | Du(_) | Stat(_) | Watch(_) | Watchers(_) | History(_) | Txn(_) | Sync(_)
            | Audit(_) | Acl(_) | Lock(_) | Elect(_) | Locks(_) | Completions(_) => Ok(given.clone()),
            Import(_)
            | Export(_)
            | Team(_)
            | Role(_)
            | Quota(_)
            | Bench(_)
            | Zookeeper(commands::zookeeper::ZookeeperCommand::Sync(_))
                if *given != Chroot::default() =>
            {
                Err(Failure::usage(format!(
                    "this command's paths could start at / or at the chroot {}: remove the chroot from the endpoints, and \
                 give full paths",
                    given.to_server_path("/")
                )))
            }
            // `cp` and `diff` apply each operand's own chroot. Everything else is cluster-wide, as in the libraries.
            _ => Ok(Chroot::default()),
        }
    }
}

async fn dispatch(command: Command, context: &mut Context) -> Outcome {
    match command {
        Command::Create(arguments) => commands::create::run(arguments, context).await,
        Command::Get(arguments) => commands::get::run(arguments, context).await,
        Command::Set(arguments) => commands::set::run(arguments, context).await,
        Command::Delete(arguments) => commands::delete::run(arguments, context).await,
        Command::Rm(arguments) => commands::rm::run(arguments, context).await,
        Command::Ls(arguments) => commands::ls::run(arguments, context).await,
        Command::Tree(arguments) => commands::tree::run(arguments, context).await,
        Command::Stat(arguments) => commands::stat::run(arguments, context).await,
        Command::Put(arguments) => commands::set::put(arguments, context).await,
        Command::Edit(arguments) => commands::edit::run(arguments, context).await,
        Command::Find(arguments) => commands::find::run(arguments, context).await,
        Command::Du(arguments) => commands::du::run(arguments, context).await,
        Command::Cp(arguments) => commands::mirror::cp::run(arguments, context).await,
        Command::Diff(arguments) => commands::mirror::diff::run(arguments, context).await,
        Command::Watch(arguments) => commands::watch::run(arguments, context).await,
        Command::Watchers(arguments) => commands::watchers::run(arguments, context).await,
        Command::History(arguments) => commands::history::run(arguments, context).await,
        Command::Txn(arguments) => commands::txn::run(arguments, context).await,
        Command::Sync(arguments) => commands::sync::run(arguments, context).await,
        Command::Audit(arguments) => commands::audit::run(arguments, context).await,
        Command::Acl(arguments) => commands::acl::run(arguments, context).await,
        Command::Auth(arguments) => commands::auth::run(arguments, context).await,
        Command::Lock(arguments) => commands::lock::run(arguments, context).await,
        Command::Elect(arguments) => commands::elect::run(arguments, context).await,
        Command::Locks(arguments) => commands::locks::run(arguments, context).await,
        Command::Service(arguments) => commands::service::run(arguments, context).await,
        Command::Link(arguments) => commands::link::run(arguments, context).await,
        Command::Kubernetes(arguments) => commands::kubernetes::run(arguments, context).await,
        Command::Zookeeper(arguments) => commands::zookeeper::run(arguments, context).await,
        Command::Ring(arguments) => commands::ring::run(arguments, context).await,
        Command::Xds(arguments) => commands::xds::run(arguments, context).await,
        Command::Config(arguments) => commands::config::run(arguments, context).await,
        Command::Session(arguments) => commands::session::run(arguments, context).await,
        Command::Members(arguments) => commands::cluster::status::run(arguments, context).await,
        Command::Cluster(arguments) => commands::cluster::run(arguments, context).await,
        Command::Top(arguments) => commands::top::run(arguments, context).await,
        Command::Snapshot(arguments) => commands::snapshot::run(arguments, context).await,
        Command::Backup(arguments) => commands::backup::run(arguments, context).await,
        Command::Bench(arguments) => commands::bench::run(arguments, context).await,
        Command::Import(arguments) => commands::mirror::import(arguments, context).await,
        Command::Export(arguments) => commands::mirror::export(arguments, context).await,
        Command::Migrate(arguments) => commands::migrate::run(arguments, context).await,
        Command::Policy(arguments) => commands::policy::run(arguments, context).await,
        Command::Team(arguments) => commands::team::run(arguments, context).await,
        Command::Role(arguments) => commands::role::run(arguments, context).await,
        Command::User(arguments) => commands::user::run(arguments, context).await,
        Command::Token(arguments) => commands::token::run(arguments, context).await,
        Command::Quota(arguments) => commands::quota::run(arguments, context).await,
        Command::Tls(arguments) => commands::tls::run(arguments, context.tls(), &context.output),
        Command::Completions(arguments) => {
            commands::completions::run(arguments, Arguments::command(), context).await
        }
        Command::Shell => Err(Failure::usage("cannot start a shell inside a shell")),
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::arguments::Format;

    fn parse(line: &str) -> Result<Arguments, clap::Error> {
        Arguments::try_parse_from(line.split(' '))
    }

    #[test]
    fn the_command_line_is_consistent() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn global_options_may_precede_or_follow_the_command() {
        for line in ["quorate --output json get /a", "quorate get /a --output json", "quorate get -o json /a"]
        {
            assert_eq!(parse(line).expect("parses").global.output, Format::Json, "{line}");
        }
    }

    #[test]
    fn config_set_is_an_alias_of_config_put() {
        let command = |line: &str| format!("{:?}", parse(line).expect(line).command);
        assert_eq!(command("quorate config set a 1"), command("quorate config put a 1"));
    }

    #[test]
    fn endpoints_are_comma_separated() {
        let arguments = parse("quorate --endpoints a:1,b:2 sync /").expect("parses");
        assert_eq!(arguments.global.endpoints, ["a:1", "b:2"]);
    }

    #[test]
    fn endpoints_default_to_the_dev_cluster() {
        // Ignore `QUORATE_ENDPOINTS`, which would override the default.
        let command = Arguments::command().mut_arg("endpoints", |argument| argument.env(None::<&str>));
        let matches = command.try_get_matches_from(["quorate", "sync", "/"]).expect("parses");
        let endpoints: Vec<String> =
            matches.get_many::<String>("endpoints").expect("a default").cloned().collect();
        assert_eq!(endpoints, ["127.0.0.1:7400", "127.0.0.1:7410", "127.0.0.1:7420"]);
    }

    #[test]
    fn arguments_after_double_dash_go_to_the_child() {
        let arguments = parse("quorate lock /l -- run --output json").expect("parses");
        assert_eq!(arguments.global.output, Format::Table);
        let Command::Lock(lock) = arguments.command else { panic!("expected the lock command") };
        assert_eq!(lock.run.command, ["run", "--output", "json"]);
    }

    #[test]
    fn invalid_arguments_are_usage_errors() {
        for line in [
            "quorate",
            "quorate get",
            "quorate --timeout ten get /a",
            "quorate --timeout 10 get /a",
            "quorate set /a x --version one",
            "quorate create /a --ttl -1s",
            "quorate create -e --container /a",
            "quorate create -e --ttl 3s /a",
            "quorate watch /a --since x",
            "quorate --auth alice get /a",
            "quorate lock /l",
            "quorate lock /l --",
            "quorate cluster add",
            "quorate cluster add 0 --peer a:1 --client a:2",
            "quorate cluster add x --peer a:1 --client a:2",
            "quorate cluster add 4 --peer a --client a:2",
            "quorate cluster promote -1",
            "quorate session close zz",
        ] {
            let error = parse(line).expect_err(line);
            assert_eq!(error.exit_code(), 2, "{line}");
        }
    }

    #[test]
    fn a_version_that_has_wrapped_is_accepted() {
        for command in ["set /a x", "delete /a", "acl set /a world:anyone:r"] {
            parse(&format!("quorate {command} --version {}", i32::MIN)).expect(command);
        }
    }

    #[test]
    fn version_minus_one_is_accepted() {
        let arguments = parse("quorate set /a x --version -1").expect("parses");
        let Command::Set(set) = arguments.command else { panic!("expected the set command") };
        assert_eq!(set.version, Some(-1));
    }
}
