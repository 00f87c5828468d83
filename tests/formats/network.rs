//! Network configuration and platform metadata.

use proa_provision_model::Loaded;

use crate::{assert_refused, assert_warnings, load_with, text};

/// The same network in versions 1 and 2 and in OpenStack's format.
pub const VLAN_ON_BOND: [&str; 3] = [
    "{version: 1, config: [
        {type: physical, name: eth0, mac_address: '52:54:00:00:00:01'},
        {type: bond, name: bond0, mtu: 9000, bond_interfaces: [eth0], params: {bond-mode: 4, bond-miimon: 100}},
        {type: vlan, name: vlan7, vlan_link: bond0, vlan_id: 7, subnets: [{type: static6, address: 'fd00::5/64'}]},
        {type: route, destination: '::/0', gateway: 'fd00::1'}]}",
    "network: {version: 2, renderer: networkd,
        ethernets: {eth0: {match: {macaddress: '52:54:00:00:00:01'}}},
        bonds: {bond0: {mtu: 9000, interfaces: [eth0], parameters: {mode: 802.3ad, mii-monitor-interval: 100}}},
        vlans: {vlan7: {id: 7, link: bond0, addresses: ['fd00::5/64'], routes: [{to: '::/0', via: 'fd00::1'}]}}}",
    r#"{"services": [], "links": [
        {"id": "eth0", "type": "phy", "ethernet_mac_address": "52:54:00:00:00:01", "mtu": null},
        {"id": "b", "type": "bond", "mtu": 9000, "bond_links": ["eth0"], "bond_mode": "802.3ad", "bond_miimon": 100},
        {"id": "v", "type": "vlan", "vlan_link": "b", "vlan_id": 7}], "networks": [
        {"id": "n", "link": "v", "type": "ipv6", "ip_address": "fd00::5", "netmask": "ffff:ffff:ffff:ffff::",
         "routes": [{"network": "::", "netmask": "::", "gateway": "fd00::1"}]}]}"#,
];

pub fn network(text: &str) -> Result<Loaded, String> {
    load_with(&[], |it| it.network_config("f", text.as_bytes()))
}

/// A networkd file on one line.
fn file(loaded: &Loaded, name: &str) -> String {
    assert_warnings(loaded, &[]);
    text(&loaded.config, &format!("/etc/systemd/network/40-provision-{name}"))
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ")
}

#[test]
fn version_1_selects_by_mac_address_also_in_metadata() {
    let config = "{version: 1, config: [
        {type: physical, name: eth0, mac_address: 52:54:00:12:34:AB, subnets: [
            {type: static, ipv4: true, address: 10.0.0.5, netmask: 255.255.255.0, gateway: 10.0.0.1}]},
        {type: nameserver, address: [10.0.0.2], search: [example.com]}]}";
    let hetzner = format!("instance-id: 1\nregion: eu\nlocal-ipv4: ''\nnetwork-config: {config}");
    for loaded in [network(config), load_with(&[], |it| it.meta_data("f", hetzner.as_bytes()))] {
        assert_eq!(
            file(&loaded.unwrap(), "eth0.network"),
            "[Match] MACAddress=52:54:00:12:34:ab Kind=!bond bridge vlan macvlan ipvlan [Network] Address=10.0.0.5/24 \
             DNS=10.0.0.2 Domains=example.com DHCP=no [Route] Gateway=10.0.0.1 GatewayOnLink=true"
        );
    }
}

#[test]
fn all_formats_agree_on_a_vlan_on_a_bond() {
    #[rustfmt::skip]
    let want = [
        ("eth0.network",  "[Match] PermanentMACAddress=52:54:00:00:00:01 [Link] RequiredForOnline=false [Network] LinkLocalAddressing=no Bond=bond0 DHCP=no"),
        ("bond0.netdev",  "[NetDev] Name=bond0 Kind=bond [Bond] MIIMonitorSec=100ms Mode=802.3ad"),
        ("bond0.network", "[Match] Name=bond0 [Link] RequiredForOnline=false MTUBytes=9000 [Network] LinkLocalAddressing=no VLAN=vlan7 DHCP=no"),
        ("vlan7.netdev",  "[NetDev] Name=vlan7 Kind=vlan [VLAN] Id=7"),
        ("vlan7.network", "[Match] Name=vlan7 [Network] Address=fd00::5/64 DHCP=no [Route] Destination=::/0 Gateway=fd00::1 GatewayOnLink=true"),
    ];
    for config in VLAN_ON_BOND {
        let loaded = network(config).unwrap();
        want.iter().for_each(|(name, want)| assert_eq!(file(&loaded, name), *want, "{config}"));
    }
}

#[test]
fn digitalocean_has_one_default_route() {
    let subnet = |prefix| serde_json::json!({"ip_address": format!("{prefix}.5"), "netmask": "255.255.255.0", "gateway": format!("{prefix}.1")});
    let data = serde_json::json!({"droplet_id": 42, "dns": {"nameservers": ["192.0.2.53"]}, "interfaces": {
        "public": [{"mac": "52:54:00:00:00:01", "type": "public", "ipv4": subnet("192.0.2"), "anchor_ipv4": subnet("10.1.0")}],
        "private": [{"mac": "52:54:00:00:00:02", "type": "private", "ipv4": subnet("10.2.0")}],
    }});
    let loaded = load_with(&[], |it| it.meta_data("f", data.to_string().as_bytes())).unwrap();
    let want = "Address=192.0.2.5/24 Address=10.1.0.5/24 DNS=192.0.2.53 DHCP=no [Route] Gateway=192.0.2.1 GatewayOnLink=true";
    assert!(file(&loaded, "public0.network").ends_with(want));
    assert!(!file(&loaded, "private0.network").contains("Gateway"));
    assert_eq!(loaded.addresses.public_ipv4, Some([192, 0, 2, 5].into()));
    assert_eq!(loaded.addresses.private_ipv4, Some([10, 2, 0, 5].into()));
}

#[test]
fn invalid_networks_are_refused() {
    for (body, want) in [
        (
            "ethernets: {eth0: {addresses: [10.0.0.5]}}",
            "f:2:32: ethernets.eth0.addresses[0]: expected an IP address with",
        ),
        ("ethernets: {../a: {dhcp4: true}}", "interface name"),
        ("ethernets: {a: {nameservers: {search: [\"a\\nDNS=1\"]}}}", "one line"),
        ("vlans: {v: {id: 5, link: eth9}}", "eth9 is not defined"),
        ("bonds: {b: {parameters: {mode: lacp}}}", "802.3ad"),
        ("wifis: {wlan0: {}}", "only ethernets"),
    ] {
        assert_refused(network(&format!("version: 2\n{body}")), want);
    }
}
