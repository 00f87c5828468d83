//! The manual's dump examples with Debian's servers, and the drills that test such backups.

use proa_test_support::{debian_image::Image, paths::in_repository};

use super::Site;

/// An example, and the statements for its server.
struct Example {
    directory: &'static str,
    packages: &'static str,
    /// The server's account, whose ID is 70.
    user: &'static str,
    /// Options of `docker import`.
    changes: &'static str,
    /// Stands in for the first start of the official image.
    command: &'static str,
    /// A client that reads statements.
    client: &'static str,
    /// Creates two databases, and a role that owns a table.
    fill: &'static str,
    /// Prints `5000`, `7` and `clerk`.
    read: &'static str,
    dump_file: &'static str,
}

const POSTGRESQL: Example = Example {
    directory: "postgres-dump",
    packages: "postgresql bash gzip mawk",
    user: "postgres",
    changes: "--change 'ENV PATH=/pg:/usr/bin'",
    command: "[ -e $$PGDATA ] || initdb; exec postgres",
    client: "psql -qAt -v ON_ERROR_STOP=1",
    fill: "create role clerk login; create database orders; create database stock;\n\\c orders\n\
           create table rows as select generate_series(1, 5000); alter table rows owner to clerk;\n\\c stock\n\
           create table rows as select generate_series(1, 7);",
    read: "\\c orders\nselect count(*) from rows;\n\\c stock\nselect count(*) from rows;\n\\c orders\n\
           select tableowner from pg_tables where tablename = 'rows';",
    dump_file: "/var/lib/postgresql/data/dump.sql.gz",
};

const MARIADB: Example = Example {
    directory: "mariadb-dump",
    packages: "mariadb-server bash gzip hostname mawk sed",
    user: "mysql",
    changes: "",
    command: "cd /var/lib/mysql; : >/tmp/first.sql; [ -e data ] || { mariadb-install-db --datadir=$$PWD/data \
              --skip-test-db; echo \"alter user root@localhost identified by 'secret';\" >/tmp/first.sql; }; \
              exec mariadbd --datadir=$$PWD/data --init-file=/tmp/first.sql",
    client: "mariadb -u root -psecret -N",
    fill: "create role clerk; create database orders; create database stock; use orders;
           create table items as select * from seq_1_to_5000; grant all on orders.items to clerk; use stock;
           create table items as select * from seq_1_to_7;",
    read: "select count(*) from orders.items; select count(*) from stock.items;
           select user from mysql.tables_priv where db = 'orders';",
    dump_file: "/var/lib/mysql/dump.sql.gz",
};

fn restore_all_rows_and_roles(example: &Example) {
    let image = proa_test_support::prerequisites::has_image().then(|| Image::of(example.packages));
    let Some((image, site)) = image.zip(Site::start(1)) else { return };
    let (operator, machine) = (&site.operator, &site.machines[0]);
    let directory = example.dump_file.rsplit_once('/').unwrap().0;
    image.import(machine, "debian");
    machine.ask(&format!(
        "docker run --name new debian sh -ec 'ln -s mawk /usr/bin/awk; echo {}:x:70:70::/tmp:/bin/sh >/etc/passwd
             install -d -o 70 {directory} /run/mysqld /var/run/postgresql'
         docker export new | docker import {} - server; docker rm new",
        example.user, example.changes
    ));
    operator.run(&format!(
        "cp '{}'/* .",
        in_repository(&format!("docs/examples/{}", example.directory)).display()
    ));
    let write_override = |more: &str| {
        let command = serde_json::json!(["sh", "-ec", example.command]);
        let text =
            format!("services: {{db: {{image: server, pull_policy: never, command: {command}, {more}}}}}");
        operator.write("compose.override.yaml", &text);
    };
    write_override("");
    operator.write(".env", "PASSWORD=secret");
    operator.write("fill.sql", example.fill);
    operator.write("read.sql", example.read);
    let client = format!("fleetctl exec -T shop-db {}", example.client);
    let (read, want) = (format!("echo $({client} <read.sql)"), ["5000 7 clerk"]);
    operator.run(&format!("proactl backup target set $M1:/srv/backups; fleetctl up; {client} <fill.sql"));
    operator.run(
        "proactl backup run shop; proactl backup history shop-db | tail -n 1 | grep -o '[0-9a-f]*$' >good",
    );
    operator.expect("proactl backup verify", "its service works with it");
    operator.run("proactl backup restore -y shop-db");
    operator.wait_for(&read, &want);

    // This dump ends at a line in the second database, and is a valid gzip file.
    let text = std::fs::read_to_string(operator.home.join("compose.yaml")).unwrap();
    operator.write("compose.yaml", &text.replace("| gzip", "| head -n -40 | gzip"));
    operator.run("fleetctl up; proactl backup run shop");
    operator.expect_error("proactl backup verify", "the copy of shop-db did not become healthy");
    operator.expect("proactl backup status", "failed-drill");
    operator.wait_for(&read, &want);
    let mut restore = operator.command("exec proactl backup restore -y shop-db").spawn().unwrap();
    machine.wait_for("[ \"$(systemctl show -P NRestarts 'shop-db@*' | sort -n | tail -n 1)\" -ge 2 ]");
    let log = machine.ask("journalctl -o cat -u 'shop-db@*' | tac | sed '/exited with status/q'");
    assert!(!operator.attempt(&read).1.contains("5000"), "the service runs on a part of its data:\n{log}");
    restore.kill().and_then(|()| restore.wait()).unwrap();
    operator.wait_for("proactl backup restore -y shop-db --snapshot $(cat good)", &["Restored shop_data"]);
    operator.wait_for(&read, &want);
}

#[test]
fn postgresql_gets_all_rows_and_roles_back() {
    restore_all_rows_and_roles(&POSTGRESQL);
}

#[test]
#[ignore = "long: make prove STAGES=backups"]
fn mariadb_gets_all_rows_and_roles_back() {
    restore_all_rows_and_roles(&MARIADB);
}
