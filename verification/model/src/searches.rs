//! The searches. Each is exhaustive, with bounds as wide as its combination of faults allows.

use crate::rules::Bounds;

const COARSE: Bounds = Bounds { coarse: true, ..Bounds::named("") };
const DAMAGE: Bounds = Bounds { verification: true, damages: 1, epochs: 2, ..COARSE };

/// All searches. They take several minutes on two cores.
pub const ALL: [Bounds; 17] = [
    Bounds { name: "elections", messages: 3, epochs: 3, crashes: 2, ..COARSE },
    Bounds {
        name: "small steps",
        messages: 2,
        epochs: 2,
        crashes: 2,
        isr_changes: 1,
        ..Bounds::named("")
    },
    Bounds { name: "in-sync set", messages: 2, epochs: 2, crashes: 1, isr_changes: 2, ..COARSE },
    Bounds {
        name: "one copy is enough",
        min_isr: 1,
        messages: 1,
        epochs: 3,
        crashes: 1,
        isr_changes: 1,
        ..COARSE
    },
    Bounds {
        name: "lost disk",
        messages: 1,
        epochs: 3,
        crashes: 2,
        wipes: 1,
        isr_changes: 1,
        ..COARSE
    },
    Bounds {
        name: "sessions",
        messages: 1,
        epochs: 3,
        crashes: 1,
        expiries: 1,
        late_answers: 1,
        ..COARSE
    },
    Bounds {
        name: "leases",
        messages: 1,
        epochs: 3,
        settles: 1,
        deliveries: true,
        moves: 1,
        ..COARSE
    },
    Bounds {
        name: "leases and crashes",
        messages: 1,
        epochs: 2,
        crashes: 2,
        settles: 1,
        deliveries: true,
        moves: 1,
        ..COARSE
    },
    Bounds {
        name: "deletion",
        messages: 1,
        epochs: 2,
        crashes: 1,
        late_answers: 1,
        deletes: true,
        ..COARSE
    },
    Bounds {
        name: "calm",
        messages: 1,
        epochs: 2,
        crashes: 1,
        wipes: 1,
        expiries: 1,
        isr_changes: 1,
        calm: true,
        ..COARSE
    },
    Bounds {
        name: "partitions",
        epochs: 2,
        crashes: 1,
        isr_changes: 1,
        partitions: true,
        ..COARSE
    },
    Bounds { name: "damage and elections", epochs: 3, crashes: 1, ..DAMAGE },
    Bounds { name: "damage twice", crashes: 2, damages: 2, isr_changes: 1, ..DAMAGE },
    Bounds { name: "damage in a blackout", epochs: 3, blackouts: 1, ..DAMAGE },
    Bounds { name: "damage and leases", crashes: 1, deliveries: true, settles: 1, ..DAMAGE },
    Bounds {
        name: "damage and recovery",
        blackouts: 1,
        wipes: 1,
        isr_changes: 1,
        calm: true,
        ..DAMAGE
    },
    Bounds {
        name: "damage to a sole survivor",
        blackouts: 1,
        survivors: 1,
        isr_changes: 2,
        ..DAMAGE
    },
];

/// Smaller searches for `cargo test`.
pub const QUICK: [Bounds; 7] = [
    Bounds { name: "elections", messages: 2, epochs: 2, crashes: 1, ..Bounds::named("") },
    Bounds { name: "in-sync set", epochs: 2, isr_changes: 2, crashes: 1, wipes: 1, ..COARSE },
    Bounds { name: "leases", epochs: 2, settles: 1, deliveries: true, moves: 1, ..COARSE },
    Bounds { name: "deletion", epochs: 2, crashes: 1, deletes: true, ..COARSE },
    Bounds { name: "calm", epochs: 2, crashes: 1, wipes: 1, calm: true, ..COARSE },
    Bounds { name: "partitions", epochs: 2, isr_changes: 1, partitions: true, ..COARSE },
    Bounds { name: "damage", blackouts: 1, calm: true, ..DAMAGE },
];
