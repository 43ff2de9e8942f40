//! An operator who pauses the queue, changes single jobs, and sends dead letters back again and again.

use std::time::Duration;

use flowstone_queues::{Action, Handling, Target};

use super::inbox::Input;
use super::producers::turn;
use crate::World;

impl World {
    pub(super) fn start_queue_operator(&mut self) {
        self.add_finite_caller(async |caller| {
            while let Some(number) = turn(&caller, 200).await {
                caller.tell(move |world| world.handle_jobs(number as usize));
            }
            caller.tell(|world| world.queueing.is_paused = false);
        });
    }

    fn handle_jobs(&mut self, group: usize) {
        self.queueing.is_paused = self.random.one_in(10);
        let (tp, Some(broker)) = (self.groups[group].tp, self.leader_of(group)) else { return };
        let (ledger, end) = (&mut self.queueing.ledger, self.transcripts.of(tp).end());
        let recent = vec![end.plus(-1 - self.random.below(8) as i64)];
        let (action, offsets) = match self.random.below(6) {
            0 => (Action::Drop, recent),
            1 => (Action::DeadLetter("by hand".to_owned()), recent),
            2 => (Action::RunNow, recent),
            _ => (Action::SendBack, ledger.letters_of(tp)),
        };
        ledger.actions.extend(offsets.iter().map(|offset| (tp, *offset, action.clone())));
        let targets = offsets.into_iter().map(|offset| Target { offset, fingerprint: None }).collect();
        let handling = Handling { action, targets, is_dry_run: false };
        self.note("operator", &[broker as u64], || format!("{tp}: {handling:?}"));
        if self.tell_server(broker, Input::Handle(tp, handling)) {
            self.later(Duration::ZERO, move |world| world.after(broker));
        }
    }
}
