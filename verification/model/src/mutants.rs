//! Mutants: each removes one guard of the protocol, and names the guarantee that then fails and the
//! bounds within which the checker finds a counterexample.

use crate::guarantees::{
    A_REPLICA_SURVIVES, DEPOSED, IN_ORDER, LEADER_FOUND, MAJORITY_CONFIRMS, NEVER_REFUSED,
    NEVER_SILENT, NEVER_TRUNCATED, NO_FLAPPING, NO_REPLICA_LEFT, NOT_INTO_DELETED, ON_EVERY_DISK,
    ONE_LEADER, ONLY_COMMITTED, SETTLED,
};
use crate::rules::{Bounds, Rules};

/// The protocol without one of its guards.
#[derive(Clone, Copy, Debug)]
pub struct Mutant {
    /// The name of the faulty behaviour, as in [`Rules`].
    pub name: &'static str,
    pub rules: Rules,
    pub bounds: Bounds,
    /// The guarantee that the mutant violates.
    pub guarantee: &'static str,
}

const CORRECT: Rules = Rules::correct();

const fn mutant(
    name: &'static str,
    rules: Rules,
    guarantee: &'static str,
    bounds: Bounds,
) -> Mutant {
    Mutant { name, rules, bounds, guarantee }
}

/// Two epochs, one message.
const ELECTION: Bounds = Bounds { epochs: 2, ..Bounds::named("an election") };
const TWO_ELECTIONS: Bounds = Bounds { epochs: 3, ..Bounds::named("two elections") };
const CRASH: Bounds = Bounds { epochs: 2, crashes: 1, ..Bounds::named("a crash") };
const CHANGES: Bounds =
    Bounds { epochs: 1, isr_changes: 2, ..Bounds::named("changes of the in-sync set") };
const LEASES: Bounds =
    Bounds { epochs: 2, deliveries: true, settles: 1, coarse: true, ..Bounds::named("leases") };
const DELETION: Bounds = Bounds { epochs: 1, deletes: true, ..Bounds::named("a deletion") };
const PARTITIONS: Bounds = Bounds { partitions: true, coarse: true, ..Bounds::named("partitions") };
const DAMAGE: Bounds = Bounds {
    epochs: 2,
    crashes: 1,
    verification: true,
    damages: 1,
    coarse: true,
    ..Bounds::named("a damaged disk")
};

