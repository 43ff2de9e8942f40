//! Elections in which a request for a vote, or its answer, is lost.

use flowstone_replication::{Event, PeerBody, PeerMessage, Role};

use super::{Group, VOTERS};

const ALL: [usize; 3] = [0, 1, 2];
/// More than the longest election timeout, with the wait of a first election.
const TIMEOUT_TICKS: usize = 30;

fn is_request(message: &PeerMessage) -> bool {
    matches!(message.body, PeerBody::Vote { pre: false, .. })
}

fn is_answer(message: &PeerMessage) -> bool {
    matches!(message.body, PeerBody::VoteResponse { pre: false, .. })
}

impl Group {
    /// Advances the clock by one tick, and delivers all messages but those that are `lost`. Returns those.
    fn go_on_without(&mut self, lost: fn(&PeerMessage) -> bool) -> Vec<PeerMessage> {
        for at in ALL {
            self.step(at, Event::Tick);
        }
        self.flush(&ALL);

        let mut dropped = Vec::new();
        while !self.on_the_way.is_empty() {
            let message = self.on_the_way.remove(0);
            if lost(&message) {
                dropped.push(message);
            } else {
                self.step(place_of(&message), Event::Peer(message));
                self.flush(&ALL);
            }
        }
        dropped
    }

    /// Runs until the first election has lost its messages of one kind. Returns one of them.
    fn lose_first(&mut self, lost: fn(&PeerMessage) -> bool) -> PeerMessage {
        (0..TIMEOUT_TICKS).find_map(|_| self.go_on_without(lost).pop()).expect("an election begins")
    }
}

fn place_of(message: &PeerMessage) -> usize {
    VOTERS.iter().position(|&voter| voter == message.to.get()).expect("one of the three")
}

#[test]
fn lost_requests_and_lost_votes_cost_no_further_election() {
    for lost in [is_request, is_answer] {
        let mut group = Group::new(1);
        let term = group.lose_first(lost).term;
        assert_eq!(group.leader(), None);

        for _ in 0..TIMEOUT_TICKS {
            group.go_on(&ALL);
        }
        let leader = group.leader().expect("a leader is elected");
        assert_eq!(group.nodes[leader].shell.replica.status().term, term);
    }
}

#[test]
fn repeated_request_does_not_keep_a_voter_from_the_next_election() {
    let mut group = Group::new(1);
    let request = group.lose_first(is_request);
    let voter = place_of(&request);

    // The candidate goes on asking, as one does that cannot hear the answers.
    let campaigns = (0..TIMEOUT_TICKS).any(|_| {
        group.step(voter, Event::Peer(request.clone()));
        group.flush(&[voter]);
        group.step(voter, Event::Tick);
        group.nodes[voter].shell.replica.status().role == Role::Candidate
    });
    assert!(campaigns);
}
