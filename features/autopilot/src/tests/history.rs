//! The history of actions across controllers, and what an autopilot shows that does not act.

use flowstone_coordination::metadata::commands::{AutopilotCommand, MetadataCommand};
use flowstone_protocol::{Error, ErrorCode, Timestamp};

use super::world::{GIB, World};
use crate::{ObstacleKind, Outcome};

fn with_dead_broker() -> World {
    let mut world = World::of(4);
    world.create_on("t", &[&[1, 2, 3]], 20 * GIB, 0);
    world.copy_rate = GIB;
    world.kill(3);
    world
}

fn outcomes(world: &World) -> Vec<Outcome> {
    world.status().history.into_iter().filter(|past| past.action.topic == "t").map(|past| past.outcome).collect()
}

#[test]
fn new_controller_has_the_history_and_sees_its_moves_end() {
    let mut world = with_dead_broker();
    world.pass(17);
    let before = world.status();
    world.new_controller();
    assert_eq!((world.status().history, outcomes(&world)), (before.history, vec![Outcome::UnderWay]));
    assert!(world.status().moves[0].reason.contains("broker 3"), "the move keeps its reason");
    world.pass(25);
    assert_eq!(outcomes(&world), [Outcome::Done]);
}

#[test]
fn refused_action_is_stored_once() {
    let mut world = with_dead_broker();
    let action = world.pass(17).into_iter().find(|action| action.topic == "t").expect("healed");
    assert!(world.autopilot.take_unstored().is_none());
    let refusal = Error::new(ErrorCode::InvalidRequest, "outdated");
    world.autopilot.done(action, Err(&refusal), world.now, Timestamp::new(1));
    let command = world.autopilot.take_unstored().expect("due");
    world.run(command);
    assert!(world.autopilot.take_unstored().is_none());
    world.new_controller();
    assert_eq!(outcomes(&world), [Outcome::Refused("outdated".to_owned()), Outcome::UnderWay]);
}

#[test]
fn autopilot_that_does_not_act_announces_no_healing() {
    let mut world = with_dead_broker();
    world.pass(3);
    world.assert_obstacle(ObstacleKind::Waiting, "go to other brokers");
    let said = |world: &World| Vec::from_iter(world.status().obstacles.into_iter().map(|it| it.text));
    world.run(MetadataCommand::Autopilot(AutopilotCommand::Pause { is_paused: true }));
    let pause = "no move begins until `flowstone autopilot resume`";
    assert_eq!(said(&world), [pause, "broker 3 has been dead for 2m; it is not healed while the autopilot is paused"]);
    world.run(MetadataCommand::Autopilot(AutopilotCommand::Pause { is_paused: false }));
    world.set("autopilot.mode", "advise");
    assert_eq!(said(&world), ["broker 3 has been dead for 2m; it is not healed while the autopilot only advises"]);
    world.set("autopilot.mode", "off");
    assert!(said(&world).is_empty());
}
