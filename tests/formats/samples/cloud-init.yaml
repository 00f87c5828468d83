#cloud-config
hostname: vm1
fqdn: vm1.example.com
manage_etc_hosts: true
user: admin
ssh_authorized_keys:
  - ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcH
chpasswd:
  expire: False
package_upgrade: true
users:
  - default
  - name: deploy
    uid: 1200
    groups: docker, adm
    sudo: ALL=(ALL) NOPASSWD:ALL
timezone: Europe/Berlin
ntp:
  servers: [10.0.0.1, 10.0.0.2]
write_files:
  - {path: /opt/binary, content: !!binary AP8=, permissions: "0755"}
  - {path: /opt/version, content: 1.10}
  - {path: /opt/version, content: LXJj, encoding: b64, append: true}
disk_setup:
  /dev/nvme1n1: {table_type: gpt, layout: [[25, 82], 75]}
fs_setup:
  - {device: /dev/nvme1n1, partition: 2, filesystem: xfs, label: data}
mounts:
  - [LABEL=data, /mnt/my data]
runcmd:
  - [printf, "%s|", "it's $HOME", "", 010]
  - public_ipv4=own; echo $public_ipv4
bootcmd:
  - echo early
