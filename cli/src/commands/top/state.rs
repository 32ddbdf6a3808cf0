//! The state of `top`: the latest answers, and the tab, order, filter and scroll position that the
//! user chose. It does no I/O.

use bellwether_client::VirtualHost;
use bellwether_client::stats::{ClientSort, Overview, Page, QueueSort};
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

use crate::commands::explain::diagnosis::brokers;
use crate::commands::stats::grid::{Column, Grid};
use crate::commands::stats::{Order, connections, consumers, queues};
use crate::commands::table::counted;

/// A window starts at a multiple of this many rows, and extends as far beyond the visible rows in
/// both directions, so that scrolling rarely waits for a broker.
const WINDOW_STEP: usize = 100;
/// No name is longer.
const FILTER_BYTES_MAX: usize = 255;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tab {
    Queues,
    Connections,
    Consumers,
    Brokers,
    Issues,
}

pub const TABS: [Tab; 5] =
    [Tab::Queues, Tab::Connections, Tab::Consumers, Tab::Brokers, Tab::Issues];

/// A listing that brokers sort, with its order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listing {
    Queues(Order<QueueSort>),
    Connections(Order<ClientSort>),
    Consumers(Order<ClientSort>),
}

/// The part of a listing to fetch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Window {
    pub listing: Listing,
    pub filter: String,
    pub offset: u32,
    pub limit: u32,
}

/// The fetched part of a listing.
#[derive(Debug)]
pub struct Rows {
    pub grid: Grid,
    /// The position of the first fetched row.
    pub offset: usize,
    /// The number of rows that pass the filter.
    pub count: usize,
}

impl Rows {
    pub fn new<T, K>(page: &Page<T>, columns: &[Column<T>], order: Order<K>, offset: u32) -> Rows {
        let mut grid = Grid::new(columns, &page.items);
        grid.mark_sorted(order.column, order.descending);
        let count = usize::try_from(page.filtered).unwrap_or(usize::MAX);
        Rows { grid, offset: offset as usize, count }
    }
}

/// An answer from the cluster, or why there is none.
#[derive(Debug)]
pub enum Update {
    Overview(Result<Box<Overview>, String>),
    Health(Result<Vec<String>, String>),
    Rows(Window, Result<Rows, String>),
}

/// What the user chose on one tab.
#[derive(Debug, Default)]
pub struct Pane {
    /// An index into the listing's orders.
    order: usize,
    reversed: bool,
    pub filter: String,
    /// The first visible row.
    pub scroll: usize,
}

impl Pane {
    fn order<K: Copy>(&self, orders: &[Order<K>]) -> Order<K> {
        let order = orders[self.order];
        Order { descending: order.descending != self.reversed, ..order }
    }
}

#[derive(Debug)]
pub struct State {
    /// The only virtual host that is shown, if any.
    pub host: Option<VirtualHost>,
    pub overview: Result<Box<Overview>, String>,
    /// The issues that `cluster status` lists, or why they are unknown.
    pub health: Result<Vec<String>, String>,
    /// The current tab's rows. `None` until the first answer.
    pub rows: Option<Result<Rows, String>>,
    pub tab: Tab,
    panes: [Pane; TABS.len()],
    /// Whether keys go to the filter.
    pub editing: bool,
    /// The number of visible rows at the last draw.
    page_rows: usize,
    pub quit: bool,
}

impl State {
    pub fn new(host: Option<VirtualHost>) -> State {
        let mut panes: [Pane; TABS.len()] = Default::default();
        let by_ready = queues::ORDERS.iter().position(|order| order.key == QueueSort::Ready);
        panes[Tab::Queues as usize].order = by_ready.unwrap_or_default();
        State {
            host,
            overview: Err("no broker has been asked yet".to_owned()),
            health: Err("checking…".to_owned()),
            rows: None,
            tab: Tab::Queues,
            panes,
            editing: false,
            page_rows: 1,
            quit: false,
        }
    }

    pub fn pane(&self) -> &Pane {
        &self.panes[self.tab as usize]
    }

    /// The rows to fetch for the current tab, if it has a listing.
    pub fn window(&self) -> Option<Window> {
        let pane = self.pane();
        let listing = match self.tab {
            Tab::Queues => Listing::Queues(pane.order(&queues::ORDERS)),
            Tab::Connections => Listing::Connections(pane.order(&connections::ORDERS)),
            Tab::Consumers => Listing::Consumers(pane.order(&consumers::ORDERS)),
            Tab::Brokers | Tab::Issues => return None,
        };
        let rows = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        Some(Window {
            listing,
            filter: pane.filter.clone(),
            offset: rows((pane.scroll / WINDOW_STEP).saturating_sub(1) * WINDOW_STEP),
            limit: rows(3 * WINDOW_STEP + self.page_rows),
        })
    }

