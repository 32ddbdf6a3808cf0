//! The adapter between the protocol and the `stateright` checker, and the results of a search.
//!
//! A search fails if it never confirms a message in its last epoch, because an idle model violates
//! nothing. The checker stores 64-bit fingerprints; among ten million states, the odds that a
//! collision hides one are one in several hundred thousand.

use std::time::{Duration, Instant};

use stateright::{Checker, Expectation, HasDiscoveries, Model, Path, Property};

use crate::guarantees;
use crate::protocol::{Protocol, Step};
use crate::rules::{Bounds, Rules};
use crate::symmetry::representative;
use crate::trace;
use crate::world::World;

/// The protocol as a `stateright` model. States that differ only in broker names count as one.
#[derive(Clone, Debug)]
pub struct Checked {
    pub protocol: Protocol,
}

impl Model for Checked {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        vec![representative(&World::begin())]
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        self.protocol.enabled(world, steps);
    }

    fn next_state(&self, world: &World, step: Step) -> Option<World> {
        let next = representative(&self.protocol.apply(world, step));
        (next != *world).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Checked>> {
        guarantees::all(self)
    }
}

/// The result for one property.
#[derive(Clone, Debug)]
pub struct Verdict {
    pub property: &'static str,
    pub holds: bool,
    /// The trace of the violation, if there is one.
    pub trace: Option<String>,
}

/// The result of a search.
#[derive(Clone, Debug)]
pub struct SearchResult {
    pub states: usize,
    /// The longest of the shortest paths to any state, in steps.
    pub depth: usize,
    pub took: Duration,
    /// Whether every state within the bounds was visited.
    pub exhausted: bool,
    pub verdicts: Vec<Verdict>,
}

impl SearchResult {
    #[must_use]
    pub fn verdict(&self, property: &str) -> Option<&Verdict> {
        self.verdicts.iter().find(|verdict| verdict.property == property)
    }

    #[must_use]
    pub fn holds(&self) -> bool {
        self.exhausted && self.verdicts.iter().all(|verdict| verdict.holds)
    }
}

/// Explores every state within the bounds, for at most `timeout`.
#[must_use]
pub fn search(bounds: Bounds, threads: usize, timeout: Duration) -> SearchResult {
    let protocol = Protocol { rules: Rules::correct(), bounds };
    run(Checked { protocol }, threads, timeout, HasDiscoveries::AnyFailures)
}

/// Searches for a history that violates `guarantee` under `rules`.
#[must_use]
pub fn search_without(
    rules: Rules,
    bounds: Bounds,
    guarantee: &'static str,
    timeout: Duration,
) -> SearchResult {
    let protocol = Protocol { rules, bounds };
    run(Checked { protocol }, 1, timeout, HasDiscoveries::AnyOf([guarantee].into()))
}

fn run(checked: Checked, threads: usize, timeout: Duration, until: HasDiscoveries) -> SearchResult {
    let began = Instant::now();
    let properties = checked.properties();
    let search = checked
        .clone()
        .checker()
        .threads(threads)
        .timeout(timeout)
        .finish_when(until)
        .spawn_bfs()
        .join();
    let discoveries = search.discoveries();
    let verdict = |property: &Property<Checked>| {
        let path = discoveries.get(property.name);
        let wanted = property.expectation == Expectation::Sometimes;
        Verdict {
            property: property.name,
            holds: path.is_some() == wanted,
            trace: path
                .filter(|_| !wanted)
                .map(|path| checked.minimized_trace(property, path.clone())),
        }
    };
    let verdicts: Vec<Verdict> = properties.iter().map(verdict).collect();
    let took = began.elapsed();
    let exhausted = took < timeout;
    SearchResult {
        states: search.unique_state_count(),
        depth: search.max_depth(),
        took,
        exhausted,
        verdicts,
    }
}

impl Checked {
    /// The minimized trace of a violation.
    fn minimized_trace(&self, property: &Property<Checked>, path: Path<World, Step>) -> String {
        let mut steps = self.named(path);
        if let Some(short) = self.replay(property, &steps) {
            steps.truncate(short.len());
        }
        // Remove each step that the violation does not need. Start with the last, because removing
        // it may make earlier steps unnecessary.
        let mut at = steps.len();
        while at > 0 {
            at -= 1;
            let mut without = steps.clone();
            without.remove(at);
            if let Some(trace) = self.replay(property, &without) {
                steps.clear();
                steps.extend(trace.into_iter().map(|(step, _)| step));
                at = at.min(steps.len());
            }
        }
        let steps = self.replay(property, &steps).unwrap_or_default();
        trace::format_trace(&World::begin(), &steps)
    }

    /// The steps of a path, with the symmetry reduction undone so that every broker keeps its name.
    fn named(&self, path: Path<World, Step>) -> Vec<Step> {
        let (mut world, mut steps, mut possible) = (World::begin(), Vec::new(), Vec::new());
        for (next, _) in path.into_vec().into_iter().skip(1) {
            possible.clear();
            self.protocol.enabled(&world, &mut possible);
            let leads_there =
                |step: &&Step| representative(&self.protocol.apply(&world, **step)) == next;
            let step = possible.iter().find(leads_there).copied();
            let step = step.expect("enabled steps do not depend on broker names");
            world = self.protocol.apply(&world, step);
            steps.push(step);
        }
        steps
    }

    /// Replays `steps` up to the first state that violates the property. Returns `None` if a step
    /// is not enabled or no state violates it.
    fn replay(&self, property: &Property<Checked>, steps: &[Step]) -> Option<Vec<(Step, World)>> {
        let (mut world, mut trace, mut possible) = (World::begin(), Vec::new(), Vec::new());
        for step in steps {
            possible.clear();
            self.protocol.enabled(&world, &mut possible);
            if !possible.contains(step) {
                return None;
            }
            world = self.protocol.apply(&world, *step);
            trace.push((*step, world));
            if !(property.condition)(self, &world) {
                return Some(trace);
            }
        }
        None
    }
}
