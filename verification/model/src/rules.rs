//! The guards that can be switched off, and the bounds of a search.

/// The protocol's guards, each named for the faulty behaviour that it prevents. All `false` is the
/// correct protocol.
///
/// Tests enable the faults one at a time, and the checker must find a counterexample for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    /// A confirm ignores one in-sync member.
    pub confirm_without_one_isr_member: bool,
    /// A candidate keeps following while its proposal is in flight.
    pub answer_old_epoch_after_standing: bool,
    /// An out-of-sync replica campaigns.
    pub stand_outside_isr: bool,
    /// A broker with a wiped disk keeps its ISR membership.
    pub skip_store_id: bool,
    /// A follower truncates to its high watermark instead of asking where the logs diverge.
    pub truncate_to_high_watermark: bool,
    /// The in-sync set shrinks below `min_isr`.
    pub shrink_below_min_isr: bool,
    /// Confirms wait for a joining replica only after the ISR change is decided.
    pub expand_before_counted: bool,
    /// A replica joins when it is durable up to the high watermark, but not past the epoch start.
    pub expand_before_epoch_start: bool,
    /// A follower reports unsynced writes.
    pub ack_before_sync: bool,
    /// A follower retries a failed sync and trusts the result.
    pub retry_failed_sync: bool,
    /// A high watermark is persisted ahead of earlier truncations.
    pub keep_high_watermark_apart: bool,
    /// A restarted broker resumes its previous incarnation, and the epoch that it led.
    pub adopt_old_ephemeral: bool,
    /// A restarted broker trusts a read that may be stale.
    pub believe_stale_read: bool,
    /// A read of the old version is treated as the refusal of a change in flight.
    pub take_old_read_for_refusal: bool,
    /// A leader answers followers before the start of its epoch is on its own disk.
    pub answer_before_start_synced: bool,
    /// A broker deletes its replica when it does not find the queue's state.
    pub delete_on_not_found: bool,
    /// A queue is deleted while its leader keeps serving.
    pub delete_without_stopping: bool,
    /// One broker acknowledges a tombstone for another that is down.
    pub strike_off_the_absent: bool,
    /// A leader delivers and accepts settles without lease grants.
    pub deliver_without_lease: bool,
    /// A new leader delivers at once, while its predecessor may still hold a lease.
    pub deliver_at_once: bool,
    /// A leader hands over or resigns before it may deliver.
    pub pass_on_at_once: bool,
    /// A new leader accepts settles of messages that its predecessor may still deliver.
    pub settle_before_lease: bool,
    /// A leader that has named a successor keeps delivering until it learns the result.
    pub deliver_while_leaving: bool,
    /// Writes to the coordinator skip the version check.
    pub write_without_version: bool,
    /// A leader delivers uncommitted messages.
    pub deliver_before_commit: bool,
    /// A publish is refused after it was appended.
    pub refuse_after_append: bool,
    /// A permanently lost member is never replaced.
    pub never_swap: bool,
    /// Nobody campaigns while the leader has its session.
    pub keep_unreachable_leader: bool,
    /// A member campaigns as soon as it has lost the leader itself.
    pub campaign_without_majority: bool,
    /// A restarted replica trusts its log, as releases before 0.1.4 do.
    pub trust_restarted_log: bool,
    /// An unverified member leads once it has found another member that is not ahead of it.
    pub lead_without_voucher: bool,
    /// A replica outside the ISR vouches for a provisional leader.
    pub vouch_from_outside_isr: bool,
    /// An unverified candidate removes the old leader from the ISR.
    pub shrink_in_unverified_election: bool,
    /// A provisional leader changes the ISR.
    pub change_isr_without_voucher: bool,
    /// A follower is verified before it reaches its leader's high watermark.
    pub verify_below_high_watermark: bool,
    /// A follower is verified before it holds its leader's epoch start.
    pub verify_before_epoch_start: bool,
    /// A leader keeps a follower's earlier report when it answers a new subscription.
    pub keep_old_report: bool,
    /// Uncommitted epoch starts count towards a log's rank.
    pub rank_every_epoch_start: bool,
    /// Committed epoch starts do not count towards a log's rank.
    pub rank_no_epoch_start: bool,
    /// An unverified leader never resigns.
    pub never_step_down: bool,
    /// An unverified member waits for a voucher although all other members have new disks.
    pub wait_for_lost_disks: bool,
    /// A replica truncates what a sole survivor lacked, and the queue is not marked as tainted.
    pub truncate_for_sole_survivor: bool,
}

