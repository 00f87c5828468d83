//! How cost grows from the fewest keys to the most.

use crate::median::median;
use crate::table::{Line, Unit, short};

/// A table of all that was measured among several numbers of keys; empty if nothing was. The cost of
/// a rate is the time for each request. It grows by an amount and by a factor, and both are shown:
/// the same amount is a larger factor for whoever is faster. Each round is compared with itself. The
/// factor of the means follows: a merge that happens in few rounds is in no median.
pub fn table(products: &[&str], lines: &[Line]) -> String {
    let row = |first: &Line| {
        let same = || lines.iter().filter(|line| (line.work, line.unit) == (first.work, first.unit));
        let last = same().max_by_key(|line| line.keys)?;
        let is_first = same().all(|line| line.keys >= first.keys) && last.keys > first.keys;
        is_first.then(|| row(first, last, products.len()))
    };
    let rows: String = lines.iter().filter_map(row).collect();
    if rows.is_empty() {
        return rows;
    }
    let rule = "---|".repeat(products.len() + 3);
    format!("\n| how cost grows | keys | | {} |\n|{rule}\n{rows}", products.join(" | "))
}

fn row(few: &Line, many: &Line, products: usize) -> String {
    let is_rate = matches!(few.unit, Unit::Rate | Unit::Events);
    let cost = |value: f64| if is_rate { 1e6 / value } else { value };
    let cell = |(few, many): (&Vec<f64>, &Vec<f64>)| {
        let rounds = || few.iter().zip(many).map(|(from, to)| (cost(*from), cost(*to)));
        let amount = median(rounds().map(|(from, to)| to - from));
        let factors = || rounds().map(|(from, to)| to / from);
        let [least, most] = [f64::min, f64::max].map(|pick| factors().reduce(pick).unwrap_or_default());
        let sign = if amount < 0.0 { '-' } else { '+' };
        let of_means = rounds().map(|(_, to)| to).sum::<f64>() / rounds().map(|(from, _)| from).sum::<f64>();
        let (amount, factor) = (short(amount.abs()), median(factors()));
        format!("{sign}{amount}, {factor:.2}x ({least:.2} to {most:.2}), means {of_means:.2}x")
    };
    let mut cells: Vec<String> = few.values.iter().zip(&many.values).map(cell).collect();
    cells.resize(products, "-".to_owned());
    let unit = if is_rate { "us each" } else { few.unit.name() };
    format!("| {} | {} to {} | {unit} | {} |\n", few.work, few.keys, many.keys, cells.join(" | "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_that_falls_is_a_cost_that_grows() {
        let line = |keys, unit, ours: f64, peer: f64| Line {
            work: "put",
            keys,
            unit,
            wanted: None,
            values: vec![vec![ours], vec![peer]],
        };
        let lines = [
            line(10, Unit::Rate, 50_000.0, 10_000.0),
            line(10, Unit::Memory, 20.0, 40.0),
            line(10, Unit::P99, 1.0, 1.0),
            line(50, Unit::Rate, 1.0, 1.0),
            line(99, Unit::Rate, 25_000.0, 8_000.0),
            line(99, Unit::Memory, 15.0, 400.0),
        ];
        let want = [
            "| put | 10 to 99 | us each | +20, 2.00x (2.00 to 2.00), means 2.00x | +25, 1.25x (1.25 to 1.25), means 1.25x | - |",
            "| put | 10 to 99 | MiB | -5.00, 0.75x (0.75 to 0.75), means 0.75x | +360, 10.00x (10.00 to 10.00), means 10.00x | - |",
        ];
        assert_eq!(table(&["a", "b", "c"], &lines).lines().skip(3).collect::<Vec<_>>(), want);
        assert_eq!(table(&["a", "b"], &lines[..3]), "");
    }

    #[test]
    fn a_round_in_which_the_machine_is_slow_is_compared_with_itself() {
        let line =
            |keys, values| Line { work: "put", keys, unit: Unit::Until, wanted: None, values: vec![values] };
        let found = row(&line(10, vec![10.0, 20.0, 40.0]), &line(99, vec![11.0, 40.0, 48.0]), 1);
        assert_eq!(found, "| put | 10 to 99 | ms | +8.00, 1.20x (1.10 to 2.00), means 1.41x |\n");
    }
}
