//! One run: input and faults in random order, then calm until time has passed all windows, then the verdict.

use flowstone_basics::random::Random;

use super::app::CORRECT_FOR;
use super::judge::judge;
use super::producers::Producers;
use super::program::Program;
use super::tally::Tally;
use super::world::World;
use super::{Fault, outputs, stored};
use crate::engine::Task;

/// Time in which the results of any chain of steps are out.
const ALL_WINDOWS: i64 = 600_000;
/// Time in which the firm time passes all windows, and the histories of any chain of lookups.
const ALL_CORRECTIONS: i64 = 4 * CORRECT_FOR;

/// Runs a seed. Returns the next random number after the run, which depends on all that has happened.
pub(super) fn run(seed: u64, tally: &mut Tally) -> Result<u64, Fault> {
    let mut random = Random::from_seed(seed);
    let program = Program::choose(&mut random);
    let run = || -> Result<u64, Fault> {
        let mut world = World::new(&program, random)?;
        live(&program, &mut world)?;
        verdict(&program, &mut world, tally).map(|()| world.around.random.bits())
    };
    run().map_err(|fault| format!("{fault}\n{program:?}").into())
}

fn live(program: &Program, world: &mut World<'_>) -> Result<(), Fault> {
    let mut producers = Producers::new(program, &mut world.around);
    // Under faults, few results are given by the clock. So the input also stops until all are, and then goes on.
    let stops = world.around.random.one_of(&[0, 1, 2, 3, 3]);
    let turns = [30, 60, 100].map(|turns| turns / (stops + 1));
    world.storm(&mut producers, &turns)?;
    for _ in 0..stops {
        let stopped_at = world.around.now;
        world.calm(producers.transaction.take())?;
        world.be_quiet(0)?;
        producers.go_on_from(&mut world.around, stopped_at);
        world.storm(&mut producers, &turns)?;
    }
    producers.upload_all(&mut world.around);
    world.calm(producers.transaction.take())?;
    world.be_quiet(ALL_WINDOWS)
}

fn verdict(program: &Program, world: &mut World<'_>, tally: &mut Tally) -> Result<(), Fault> {
    let results = outputs::read(program, &world.around.cluster)?;
    judge(program, &world.around.cluster, (&results, world.tasks().map(Task::late).sum()), tally)?;

    let mut replay = world.replay()?;
    replay.calm(None)?;
    replay.be_quiet(ALL_WINDOWS)?;
    let replayed = outputs::read(program, &replay.around.cluster).map_err(|fault| format!("in the replay, {fault}"))?;
    outputs::compare(program, &results, &replayed, "the replay's")?;

    world.be_quiet(ALL_CORRECTIONS)?;
    outputs::compare(program, &outputs::read(program, &world.around.cluster)?, &results, "that before it was firm")?;
    for changelog in world.tasks().flat_map(Task::changelogs) {
        stored::check_is_empty(&world.around.layout.plan, changelog)?;
    }
    outputs::count(program, &world.around.cluster, tally);
    Ok(())
}
