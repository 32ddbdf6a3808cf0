//! `bellwether top`: a live view of the cluster in the terminal.
//!
//! `state` holds what is shown and handles keys, `view` draws it, and `poll` fetches it. Brokers
//! sort and filter, and only the rows around the visible ones are fetched, so the cost does not
//! grow with the number of queues. This file owns the terminal and the event loop.

mod brokers;
mod header;
mod poll;
mod state;
#[cfg(test)]
mod tests;
mod view;

use std::io::{self, IsTerminal as _};
use std::time::Duration;

use clap::Args;
use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{self, Event};
use tokio::sync::{mpsc, watch};

use super::ClientArgs;
use crate::outcome::Failure;
use crate::signals::Signals;
use crate::suggestions;
use crate::values::DurationArg;
use poll::Poller;
use state::{State, Update, Window};

const INTERVAL_MIN: Duration = Duration::from_millis(200);
/// The capacity of the channels for key presses and for answers.
const EVENTS_MAX: usize = 64;

/// Flags of `top`.
#[derive(Args, Debug)]
#[command(
    after_help = "Shows all virtual hosts that the user may see, unless --vhost is given.\n\n\
    Keys:\n  \
    Tab, 1 to 5   queues, connections, consumers, brokers, issues\n  \
    Up, Down      scroll; also j, k, PgUp, PgDn, Home and End\n  \
    s, S          sort by the next or the previous column\n  \
    r             reverse the order\n  \
    /             filter by name; Enter keeps the filter and Esc clears it\n  \
    q, Ctrl-C     quit"
)]
pub struct TopArgs {
    /// Time between refreshes, at least 200ms
    #[arg(long, value_name = "TIME", default_value = "1s")]
    interval: DurationArg,
    #[command(flatten)]
    client: ClientArgs,
}

/// Shows the cluster until the user quits or a signal arrives.
pub async fn run(args: TopArgs) -> Result<(), Failure> {
    check(&args)?;
    let client = args.client.client().await?;
    let host = suggestions::adds_vhost().then_some(args.client.vhost);
    // A refusal belongs on the normal screen, with an exit code.
    let overview = client.overview(host.as_ref()).await?;
    let mut state = State::new(host.clone());
    state.apply(Update::Overview(Ok(Box::new(overview))));
    let (wanted, windows) = watch::channel(state.window());
    let (updates, answers) = mpsc::channel(EVENTS_MAX);
    let poller = Poller { client, host, interval: args.interval.0, updates };
    let mut signals = Signals::catch()?;
    let mut screen = Screen::open()?;
    let shown = tokio::select! {
        shown = show(&mut screen.0, state, answers, wanted) => shown,
        () = poller.run(windows) => Ok(()),
        () = signals.next() => Ok(()),
    };
    shown.map_err(|error| Failure::NotDone(format!("the terminal failed: {error}")))
}

fn check(args: &TopArgs) -> Result<(), Failure> {
    if args.interval.0 < INTERVAL_MIN {
        return Err(Failure::usage("--interval must be at least 200ms"));
    }
    let is_dumb = std::env::var_os("TERM").is_some_and(|name| name == "dumb");
    if args.client.json || is_dumb || !io::stdout().is_terminal() || !io::stdin().is_terminal() {
        return Err(Failure::usage(
            "top needs an interactive terminal and has no JSON output; in a script, use \
             `bellwether queue list --json` or `bellwether cluster status --json`",
        ));
    }
    Ok(())
}

/// The terminal in raw mode, on its alternate screen. Dropping it restores the terminal, and so
/// does a panic.
struct Screen(DefaultTerminal);

impl Screen {
    fn open() -> Result<Screen, Failure> {
        ratatui::try_init().map(Screen).map_err(|error| {
            ratatui::restore();
            Failure::NotDone(format!("cannot set up the terminal: {error}"))
        })
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        ratatui::restore();
    }
}

async fn show(
    terminal: &mut DefaultTerminal,
    mut state: State,
    mut answers: mpsc::Receiver<Update>,
    wanted: watch::Sender<Option<Window>>,
) -> io::Result<()> {
    let mut events = read_events();
    while !state.quit {
        // Handle a burst of keys, such as pasted text, before drawing again.
        if events.is_empty() {
            terminal.draw(|frame| view::draw(frame, &mut state))?;
            let window = state.window();
            if *wanted.borrow() != window {
                wanted.send_replace(window);
            }
        }
        tokio::select! {
            Some(update) = answers.recv() => state.apply(update),
            event = events.recv() => match event.transpose()? {
                Some(Event::Key(key)) if key.is_press() => state.press(key),
                // The next draw adapts to a resize.
                Some(_) => {}
                None => break,
            },
        }
    }
    Ok(())
}

/// Reads the terminal on a thread, because the call blocks.
fn read_events() -> mpsc::Receiver<io::Result<Event>> {
    let (sender, events) = mpsc::channel(EVENTS_MAX);
    std::thread::spawn(move || while sender.blocking_send(event::read()).is_ok() {});
    events
}