/// All mutants.
pub const ALL: [Mutant; 42] = [
    mutant(
        "confirm_without_one_isr_member",
        Rules { confirm_without_one_isr_member: true, ..CORRECT },
        ON_EVERY_DISK,
        Bounds::named("one epoch"),
    ),
    mutant(
        "answer_old_epoch_after_standing",
        Rules { answer_old_epoch_after_standing: true, ..CORRECT },
        DEPOSED,
        ELECTION,
    ),
    mutant(
        "stand_outside_isr",
        Rules { stand_outside_isr: true, ..CORRECT },
        ON_EVERY_DISK,
        TWO_ELECTIONS,
    ),
    mutant(
        "skip_store_id",
        Rules { skip_store_id: true, ..CORRECT },
        ON_EVERY_DISK,
        Bounds { wipes: 1, ..CRASH },
    ),
    mutant(
        "truncate_to_high_watermark",
        Rules { truncate_to_high_watermark: true, ..CORRECT },
        ON_EVERY_DISK,
        ELECTION,
    ),
    mutant(
        "shrink_below_min_isr",
        Rules { shrink_below_min_isr: true, ..CORRECT },
        A_REPLICA_SURVIVES,
        Bounds { crashes: 1, wipes: 1, ..CHANGES },
    ),
    mutant(
        "expand_before_counted",
        Rules { expand_before_counted: true, ..CORRECT },
        ON_EVERY_DISK,
        CHANGES,
    ),
    mutant(
        "expand_before_epoch_start",
        Rules { expand_before_epoch_start: true, ..CORRECT },
        ON_EVERY_DISK,
        Bounds { messages: 2, isr_changes: 2, ..ELECTION },
    ),
    mutant(
        "ack_before_sync",
        Rules { ack_before_sync: true, ..CORRECT },
        ON_EVERY_DISK,
        Bounds::named("one epoch"),
    ),
    mutant(
        "retry_failed_sync",
        Rules { retry_failed_sync: true, ..CORRECT },
        ON_EVERY_DISK,
        Bounds::named("one epoch"),
    ),
    mutant(
        "keep_high_watermark_apart",
        Rules { keep_high_watermark_apart: true, ..CORRECT },
        NEVER_TRUNCATED,
        CRASH,
    ),
    mutant(
        "adopt_old_ephemeral",
        Rules { adopt_old_ephemeral: true, ..CORRECT },
        ON_EVERY_DISK,
        Bounds { messages: 2, epochs: 1, ..CRASH },
    ),
    mutant(
        "adopt_old_ephemeral",
        Rules { adopt_old_ephemeral: true, ..CORRECT },
        IN_ORDER,
        Bounds { messages: 2, epochs: 2, ..CRASH },
    ),
    mutant(
        "believe_stale_read",
        Rules { believe_stale_read: true, ..CORRECT },
        DEPOSED,
        Bounds { late_answers: 1, isr_changes: 1, ..CRASH },
    ),
    mutant(
        "take_old_read_for_refusal",
        Rules { take_old_read_for_refusal: true, ..CORRECT },
        ON_EVERY_DISK,
        CHANGES,
    ),
    mutant(
        "delete_on_not_found",
        Rules { delete_on_not_found: true, ..CORRECT },
        ON_EVERY_DISK,
        Bounds { late_answers: 1, ..Bounds::named("one epoch") },
    ),
    mutant(
        "delete_without_stopping",
        Rules { delete_without_stopping: true, ..CORRECT },
        NOT_INTO_DELETED,
        DELETION,
    ),
    mutant(
        "strike_off_the_absent",
        Rules { strike_off_the_absent: true, ..CORRECT },
        NO_REPLICA_LEFT,
        Bounds { crashes: 1, ..DELETION },
    ),
    mutant(
        "deliver_without_lease",
        Rules { deliver_without_lease: true, ..CORRECT },
        SETTLED,
        LEASES,
    ),
    mutant("deliver_at_once", Rules { deliver_at_once: true, ..CORRECT }, SETTLED, LEASES),
    mutant(
        "pass_on_at_once",
        Rules { pass_on_at_once: true, ..CORRECT },
        SETTLED,
        Bounds { epochs: 3, moves: 1, ..LEASES },
    ),
    mutant("settle_before_lease", Rules { settle_before_lease: true, ..CORRECT }, SETTLED, LEASES),
    mutant(
        "deliver_while_leaving",
        Rules { deliver_while_leaving: true, ..CORRECT },
        SETTLED,
        Bounds { moves: 1, isr_changes: 1, ..LEASES },
    ),
    mutant(
        "write_without_version",
        Rules { write_without_version: true, ..CORRECT },
        ONE_LEADER,
        ELECTION,
    ),
    mutant(
        "deliver_before_commit",
        Rules { deliver_before_commit: true, ..CORRECT },
        ONLY_COMMITTED,
        Bounds { settles: 0, ..LEASES },
    ),
    mutant(
        "refuse_after_append",
        Rules { refuse_after_append: true, ..CORRECT },
        NEVER_REFUSED,
        Bounds::named("one epoch"),
    ),
    mutant(
        "never_swap",
        Rules { never_swap: true, ..CORRECT },
        LEADER_FOUND,
        Bounds { wipes: 1, isr_changes: 1, calm: true, ..CRASH },
    ),
    mutant(
        "keep_unreachable_leader",
        Rules { keep_unreachable_leader: true, ..CORRECT },
        MAJORITY_CONFIRMS,
        PARTITIONS,
    ),
    mutant(
        "campaign_without_majority",
        Rules { campaign_without_majority: true, ..CORRECT },
        NO_FLAPPING,
        PARTITIONS,
    ),
    mutant(
        "trust_restarted_log",
        Rules { trust_restarted_log: true, ..CORRECT },
        ON_EVERY_DISK,
        Bounds { crashes: 0, blackouts: 1, ..DAMAGE },
    ),
    mutant(
        "lead_without_voucher",
        Rules { lead_without_voucher: true, ..CORRECT },
        ON_EVERY_DISK,
        DAMAGE,
    ),
    mutant(
        "vouch_from_outside_isr",
        Rules { vouch_from_outside_isr: true, ..CORRECT },
        ON_EVERY_DISK,
        Bounds { isr_changes: 1, ..DAMAGE },
    ),
    mutant(
        "shrink_in_unverified_election",
        Rules { shrink_in_unverified_election: true, ..CORRECT },
        ON_EVERY_DISK,
        Bounds { min_isr: 1, isr_changes: 1, ..DAMAGE },
    ),
    mutant(
        "change_isr_without_voucher",
        Rules { change_isr_without_voucher: true, ..CORRECT },
        ON_EVERY_DISK,
        Bounds { min_isr: 1, isr_changes: 2, ..DAMAGE },
    ),
    mutant(
        "verify_below_high_watermark",
        Rules { verify_below_high_watermark: true, ..CORRECT },
        ON_EVERY_DISK,
        DAMAGE,
    ),
    mutant(
        "verify_before_epoch_start",
        Rules { verify_before_epoch_start: true, ..CORRECT },
        ON_EVERY_DISK,
        Bounds { epochs: 3, ..DAMAGE },
    ),
    mutant("keep_old_report", Rules { keep_old_report: true, ..CORRECT }, ON_EVERY_DISK, DAMAGE),
    mutant(
        "rank_every_epoch_start",
        Rules { rank_every_epoch_start: true, ..CORRECT },
        ON_EVERY_DISK,
        Bounds { epochs: 3, ..DAMAGE },
    ),
    mutant(
        "rank_no_epoch_start",
        Rules { rank_no_epoch_start: true, ..CORRECT },
        A_REPLICA_SURVIVES,
        Bounds { epochs: 3, ..DAMAGE },
    ),
    mutant(
        "never_step_down",
        Rules { never_step_down: true, ..CORRECT },
        LEADER_FOUND,
        Bounds { calm: true, ..DAMAGE },
    ),
    mutant(
        "wait_for_lost_disks",
        Rules { wait_for_lost_disks: true, ..CORRECT },
        LEADER_FOUND,
        Bounds {
            crashes: 0,
            blackouts: 1,
            damages: 0,
            isr_changes: 1,
            wipes: 1,
            calm: true,
            ..DAMAGE
        },
    ),
    mutant(
        "truncate_for_sole_survivor",
        Rules { truncate_for_sole_survivor: true, ..CORRECT },
        NEVER_SILENT,
        Bounds { survivors: 1, isr_changes: 1, ..DAMAGE },
    ),
];
