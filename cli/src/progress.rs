//! Progress bars for long operations, drawn on standard error if it is a terminal.

use std::fmt::Write;
use std::time::{Duration, Instant};

use indicatif::{
    HumanCount, MultiProgress, ProgressBar, ProgressDrawTarget, ProgressState, ProgressStyle,
};

/// Redraw rate: smooth enough to watch, at negligible cost.
const REDRAWS_PER_SECOND: u8 = 10;
/// Interval between progress lines when no bar can be drawn.
const LINE_EVERY: Duration = Duration::from_secs(10);

/// Creates a container for progress bars. It is hidden if standard error is not a terminal.
pub fn multi_bar() -> MultiProgress {
    MultiProgress::with_draw_target(ProgressDrawTarget::stderr_with_hz(REDRAWS_PER_SECOND))
}

/// Adds a bar of `length` steps, or a running counter if the total is unknown.
pub fn bar(board: &MultiProgress, what: &'static str, length: Option<u64>) -> ProgressBar {
    let (bar, template) = match length {
        Some(length) => {
            (ProgressBar::new(length), "{prefix:>10} {wide_bar} {human_pos}/{human_len} {rate:>14}")
        }
        None => (ProgressBar::no_length(), "{prefix:>10} {human_pos} {rate}"),
    };
    let style = ProgressStyle::with_template(template)
        .expect("the template is well-formed")
        .with_key("rate", rate);
    board.add(bar.with_style(style).with_prefix(what))
}

/// Prints periodic progress lines when the bar is hidden, for example in a script's log.
#[derive(Debug)]
pub struct Lines(Instant);

impl Lines {
    /// Starts the timer. The first line is due after `LINE_EVERY`.
    pub fn start() -> Lines {
        Lines(Instant::now() + LINE_EVERY)
    }

    /// Prints a line to standard error if the bar is hidden and a line is due.
    pub fn print_if_due(&mut self, bar: &ProgressBar, text: impl FnOnce() -> String) {
        if bar.is_hidden() && Instant::now() >= self.0 {
            eprintln!("{}", text());
            self.0 = Instant::now() + LINE_EVERY;
        }
    }
}

/// Counts messages: in a bar on a terminal, and otherwise in periodic lines.
pub struct Meter {
    bar: ProgressBar,
    lines: Lines,
}

impl Meter {
    pub fn start(what: &'static str, total: Option<u64>) -> Meter {
        Meter { bar: bar(&multi_bar(), what, total), lines: Lines::start() }
    }

    pub fn add(&mut self, messages: u64) {
        let Meter { bar, lines } = self;
        bar.inc(messages);
        lines.print_if_due(bar, || {
            let total =
                bar.length().map_or(String::new(), |all| format!(" of {}", HumanCount(all)));
            format!("{} {}{total} messages", bar.prefix(), HumanCount(bar.position()))
        });
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}

/// Formats the rate in whole messages per second.
fn rate(state: &ProgressState, out: &mut dyn Write) {
    // Ignore a formatting error: the bar then omits the rate.
    let _shown = write!(out, "{}/s", HumanCount(state.per_sec().round() as u64));
}
