//! Traces: a history as text, one line per step.

use crate::protocol::Step;
use crate::world::{BROKERS, Id, Isr, Role, World};

/// The brokers' names in a trace.
const NAMES: [&str; BROKERS] = ["A", "B", "C"];

/// Formats a history as numbered lines, followed by the final logs. Each step comes with the state
/// after it.
#[must_use]
pub fn format_trace(began: &World, steps: &[(Step, World)]) -> String {
    let mut trace = String::from("   0. A leads epoch 1, and B and C are in sync.\n");
    let mut before = began;
    for (at, (step, after)) in steps.iter().enumerate() {
        trace += &format!("{:4}. {}\n", at + 1, sentence(before, *step, after));
        before = after;
    }
    trace += &format!(
        "      In the end the coordinator holds epoch {}, led by {}, in sync {}; committed: {:?}.\n",
        before.state.epoch,
        before.state.leader.map_or("nobody", |incarnation| NAMES[usize::from(incarnation.broker)]),
        set(before.state.isr),
        before.past.committed,
    );
    for (broker, name) in before.brokers.iter().zip(NAMES) {
        let what = match broker.role {
            Role::Down => "is down".to_owned(),
            Role::Idle => "waits".to_owned(),
            Role::Follows { .. } => format!("follows in epoch {}", broker.seen.epoch),
            Role::Candidate { .. } => "is a candidate".to_owned(),
            Role::Leads { .. } => format!("leads epoch {}", broker.seen.epoch),
            Role::Halted => "has stopped".to_owned(),
        };
        trace += &format!(
            "      {name} {what}; on its disk: {:?}, in its log: {:?}.\n",
            broker.disk, broker.log
        );
    }
    trace
}

fn set(isr: Isr) -> String {
    let member = |(id, store): (Id, u8)| {
        if store == 0 {
            NAMES[id].to_owned()
        } else {
            format!("{} (disk {})", NAMES[id], store + 1)
        }
    };
    let names: Vec<String> = isr.members().map(member).collect();
    format!("{{{}}}", names.join(", "))
}

