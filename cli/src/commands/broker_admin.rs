//! `flowstone broker-admin`: maintains, drains, removes and replaces brokers.

mod deleted;
mod known;
mod maintain;

use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::Outcome;
use crate::output::moves::{self, Awaited};
use crate::output::stdio::{confirm, say};
use crate::output::{self, Format, List};
use clap::{Args, Subcommand};
use deleted::check_deleted_topics;
use flowstone_client::Admin;
use known::known;

/// Manage the brokers of a cluster: maintain, empty, remove or replace one
#[derive(Debug, Subcommand)]
#[command(after_help = "\
Example: remove broker 3 from the cluster.
  flowstone broker-admin drain 3 --yes
  flowstone broker-admin decommission 3 --yes")]
pub(crate) enum BrokerAdminCommand {
    /// List the brokers: whether each is alive, what it holds, and its free disk space
    #[command(after_help = "\
Examples:
  flowstone broker-admin list
  flowstone broker-admin list -o wide    # with versions, addresses for brokers, and details")]
    List,
    /// Take a broker's leaderships away for a while; the autopilot leaves its replicas alone, even while it is down
    #[command(after_help = "\
Waits until the broker leads nothing. The exit code is 1 if some leaderships cannot move; the maintenance then holds too.

Examples:
  flowstone broker-admin maintain 3 --for 2h    # before the machine is repaired
  flowstone broker-admin maintain 3 --end")]
    Maintain(maintain::MaintainArgs),
    /// Move all replicas away from a broker before it is removed; clients continue to work
    #[command(after_help = "\
Examples:
  flowstone broker-admin drain 3 --dry-run    # what would move
  flowstone broker-admin drain 3 --yes        # waits until broker 3 is empty; Ctrl-C ends the wait, not the moves
  flowstone broker-admin drain 3 --undo       # broker 3 accepts replicas again")]
    Drain(DrainArgs),
    /// Permanently remove a broker from the cluster; it must be drained, or dead and without replicas
    #[command(
        after_help = "Example:\n  flowstone broker-admin drain 3 --yes && flowstone broker-admin decommission 3 --yes"
    )]
    Decommission(DecommissionArgs),
    /// Give all replicas of a dead broker to another one, which copies them from the remaining brokers
    #[command(after_help = "\
Example: broker 3 has failed permanently, and broker 4 has joined.
  flowstone broker-admin replace 3 4 --yes
  flowstone broker-admin decommission 3 --yes
  flowstone cluster health --wait 1h          # until broker 4 has copied everything")]
    Replace(ReplaceArgs),
}

#[derive(Args, Debug)]
pub(crate) struct DrainArgs {
    /// Id of the broker
    broker: i32,
    /// Stop draining: the broker accepts replicas again, and moved replicas stay where they are
    #[arg(long, conflicts_with = "dry_run")]
    undo: bool,
    /// Only show what would move
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation; scripts are never asked
    #[arg(short, long)]
    yes: bool,
    /// Return once the moves have begun
    #[arg(long)]
    no_wait: bool,
}

#[derive(Args, Debug)]
pub(crate) struct DecommissionArgs {
    /// Id of the broker
    broker: i32,
    /// Do not spread the leaders evenly over the remaining brokers afterwards
    #[arg(long)]
    keep_leaders: bool,
    /// Only check whether it can be removed
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation; scripts are never asked
    #[arg(short, long)]
    yes: bool,
}

#[derive(Args, Debug)]
pub(crate) struct ReplaceArgs {
    /// Id of the dead broker
    old: i32,
    /// Id of the broker that takes its place
    new: i32,
    /// Only show what would move
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation; scripts are never asked
    #[arg(short, long)]
    yes: bool,
    /// Return once the moves have begun
    #[arg(long)]
    no_wait: bool,
}

pub(crate) async fn run(command: BrokerAdminCommand, common: &Common) -> Outcome {
    let client = connect(common).await?;
    let admin = client.admin();
    match command {
        BrokerAdminCommand::List => output::print(common.output, &List(admin.cluster_health().await?.brokers)),
        BrokerAdminCommand::Maintain(args) => maintain::run(&admin, &args, common.output).await,
        BrokerAdminCommand::Drain(args) => drain(&admin, &args, common.output).await,
        BrokerAdminCommand::Decommission(args) => decommission(&admin, &args, common.output).await,
        BrokerAdminCommand::Replace(args) => replace(&admin, &args, common.output).await,
    }
}