impl Rules {
    /// The correct protocol.
    #[must_use]
    pub const fn correct() -> Rules {
        Rules {
            confirm_without_one_isr_member: false,
            answer_old_epoch_after_standing: false,
            stand_outside_isr: false,
            skip_store_id: false,
            truncate_to_high_watermark: false,
            shrink_below_min_isr: false,
            expand_before_counted: false,
            expand_before_epoch_start: false,
            ack_before_sync: false,
            retry_failed_sync: false,
            keep_high_watermark_apart: false,
            adopt_old_ephemeral: false,
            believe_stale_read: false,
            take_old_read_for_refusal: false,
            answer_before_start_synced: false,
            delete_on_not_found: false,
            delete_without_stopping: false,
            strike_off_the_absent: false,
            deliver_without_lease: false,
            deliver_at_once: false,
            pass_on_at_once: false,
            settle_before_lease: false,
            deliver_while_leaving: false,
            write_without_version: false,
            deliver_before_commit: false,
            refuse_after_append: false,
            never_swap: false,
            keep_unreachable_leader: false,
            campaign_without_majority: false,
            trust_restarted_log: false,
            lead_without_voucher: false,
            vouch_from_outside_isr: false,
            shrink_in_unverified_election: false,
            change_isr_without_voucher: false,
            verify_below_high_watermark: false,
            verify_before_epoch_start: false,
            keep_old_report: false,
            rank_every_epoch_start: false,
            rank_no_epoch_start: false,
            never_step_down: false,
            wait_for_lost_disks: false,
            truncate_for_sole_survivor: false,
        }
    }
}

/// The bounds of a search: which events may occur in a run, and how often. Within them, the search
/// is exhaustive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    pub name: &'static str,
    pub min_isr: u8,
    /// Messages that are published.
    pub messages: u8,
    /// Epochs, including the first. The number of elections is one less.
    pub epochs: u8,
    /// Proposed ISR changes.
    pub isr_changes: u8,
    /// Crashes, each with and without loss of unsynced data.
    pub crashes: u8,
    /// Disks that are lost, while their broker is down.
    pub wipes: u8,
    /// Whether restarted replicas verify their logs. Damage and lost disks then hit one broker only.
    pub verification: bool,
    /// Restarts with a log that silently lost synced data. Needs `verification`.
    pub damages: u8,
    /// Power failures of all brokers at once.
    pub blackouts: u8,
    /// Elections of a sole survivor that has stopped waiting for the other members.
    pub survivors: u8,
    /// Session expiries of running brokers.
    pub expiries: u8,
    /// Reads and responses that arrive after later events.
    pub late_answers: u8,
    /// Whether deliveries and leases are modelled. `settles` limits the settled messages.
    pub deliveries: bool,
    pub settles: u8,
    /// Resignations and hand-overs.
    pub moves: u8,
    /// The queue is deleted.
    pub deletes: bool,
    /// Use fewer, larger steps, which allows wider bounds. A follower appends, syncs and reports in
    /// one step, and a leader confirms as soon as it can. Earlier confirms only make the guarantees
    /// harder to keep.
    pub coarse: bool,
    /// Also check from every state that a leader emerges once faults end.
    pub calm: bool,
    /// Every state is also followed through every lasting partition. Needs `min_isr` 2 and no
    /// wipes.
    pub partitions: bool,
}

impl Bounds {
    /// The base for other bounds: one epoch and no faults.
    #[must_use]
    pub const fn named(name: &'static str) -> Bounds {
        Bounds {
            name,
            min_isr: 2,
            messages: 1,
            epochs: 1,
            isr_changes: 0,
            crashes: 0,
            wipes: 0,
            verification: false,
            damages: 0,
            blackouts: 0,
            survivors: 0,
            expiries: 0,
            late_answers: 0,
            deliveries: false,
            settles: 0,
            moves: 0,
            deletes: false,
            coarse: false,
            calm: false,
            partitions: false,
        }
    }
}

impl std::fmt::Display for Bounds {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "3 replicas, min_isr {}, {} messages, {} epochs",
            self.min_isr, self.messages, self.epochs
        )?;
        for (how_many, what) in [
            (self.isr_changes, "changes of the in-sync set"),
            (self.crashes, "crashes with or without loss of the tail"),
            (self.wipes, "lost disks"),
            (self.damages, "silent losses of synced data"),
            (self.blackouts, "power failures of all brokers"),
            (self.survivors, "sole survivors that stop waiting"),
            (self.expiries, "expired sessions"),
            (self.late_answers, "stale reads or late answers"),
            (self.settles, "settles"),
            (self.moves, "resignations or hand-overs"),
        ] {
            if how_many > 0 {
                write!(f, ", {how_many} {what}")?;
            }
        }
        for (there, what) in [
            (self.verification, "log verification"),
            (self.deliveries, "leases"),
            (self.deletes, "a deletion"),
            (self.partitions, "every lasting partition"),
            (self.coarse, "in coarse steps"),
        ] {
            if there {
                write!(f, ", {what}")?;
            }
        }
        write!(f, "; lost answers, frozen brokers and an absent coordinator without bound")
    }
}
