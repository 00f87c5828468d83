//! Submissions that no client of Proa would send.

use serde_json::{Value, json};

use super::{BASE, as_user, write_project};
use crate::site::Site;

const CONTAINER: &str = "/spec/workload/container";
/// As a line of a unit file, it would run on the machine.
const LINE: &str = "\nExecStartPre=/usr/bin/touch /var/tmp/escaped\n";

/// A submission of one service, as `fleetctl` would send it.
fn submission(project: &str, service: &str) -> Value {
    let container = json!({"image": "demo.proa.test/busybox", "options": ["--init"], "mounts": []});
    let network = json!({"networks": {format!("{project}_default"): {"names": ["web"]}}, "access": []});
    let spec =
        json!({"workload": {"container": container}, "network": network, "update": {"monitorMs": 1000}});
    let definition = json!({"spec": spec, "replicas": 1, "confidential": {"command": ["sleep", "9999"]}});
    json!({"stack": {"name": project, "services": {service: definition}}})
}

/// Sets a value, and creates its parents.
fn set(root: &mut Value, pointer: &str, value: Value) {
    *pointer.split('/').skip(1).fold(root, |node, key| &mut node[key]) = value;
}

/// Sends a submission as the deployer of `shop`, and returns the response with its status at the end.
fn put(site: &Site, project: &str, body: &Value) -> String {
    site.operator.write("body", &body.to_string());
    let flags = "-sk -E dana.key -X PUT -H content-type:application/json -d @body -w ' %{http_code}'";
    site.operator.attempt(&format!("curl {flags} https://10.99.0.1:2387/fleet/v1/stacks/{project}")).1
}

/// A pointer into a service's definition, its value, and a part of the refusal.
#[rustfmt::skip]
fn refused() -> Vec<(String, Value, &'static str)> {
    let option = |text: &str, want| (format!("{CONTAINER}/options"), json!([text]), want);
    let mount = |source: Value, options: Value, want| {
        (format!("{CONTAINER}/mounts"), json!([{"source": source, "target": "/a", "options": options}]), want)
    };
    let host = |path: &str| mount(json!({"host": {"path": path, "create": false}}), json!(["ro"]), "path of the machine");
    let volume = |name: &str, create: Value, want| mount(json!({"volume": {"name": name, "create": create}}), json!([]), want);
    let field = |pointer: &str, value, want| (pointer.to_owned(), value, want);
    let route = |location: &str| json!([{"location": location, "tls": false, "port": 80}]);
    vec![
        option("--privileged", "privileged"),
        option("--privileged=true", "not known"),
        option("-v/:/host", "not known"),
        option("--volume=/:/host", "volumes"),
        option("--mount=type=bind,src=/,dst=/host", "not known"),
        option("--rootfs", "not known"),
        option("--env-file=/var/lib/proa/key", "not known"),
        option("--hooks-dir=/var/lib/proa/stacks/shop", "not known"),
        option("--network=ns:/proc/1/ns/net", "network_mode"),
        option("--network=service:shop-a-web", "network_mode"),
        option("--pid=container:shop-a-web", "pid"),
        option("--sysctl=net.core.somaxconn=1,kernel.core_pattern=a", "sysctls"),
        host("/var/lib/proa"),
        host("/var/lib/proa/stacks/shop-a"),
        host("/var/lib/proa/stacks/shop/../../key"),
        volume("shop-a_data", json!([]), "volume shop-a_data is not granted"),
        volume("shop_x_data", json!([]), "volume shop_x_data is not granted"),
        volume("/etc", json!([]), "not the name of a volume"),
        volume("shop_a", json!(["--opt=type=none", "--opt=o=bind", "--opt=device=/"]), "driver_opts"),
        mount(json!({"volume": {"name": "shop_a", "create": []}}), json!(["ro,rshared"]), "mount option"),
        mount(json!({"secret": ["token...shop-a", {"uid": 0, "gid": 0, "mode": 256}]}), json!([]), "secret"),
        field(&format!("{CONTAINER}/image"), json!("--privileged"), "image"),
        field(&format!("{CONTAINER}/image"), json!(format!("localhost/proa/a:{}", "d".repeat(64))), "image"),
        field("/spec/workload", json!({"unit": "[Service]\nExecStart=/bin/true\n"}), "unit"),
        field("/spec/volumes", json!([{"source": "/var/lib/etcd", "readOnly": false, "owned": true}]), "path of the machine"),
        field("/spec/secrets", json!(["token...shop-a"]), "secrets"),
        field("/spec/secrets", json!(["shared"]), "secrets"),
        field("/spec/dependsOn", json!({"shop-a-web": "ready"}), "depends_on"),
        field("/spec/storePrefixes", json!(["/a/"]), "store_prefixes"),
        field("/spec/network/access", Value::Null, "x-proa.access"),
        field("/spec/network/networks", json!({"shop_x_default": {"names": ["web"]}}), "network shop_x_default is not granted"),
        field("/spec/network/routes", route("shop.test.example.com/"), "host"),
        field("/spec/network/routes", route("shop.test\nother.test/"), ""),
        field("/spec/network/routes", route("shop.test/a\n}"), ""),
        field("/confidential/postStart", json!([{"command": ["id"], "privileged": true, "environment": {}}]), "privileged"),
        field("/confidential/files", json!({"../../a": {"content": "", "permissions": {"uid": 0, "gid": 0, "mode": 256}}}), ""),
    ]
}