fn sentence(before: &World, step: Step, after: &World) -> String {
    let epoch = |id: Id| before.brokers[id].seen.epoch;
    let log = |id: Id| after.brokers[id].log;
    match step {
        Step::Publish { leader } => format!(
            "{} appends m{} in epoch {}.",
            NAMES[leader],
            after.spent.messages,
            epoch(leader)
        ),
        Step::Refuse { leader } => {
            format!("{} refuses its last message as not done.", NAMES[leader])
        }
        Step::Sync { broker } => {
            format!("{} syncs: {:?} is on its disk.", NAMES[broker], log(broker))
        }
        Step::SyncAgain { broker } => format!(
            "A sync fails at {}; it tries again, and believes that {:?} is on its disk.",
            NAMES[broker],
            log(broker)
        ),
        Step::Confirm { leader } => format!(
            "{} confirms {:?} in epoch {}.",
            NAMES[leader],
            log(leader).prefix(after.brokers[leader].high_watermark),
            epoch(leader)
        ),
        Step::Agree { follower }
            if after.brokers[follower].store != before.brokers[follower].store =>
        {
            format!("{} sets its log aside, and starts over as a new member.", NAMES[follower])
        }
        Step::Agree { follower } => format!(
            "{} reconciles its log with the leader of epoch {} and keeps {:?}.",
            NAMES[follower],
            epoch(follower),
            log(follower)
        ),
        Step::Fetch { follower } => {
            format!("{} appends what its leader streams: {:?}.", NAMES[follower], log(follower))
        }
        Step::Change { leader, isr } => {
            format!("{} asks for the in-sync set {}.", NAMES[leader], set(isr))
        }
        Step::Campaign { candidate } => {
            format!("{} campaigns for epoch {}.", NAMES[candidate], epoch(candidate) + 1)
        }
        Step::Decide { asked_by } if after.state.deleted.is_some() => format!(
            "The coordinator deletes the queue for {}, and writes its tombstone.",
            NAMES[asked_by]
        ),
        Step::Decide { asked_by } => format!(
            "The coordinator applies the proposal of {}: epoch {}, led by {}, in sync {}.",
            NAMES[asked_by],
            after.state.epoch,
            after
                .state
                .leader
                .map_or("nobody", |incarnation| NAMES[usize::from(incarnation.broker)]),
            set(after.state.isr)
        ),
        Step::Read { broker } => {
            format!("{} reads the state, and {}.", NAMES[broker], role(after, broker))
        }
        Step::SendDelayed { to } => {
            format!("The coordinator sends its state to {}, which will arrive late.", NAMES[to])
        }
        Step::ReceiveDelayed { broker } => {
            format!("{} receives the delayed state, and {}.", NAMES[broker], role(after, broker))
        }
        Step::Grant { from } => {
            format!("{} grants its leader a lease.", NAMES[from])
        }
        Step::GrantExpires { from, to } => {
            format!("The lease grant from {} to {} expires.", NAMES[from], NAMES[to])
        }
        Step::Settle { leader, message } => {
            format!("{} has delivered m{message}, and appends its settle.", NAMES[leader])
        }
        Step::HandOver { leader, to } => {
            format!("{} stops, and names {} as its successor.", NAMES[leader], NAMES[to])
        }
        Step::Resign { leader } => format!("{} stops, and resigns.", NAMES[leader]),
        Step::Delete { asked_by } => format!("{} asks for the queue's deletion.", NAMES[asked_by]),
        Step::Drop { broker } => format!("{} drops its replica.", NAMES[broker]),
        Step::AckTombstone { broker } => {
            format!("{} is removed from the tombstone.", NAMES[broker])
        }
        Step::NotFound { broker } => format!(
            "{} does not find the queue on a lagging server, and deletes its replica.",
            NAMES[broker]
        ),
        Step::Crash { broker, power: true } => {
            format!("{} loses power; {:?} is left.", NAMES[broker], log(broker))
        }
        Step::Crash { broker, power: false } => {
            format!("{} is killed; {:?} is left.", NAMES[broker], log(broker))
        }
        Step::Restart { broker } => format!("{} starts again.", NAMES[broker]),
        Step::Wipe { broker } => format!("{} gets an empty disk.", NAMES[broker]),
        Step::Blackout => "All brokers lose power.".to_owned(),
        Step::Damage { broker, log, high_watermark } => format!(
            "{} starts again with a damaged disk: {log:?}, high watermark {high_watermark}.",
            NAMES[broker]
        ),
        Step::Learn { follower } => format!(
            "{} learns the high watermark {}.",
            NAMES[follower], after.brokers[follower].high_watermark
        ),
        Step::Vouch { follower } => {
            format!("{} vouches for the leader of epoch {}.", NAMES[follower], epoch(follower))
        }
        Step::StepDown { leader } => format!("{} is unverified, and resigns.", NAMES[leader]),
        Step::CampaignAlone { candidate } => format!(
            "{} campaigns for epoch {} as a sole survivor.",
            NAMES[candidate],
            epoch(candidate) + 1
        ),
        Step::Taint { leader } => format!("{} asks to mark the queue as tainted.", NAMES[leader]),
        Step::Expire { broker } => format!("The session of {} expires.", NAMES[broker]),
        Step::NewIncarnation { broker } => {
            format!("{} notices the expiry, and starts a new incarnation.", NAMES[broker])
        }
    }
}

fn role(world: &World, id: Id) -> String {
    let broker = &world.brokers[id];
    let leader = || {
        broker.seen.leader.map_or("nobody", |incarnation| NAMES[usize::from(incarnation.broker)])
    };
    match broker.role {
        Role::Follows { .. } => format!("follows {} in epoch {}", leader(), broker.seen.epoch),
        Role::Leads { .. } => {
            format!("leads epoch {} with {} in sync", broker.seen.epoch, set(broker.seen.isr))
        }
        Role::Candidate { .. } => "is still a candidate".to_owned(),
        Role::Idle | Role::Down | Role::Halted => "waits".to_owned(),
    }
}