async fn drain(admin: &Admin, args: &DrainArgs, format: Format) -> Outcome {
    let id = args.broker;
    known(admin, id).await?;
    if args.undo {
        admin.undo_drain(id).await?;
        say(format_args!("broker {id} accepts replicas again; `flowstone partition rebalance` moves some to it"));
        let remark = format!("will still leave it, unless `flowstone partition cancel-move --from {id}` stops that");
        moves::tell_under_way(admin, |moving| moving.removing.contains(&id), &remark).await;
        return output::print_done(format, &List(vec![known(admin, id).await?]));
    }
    let planned = admin.plan_drain(id).await?;
    output::full_disks::warn(admin, &planned).await;
    let remark = format!("will still copy to broker {id} first, unless `flowstone partition cancel-move` stops that");
    moves::tell_under_way(admin, |moving| moving.adding.contains(&id), &remark).await;
    if args.dry_run {
        return moves::show_plan(planned, format);
    }
    confirm(&format!("Move {} replicas away from broker {id}?", planned.len()), args.yes)?;
    let planned = admin.drain_broker(id).await.map_err(moves::not_confirmed)?;
    if args.no_wait {
        say(format_args!("broker {id} is being drained; `flowstone partition list --moving` shows the progress"));
    } else {
        moves::wait(admin, Awaited::Emptied(id)).await?;
        check_deleted_topics(admin, id).await?;
        say(format_args!(
            "broker {id} has no replicas any more; `flowstone broker-admin decommission {id}` removes it from the cluster"
        ));
    }
    output::print_done(format, &List(planned))
}

async fn decommission(admin: &Admin, args: &DecommissionArgs, format: Format) -> Outcome {
    let id = args.broker;
    let broker = known(admin, id).await?;
    // Report a refusal before asking for confirmation.
    admin.plan_decommission(id).await?;
    if args.dry_run {
        say(format_args!("broker {id} at {} would be removed", broker.address));
        return output::print_done(format, &List(vec![broker]));
    }
    confirm(&format!("Remove broker {id} at {} from the cluster permanently?", broker.address), args.yes)?;
    admin.decommission_broker(id).await?;
    say(format_args!("broker {id} was removed from the cluster; you can now stop its process"));
    if !args.keep_leaders {
        even_leaders(admin).await;
    }
    say(format_args!(
        "note: if `cluster.seeds` names {}, put a remaining broker in its place in each broker's file; no restart is \
         needed",
        broker.peer_address
    ));
    output::print_done(format, &List(vec![broker]))
}

/// Spreads the leaders evenly over the brokers. A drain cannot: it gives a leadership to the broker that gets the
/// replica, and only brokers without a replica of that partition can. A failure only prints a warning, because the
/// broker is removed nevertheless.
async fn even_leaders(admin: &Admin) {
    match admin.rebalance(true).await {
        Ok(plan) if plan.leader_transfers == 0 => {}
        Ok(plan) => {
            say(format_args!("{} got another leader, to even them out", moves::counted(plan.leader_transfers as usize)))
        }
        Err(error) => say(format_args!(
            "warning: leaders may be uneven ({error}); run `flowstone partition rebalance --leaders-only`"
        )),
    }
}

async fn replace(admin: &Admin, args: &ReplaceArgs, format: Format) -> Outcome {
    let ReplaceArgs { old, new, .. } = *args;
    known(admin, old).await?;
    known(admin, new).await?;
    let planned = admin.plan_replace(old, new).await?;
    output::full_disks::warn(admin, &planned).await;
    if args.dry_run {
        return moves::show_plan(planned, format);
    }
    let question = format!("Give the {} replicas of broker {old} to broker {new}?", planned.len());
    confirm(&question, args.yes)?;
    let planned = admin.replace_broker(old, new).await.map_err(moves::not_confirmed)?;
    if args.no_wait {
        say(format_args!("broker {new} takes over; `flowstone partition list --moving` shows the progress"));
    } else {
        moves::wait(admin, Awaited::Emptied(old)).await?;
        // The dead broker's replicas are removed before the new broker has caught up.
        say(format_args!(
            "broker {new} has replaced broker {old}; `flowstone cluster health` shows when it has caught up, and \
             `flowstone broker-admin decommission {old}` removes the old broker"
        ));
    }
    output::print_done(format, &List(planned))
}