/// Each of them may be refused, but none may have an effect outside the container.
fn injections() -> Vec<(String, Value)> {
    let container = |key: &str, value| (format!("{CONTAINER}/{key}"), value);
    let header = json!({"responseHeaders": {"a": "b\r\nSet-Cookie: escaped"}});
    vec![
        container("options", json!(["--init", format!("--add-host=a{LINE}:192.0.2.1")])),
        container(
            "options",
            json!(["--init", format!("--workdir=/a\\{LINE}"), "--hostname=%H${HOME}\" --privileged \""]),
        ),
        container(
            "mounts",
            json!([{"source": {"volume": {"name": "shop_a", "create": [format!("--label=a{LINE}")]}}, "target": format!("/a{LINE}"), "options": []}]),
        ),
        container(
            "mounts",
            json!([{"source": {"volume": {"name": "shop_a", "create": []}}, "target": "/a,type=bind,src=/", "options": []}]),
        ),
        (
            "/spec/placement/constraints".into(),
            json!([{"attribute": {"metadata": LINE}, "values": [LINE], "negated": true}]),
        ),
        ("/spec/network/networks/shop_default/names".into(), json!([LINE])),
        (
            "/spec/network/routes".into(),
            json!([{"location": "shop.test/", "tls": false, "options": {"port": 80, "policy": header}}]),
        ),
        (
            "/confidential/environment".into(),
            json!({"LD_PRELOAD": "/none", "CONTAINERS_CONF": "/none", "A": LINE}),
        ),
    ]
}

#[test]
fn the_server_refuses_what_a_client_would_not_send() {
    let Some(site) = Site::start_with_registry(1, "") else { return };
    let (operator, machine) = (&site.operator, &site.machines[0]);
    site.add_user("dana", "--role deployer --project shop --host shop.test");
    site.add_user("bob", "--role deployer --project shop-a --project shop_x");
    for project in ["shop-a", "shop_x"] {
        let service = format!("{BASE}, command: sleep 9999, volumes: ['data:/data']");
        write_project(operator, project, &format!("services: {{web: {{{service}}}}}\nvolumes: {{data: }}"));
        operator.run(&as_user(
            "bob",
            project,
            &format!("printf a | fleetctl -p {project} secret set token; fleetctl up --no-block"),
        ));
    }
    operator.run("printf a | fleetctl secret set shared");
    let with = |pointer: &str, value| {
        let mut body = submission("shop", "shop-web");
        set(&mut body["stack"]["services"]["shop-web"], pointer, value);
        body
    };

    let mut failures = Vec::new();
    let mut check = |project: &str, body: &Value, want: &str| {
        let response = put(&site, project, body);
        let is_refused = response.ends_with(" 403") || (want.is_empty() && response.ends_with(" 400"));
        failures.extend((!is_refused || !response.contains(want)).then(|| format!("{body}\n  {response}")));
    };
    refused().into_iter().for_each(|(pointer, value, want)| check("shop", &with(&pointer, value), want));
    check("shop", &submission("shop", "shop-a-web"), "belongs to another project");
    check("shop", &submission("shop", "etcd"), "");
    check("shop", &submission("shop-a", "shop-a-web"), "");
    check("shop-a", &submission("shop-a", "shop-a-web"), "not in this identity's projects");
    // The name stays taken, because the logs and backups of the service outlast it.
    operator.run(&as_user("bob", "shop-a", "fleetctl down"));
    check("shop", &submission("shop", "shop-a-web"), "belongs to another project");
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    operator.expect_error(&as_user("dana", ".", "fleetctl logs shop-a-web"), "");

    let response = put(&site, "shop", &submission("shop", "shop-web"));
    assert!(response.ends_with(" 200"), "{response}");
    for (number, (pointer, value)) in injections().into_iter().enumerate() {
        let (name, mut body) = (format!("shop-s{number}"), with(&pointer, value));
        body["stack"]["services"] = json!({&name: body["stack"]["services"]["shop-web"].take()});
        set(&mut body["stack"]["services"][&name], "/spec/update/onFailure", json!("pause"));
        let response = put(&site, "shop", &body);
        println!("{pointer}: {response:.200}");
        if response.ends_with(" 200") {
            assert!(!pointer.ends_with("routes"), "a header has a line break");
            machine.wait_for(&format!("systemctl show -P ExecMainStartTimestamp '{name}@*' | grep ."));
            machine.ask(&format!(
                "grep -x 'ExecStartPre=.*escaped' /run/fleet/units/{name}@*.service; test $? = 1"
            ));
        }
    }
    operator.wait_for("fleetctl exec shop-s7 sh -c 'echo $CONTAINERS_CONF'", &["/none"]);
    let inspected = machine.ask("docker inspect -f '{{.HostConfig.Privileged}} {{range .Mounts}}{{.Source}} {{end}}' $(docker ps -aq)");
    assert!(!inspected.contains("true") && !inspected.contains(" / "), "{inspected}");
    machine.ask("test ! -e /var/tmp/escaped");

    // An operator's privileged service closes the project.
    write_project(
        operator,
        "shop",
        &format!("services: {{agent: {{{BASE}, command: sleep 9999, cap_add: [NET_ADMIN]}}}}"),
    );
    operator.run("cd shop; fleetctl up --yes --no-block");
    for line in [
        "fleetctl exec shop-web true",
        "fleetctl scale shop-web=2",
        "printf a | fleetctl -p shop secret set a",
    ] {
        operator.expect_error(
            &as_user("dana", ".", line),
            "only an operator can change or enter the project shop",
        );
    }
}
