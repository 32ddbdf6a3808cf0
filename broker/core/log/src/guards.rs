//! Guard coverage counters for the state machines. A guard is a named safety rule; a test run in
//! which a guard never fired did not test that rule.

/// Declares a state machine's guards: the enum `Guard`, with a description of each rule, and the
/// counters `Guards`.
///
/// Counting is one increment in an array that the state machine owns, with no lock, clock or shared
/// state.
#[macro_export]
macro_rules! guards {
    ($($name:ident: $rule:literal,)*) => {
        /// A safety rule, named for the point where it blocks an action.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Guard {
            $(#[doc = $rule] $name,)*
        }

        impl Guard {
            /// All guards, in declaration order.
            pub const ALL: &'static [Guard] = &[$(Guard::$name,)*];

            /// A description of the rule.
            #[must_use]
            pub fn rule(self) -> &'static str {
                match self {
                    $(Guard::$name => $rule,)*
                }
            }
        }

        /// How often each guard fired.
        #[derive(Clone, PartialEq, Eq)]
        pub struct Guards([u32; Guard::ALL.len()]);

        impl Guards {
            /// Records that `guard` fired.
            #[inline]
            pub fn held(&mut self, guard: Guard) {
                let times = &mut self.0[guard as usize];
                *times = times.wrapping_add(1);
            }

            /// How often `guard` fired.
            #[must_use]
            pub fn times(&self, guard: Guard) -> u64 {
                u64::from(self.0[guard as usize])
            }

            /// Returns the counts and resets them.
            pub fn take(&mut self) -> Guards {
                std::mem::take(self)
            }
        }

        impl Default for Guards {
            fn default() -> Guards {
                Guards([0; Guard::ALL.len()])
            }
        }

        /// Lists only the guards that fired.
        impl std::fmt::Debug for Guards {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                let held = Guard::ALL.iter().map(|guard| (guard, self.times(*guard)));
                f.debug_map().entries(held.filter(|(_, times)| *times > 0)).finish()
            }
        }
    };
}