    /// Takes an answer. A failure replaces the old figures, which would otherwise look current.
    pub fn apply(&mut self, update: Update) {
        match update {
            Update::Overview(overview) => self.overview = overview,
            Update::Health(health) => self.health = health,
            Update::Rows(asked, rows) => {
                let same = |now: Window| now.listing == asked.listing && now.filter == asked.filter;
                if self.window().is_some_and(same) {
                    self.rows = Some(rows);
                }
            }
        }
    }

    /// What needs attention, most severe first.
    pub fn issues(&self) -> Vec<String> {
        let overview = match &self.overview {
            Ok(overview) => overview,
            Err(why) => return vec![format!("The cluster does not answer: {why}")],
        };
        let mut issues = Vec::new();
        if !overview.unanswered.is_empty() {
            issues.push(format!("No answer from {}.", brokers(&overview.unanswered)));
        }
        if overview.totals.queues_unknown > 0 {
            let queues = counted(overview.totals.queues_unknown, "queue", "queues");
            issues.push(format!("The figures of {queues} are unknown."));
        }
        let missing = (!issues.is_empty()).then(|| issues.join(" "));
        missing.into_iter().chain(self.health.iter().flatten().cloned()).collect()
    }

    /// Records that `visible` of `count` rows fit, and returns the first visible one.
    pub fn clamp_scroll(&mut self, count: usize, visible: usize) -> usize {
        self.page_rows = visible.max(1);
        let pane = &mut self.panes[self.tab as usize];
        pane.scroll = pane.scroll.min(count.saturating_sub(self.page_rows));
        pane.scroll
    }

    pub fn press(&mut self, key: KeyEvent) {
        if key.modifiers.contains(KeyModifiers::CONTROL) {
            self.quit |= key.code == KeyCode::Char('c');
            return;
        }
        let (has_listing, tab) = (self.window().is_some(), self.tab as usize);
        let pane = &mut self.panes[tab];
        match key.code {
            KeyCode::Char(_) if self.editing && pane.filter.len() >= FILTER_BYTES_MAX => {}
            KeyCode::Char(character) if self.editing => {
                pane.filter.push(character);
                pane.scroll = 0;
            }
            KeyCode::Backspace if self.editing => drop(pane.filter.pop()),
            KeyCode::Enter => self.editing = false,
            KeyCode::Esc => (self.editing, pane.filter) = (false, String::new()),
            KeyCode::Char('/') => self.editing = has_listing,
            KeyCode::Char('q') => self.quit = true,
            KeyCode::Char('r') => (pane.reversed, pane.scroll) = (!pane.reversed, 0),
            KeyCode::Char('s') => self.cycle_order(true),
            KeyCode::Char('S') => self.cycle_order(false),
            KeyCode::Char(digit @ '1'..='5') => self.open(usize::from(digit as u8 - b'1')),
            KeyCode::Tab | KeyCode::Right => self.open(tab + 1),
            KeyCode::BackTab | KeyCode::Left => self.open(tab + TABS.len() - 1),
            other => pane.scroll = scrolled(pane.scroll, other, self.page_rows),
        }
    }

    fn open(&mut self, index: usize) {
        let tab = TABS[index % TABS.len()];
        if tab != self.tab {
            (self.tab, self.rows, self.editing) = (tab, None, false);
        }
    }

    fn cycle_order(&mut self, forward: bool) {
        let count = match self.tab {
            Tab::Queues => queues::ORDERS.len(),
            Tab::Connections => connections::ORDERS.len(),
            Tab::Consumers => consumers::ORDERS.len(),
            Tab::Brokers | Tab::Issues => return,
        };
        let pane = &mut self.panes[self.tab as usize];
        pane.order = (pane.order + if forward { 1 } else { count - 1 }) % count;
        (pane.reversed, pane.scroll) = (false, 0);
    }
}

/// The scroll position after `key`. The next draw limits it to the number of rows.
fn scrolled(scroll: usize, key: KeyCode, page_rows: usize) -> usize {
    match key {
        KeyCode::Up | KeyCode::Char('k') => scroll.saturating_sub(1),
        KeyCode::Down | KeyCode::Char('j') => scroll.saturating_add(1),
        KeyCode::PageUp => scroll.saturating_sub(page_rows),
        KeyCode::PageDown | KeyCode::Char(' ') => scroll.saturating_add(page_rows),
        KeyCode::Home | KeyCode::Char('g') => 0,
        KeyCode::End | KeyCode::Char('G') => usize::MAX,
        _ => scroll,
    }
}
