//! What the benchmark of the store found: as a table, as JSON and as a picture.

use std::fmt::Write as _;

use serde_json::{Value, json};

use crate::median::median;

/// What is counted, and which way is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// Requests a second.
    Rate,
    /// Events that reach their watchers, a second.
    Events,
    /// Milliseconds within which 99 of 100 requests are answered.
    P99,
    /// Processor time of all members for each request, in microseconds.
    Processor,
    /// Resident memory.
    Memory,
    /// Milliseconds until something works again.
    Until,
}

impl Unit {
    /// As it stands in a table.
    pub fn name(self) -> &'static str {
        match self {
            Self::Rate => "requests/s",
            Self::Events => "events/s",
            Self::P99 => "ms for 99 %",
            Self::Processor => "CPU us each",
            Self::Memory => "MiB",
            Self::Until => "ms",
        }
    }

    fn is_more_better(self) -> bool {
        matches!(self, Self::Rate | Self::Events)
    }
}

/// One thing that was measured of all products.
pub struct Line {
    /// What was done.
    pub work: &'static str,
    /// Among so many keys.
    pub keys: u64,
    /// What is counted.
    pub unit: Unit,
    /// What ours is to be of the best peer's.
    pub wanted: Option<f64>,
    /// Of each product, ours first, a value for each round.
    pub values: Vec<Vec<f64>>,
}

/// A value with the digits that count.
pub fn short(value: f64) -> String {
    if value < 10.0 { format!("{value:.2}") } else { format!("{value:.0}") }
}

impl Line {
    /// That of each product that took part, ours first.
    pub fn medians(&self) -> impl Iterator<Item = f64> {
        self.values.iter().map(|values| median(values.iter().copied()))
    }

    /// Our median as a part of the best peer's; `None` without a peer.
    pub fn of_best_peer(&self) -> Option<f64> {
        let mut medians = self.medians();
        let ours = medians.next()?;
        let best = if self.unit.is_more_better() { f64::max } else { f64::min };
        medians.reduce(best).map(|peer| ours / peer)
    }

    /// The head of the table.
    pub fn head(products: &[&str]) -> String {
        let columns = format!("| work | keys | | {} | of the best peer | wanted |", products.join(" | "));
        let rule = "---|".repeat(products.len() + 5);
        format!("{columns}\n|{rule}")
    }

    /// Its row: medians, with the least and the most of all rounds.
    pub fn row(&self, products: usize) -> String {
        let cell = |values: &Vec<f64>| {
            let [least, most] = [f64::min, f64::max].map(|pick| values.iter().copied().reduce(pick));
            let [least, most] = [least, most].map(|value| short(value.unwrap_or_default()));
            format!("{} ({least} to {most})", short(median(values.iter().copied())))
        };
        let mut cells: Vec<String> = self.values.iter().map(cell).collect();
        cells.resize(products, "-".to_owned());
        let part = |part: Option<f64>| part.map_or("-".to_owned(), |part| format!("{part:.2}"));
        let (ours, wanted) = (part(self.of_best_peer()), part(self.wanted));
        let Self { work, keys, unit, .. } = self;
        format!("| {work} | {keys} | {} | {} | {ours} | {wanted} |", unit.name(), cells.join(" | "))
    }
}

/// All values of all rounds.
pub fn json(products: &[&str], lines: &[Line]) -> Value {
    let line = |line: &Line| {
        let values: serde_json::Map<String, Value> = products
            .iter()
            .zip(&line.values)
            .map(|(name, values)| ((*name).to_owned(), json!(values)))
            .collect();
        json!({
            "work": line.work, "keys": line.keys, "unit": line.unit.name(), "values": values,
            "of_best_peer": line.of_best_peer(), "wanted": line.wanted,
        })
    };
    json!({ "products": products, "lines": lines.iter().map(line).collect::<Vec<_>>() })
}

/// A bar for each line that has a peer: how many times as good ours is, and what is wanted.
pub fn svg(lines: &[Line]) -> String {
    const LEFT: f64 = 420.0;
    const ONE: f64 = 110.0;
    const ROW: f64 = 22.0;
    /// Longer ones are cut; the number beside them is not.
    const MOST: f64 = 4.0;
    let better = |line: &Line, part: f64| if line.unit.is_more_better() { part } else { 1.0 / part };
    let with_peers: Vec<(&Line, f64)> =
        lines.iter().filter_map(|line| Some((line, better(line, line.of_best_peer()?)))).collect();
    let (width, height) = (LEFT + ONE * MOST + 70.0, ROW * (with_peers.len() as f64 + 2.0));
    let mut out = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width} {height}\" \
         font-family=\"sans-serif\" font-size=\"12\">\n<rect width=\"{width}\" height=\"{height}\" fill=\"white\"/>\n\
         <text x=\"{}\" y=\"15\" text-anchor=\"middle\">best peer</text>\n",
        LEFT + ONE
    );
    let mut add = |text: std::fmt::Arguments<'_>| writeln!(out, "{text}").expect("a string takes all");
    for (number, (line, times)) in with_peers.iter().enumerate() {
        let top = ROW * (number as f64 + 1.0);
        let (text, length) = (top + 15.0, times.min(MOST) * ONE);
        let fill = if *times >= 1.0 { "#2a7f62" } else { "#b3541e" };
        add(format_args!(
            "<text x=\"{}\" y=\"{text}\" text-anchor=\"end\">{}, {} keys, {}</text>",
            LEFT - 8.0,
            line.work,
            line.keys,
            line.unit.name()
        ));
        add(format_args!(
            "<rect x=\"{LEFT}\" y=\"{}\" width=\"{length:.0}\" height=\"16\" fill=\"{fill}\"/>",
            top + 3.0
        ));
        add(format_args!("<text x=\"{:.0}\" y=\"{text}\">{times:.2}</text>", LEFT + length + 6.0));
        if let Some(wanted) = line.wanted {
            let at = LEFT + better(line, wanted) * ONE;
            add(format_args!("<path d=\"M{at:.0} {} v20\" stroke=\"#222\" stroke-width=\"2\"/>", top + 1.0));
        }
    }
    let one = LEFT + ONE;
    add(format_args!("<path d=\"M{one} 20 V{height}\" stroke=\"#888\" stroke-dasharray=\"3 3\"/>\n</svg>"));
    out
}
