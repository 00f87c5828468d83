//! The results as a Markdown table, and as plots of cost against size.

use std::collections::BTreeMap;

/// The sizes that the limits refer to.
const SMALL: usize = 100;
const REFERENCE: usize = 1000;
const LARGE: usize = 5000;
/// The most that any cost may grow from [`REFERENCE`] to [`LARGE`].
const MAX_GROWTH: f64 = 8.0;
const PLOTS_PER_LINE: usize = 3;
const PLOT_WIDTH: usize = 320;
const PLOT_HEIGHT: usize = 160;

/// The requirement at [`REFERENCE`] machines.
#[derive(Clone, Copy)]
pub enum Limit {
    None,
    AtMost(f64),
    /// A multiple of the value at [`SMALL`] machines.
    TimesSmall(f64),
}

struct Row {
    name: String,
    limit: Limit,
    values: BTreeMap<usize, f64>,
}

#[derive(Default)]
pub struct Report {
    sizes: Vec<usize>,
    rows: Vec<Row>,
}

impl Row {
    fn limit(&self) -> Option<f64> {
        match self.limit {
            Limit::None => None,
            Limit::AtMost(limit) => Some(limit),
            Limit::TimesSmall(factor) => Some(self.values.get(&SMALL)? * factor),
        }
    }

    fn growth(&self) -> Option<f64> {
        Some(self.values.get(&LARGE)? / self.values.get(&REFERENCE)?).filter(|it| !it.is_nan())
    }

    /// Both axes are linear and start at zero, so a cost that is proportional to the size is a diagonal.
    fn plot(&self, index: usize, largest: usize) -> String {
        let highest = self.values.values().copied().fold(f64::MIN_POSITIVE, f64::max);
        let (mut points, mut marks) = (String::new(), String::new());
        for (size, value) in &self.values {
            let (x, y) = (30 + 250 * size / largest, (130.0 - 80.0 * value / highest).round());
            points += &format!("{x},{y} ");
            marks += &format!(
                r#"<circle cx="{x}" cy="{y}" r="3"/><text x="{x}" y="{y}" dy="-7">{}</text>"#,
                number(Some(*value))
            );
            marks += &format!(r#"<text x="{x}" y="145" fill="gray">{size}</text>"#);
        }
        let (left, top) = (index % PLOTS_PER_LINE * PLOT_WIDTH, index / PLOTS_PER_LINE * PLOT_HEIGHT);
        format!(
            r#"<g transform="translate({left} {top})"><text x="160" y="22" font-weight="bold">{}</text>
<path d="M30 130H290" stroke="gray"/><polyline points="{points}" fill="none" stroke="teal" stroke-width="2"/>
{marks}</g>"#,
            self.name
        )
    }
}

fn number(value: Option<f64>) -> String {
    value
        .map(|it| {
            format!(
                "{it:.*}",
                if it >= 100.0 || it.fract() == 0.0 {
                    0
                } else if it >= 1.0 {
                    1
                } else {
                    2
                }
            )
        })
        .unwrap_or_default()
}

impl Report {
    /// Starts the column for this many machines.
    pub fn begin(&mut self, size: usize) {
        self.sizes.push(size);
    }

    pub fn add(&mut self, name: &str, value: f64, limit: Limit) {
        let size = *self.sizes.last().expect("a column has begun");
        eprintln!("{size} machines: {name}: {}", number(Some(value)));
        match self.rows.iter_mut().find(|row| row.name == name) {
            Some(row) => drop(row.values.insert(size, value)),
            None => self.rows.push(Row { name: name.to_owned(), limit, values: [(size, value)].into() }),
        }
    }

    /// The names of the rows that exceed a limit.
    pub fn misses(&self) -> Vec<&str> {
        let is_missed = |row: &&Row| {
            row.limit().zip(row.values.get(&REFERENCE)).is_some_and(|(limit, value)| *value > limit)
                || row.growth().is_some_and(|growth| growth > MAX_GROWTH)
        };
        self.rows.iter().filter(is_missed).map(|row| row.name.as_str()).collect()
    }

    pub fn table(&self) -> String {
        let sizes = String::from_iter(self.sizes.iter().map(|size| format!(" {size} |")));
        let mut text = format!(
            "| Machines |{sizes} Limit at {REFERENCE} | Growth to {LARGE} |\n|{}\n",
            "---|".repeat(self.sizes.len() + 3)
        );
        for row in &self.rows {
            let values = self
                .sizes
                .iter()
                .map(|size| row.values.get(size).copied())
                .chain([row.limit(), row.growth()]);
            text += &format!("| {} | {} |\n", row.name, Vec::from_iter(values.map(number)).join(" | "));
        }
        text
    }

    pub fn svg(&self) -> String {
        let largest = self.sizes.iter().copied().max().unwrap_or(1);
        let plots =
            String::from_iter(self.rows.iter().enumerate().map(|(index, row)| row.plot(index, largest)));
        let (width, height) =
            (PLOTS_PER_LINE * PLOT_WIDTH, self.rows.len().div_ceil(PLOTS_PER_LINE) * PLOT_HEIGHT + 30);
        format!(
            r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" font-family="sans-serif"
font-size="11" text-anchor="middle"><rect width="100%" height="100%" fill="white"/>{plots}
<text x="50%" y="{height}" dy="-10" fill="gray">Machines, with ten units each</text></svg>
"#
        )
    }
}
