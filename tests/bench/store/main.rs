//! Speed and memory of the store beside its peers, in alternating rounds of one run.
//!
//! `make bench-store` gives the peers; a product is `NAME=PROGRAM`. Ratios within one
//! run are what counts: absolute figures are those of the machine. The load
//! comes from the same machine, so nothing else may run on it.

mod growth;
mod line;
mod load;
mod loss;
#[path = "../median.rs"]
mod median;
mod plan;
mod rounds;
mod server;
mod table;

use std::path::PathBuf;
use std::time::Duration;

use plan::{MILLION, ROWS, Row, SIZES, Store};
use rounds::Rounds;
use server::{Product, available_memory_bytes, ours, wait_until_idle};
use table::Line;

struct Options {
    rounds: usize,
    /// None for the length that the plan gives a round.
    seconds: Option<u64>,
    /// None for those of the plan.
    keys: Vec<u64>,
    /// Parts of the names of rows; none for all.
    only: Vec<String>,
    json: Option<PathBuf>,
    svg: Option<PathBuf>,
    even_if_busy: bool,
    products: Vec<Product>,
}

const USAGE: &str = "usage: bench-store [--rounds N] [--seconds S] [--keys N]... [--only TEXT]... [--json FILE] [--svg FILE] \
                     [--even-if-busy] NAME=PROGRAM...";

fn main() {
    let options = options().unwrap_or_else(|reason| {
        eprintln!("bench: {reason}\n{USAGE}");
        std::process::exit(2);
    });
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("threads");
    runtime.block_on(measure(&options));
}

fn options() -> Result<Options, String> {
    let mut options = Options {
        rounds: 5,
        seconds: None,
        keys: Vec::new(),
        only: Vec::new(),
        json: None,
        svg: None,
        even_if_busy: false,
        products: vec![ours()],
    };
    let mut args = std::env::args().skip(1);
    while let Some(arg) = args.next() {
        let mut value = |what: &str| args.next().ok_or_else(|| format!("{arg} needs {what}"));
        let number = |text: String| {
            let number = text.parse::<u64>().ok().filter(|number| *number > 0);
            number.ok_or_else(|| format!("{text}: expected a number from 1"))
        };
        match arg.as_str() {
            "--help" => {
                println!("{USAGE}");
                std::process::exit(0);
            }
            "--rounds" => options.rounds = number(value("a number")?)? as usize,
            "--seconds" => options.seconds = Some(number(value("a number")?)?),
            "--keys" => options.keys.push(number(value("a number")?)?),
            "--only" => options.only.push(value("a part of a name")?),
            "--json" => options.json = Some(value("a file")?.into()),
            "--svg" => options.svg = Some(value("a file")?.into()),
            "--even-if-busy" => options.even_if_busy = true,
            other => {
                let (name, program) =
                    other.split_once('=').ok_or_else(|| format!("{other}: expected NAME=PROGRAM"))?;
                options.products.push(Product { name: name.to_owned(), command: vec![program.to_owned()] });
            }
        }
    }
    if let Some(only) = options.only.iter().find(|only| !ROWS.iter().any(|row| row.name.contains(*only))) {
        return Err(format!("--only {only}: expected a part of a row's name, such as {:?}", ROWS[1].name));
    }
    if !options.even_if_busy {
        wait_until_idle().map_err(|reason| format!("{reason}: wait, or --even-if-busy"))?;
    }
    Ok(options)
}

impl Options {
    /// The numbers of keys, the smallest first.
    fn sizes(&self) -> Vec<u64> {
        let mut sizes =
            if self.keys.is_empty() { [&SIZES[..], &[MILLION]].concat() } else { self.keys.clone() };
        sizes.sort_unstable();
        sizes.dedup();
        sizes
    }

    /// Whether a row is measured among so many keys.
    fn wants(&self, row: &Row, keys: u64) -> bool {
        let is_named = self.only.is_empty() || self.only.iter().any(|only| row.name.contains(only));
        is_named && (SIZES.contains(&keys) || self.keys.contains(&keys) || row.is_about_size())
    }

    /// The rows of a kind of store, each with its numbers of keys, as far as memory has room for all at once.
    fn cells(&self, store: Store, products: usize) -> Vec<(&'static Row, u64)> {
        let (mut cells, mut needed_bytes) = (Vec::new(), 0);
        for keys in self.sizes() {
            let rows: Vec<_> =
                ROWS.iter().filter(|row| row.store == store && self.wants(row, keys)).collect();
            if !rows.is_empty() {
                needed_bytes += store.memory_bytes(keys, products);
            }
            for row in rows {
                if needed_bytes > available_memory_bytes() {
                    let gib = needed_bytes.div_ceil(1 << 30);
                    eprintln!(
                        "bench: left out: {} among {keys} keys needs {gib} GiB of free memory",
                        row.name
                    );
                } else {
                    cells.push((row, keys));
                }
            }
        }
        cells
    }
}

async fn measure(options: &Options) {
    let names: Vec<&str> = options.products.iter().map(|product| product.name.as_str()).collect();
    println!("{}", Line::head(&names));
    let mut lines = Vec::new();
    for store in Store::ALL {
        let products = &options.products[..store.products(names.len())];
        let (count, length) = (options.rounds, options.seconds.map(Duration::from_secs));
        let cells = options.cells(store, products.len());
        let found = Rounds { store, cells, products, count, length }.measure().await;
        found.iter().for_each(|line| println!("{}", line.row(names.len())));
        lines.extend(found);
        // Whoever ends a long run keeps what it has found.
        write_files(options, &names, &lines);
    }
    print!("{}", growth::table(&names, &lines));
}

fn write_files(options: &Options, products: &[&str], lines: &[Line]) {
    let json = || serde_json::to_string_pretty(&table::json(products, lines)).expect("plain values");
    let files = [
        options.json.as_ref().map(|file| (file, json())),
        options.svg.as_ref().map(|file| (file, table::svg(lines))),
    ];
    for (file, text) in files.into_iter().flatten() {
        std::fs::write(file, text).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    }
}
