#cloud-config
ssh_authorized_keys:
  - ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcH
hostname: node1
coreos:
  etcd2:
    discovery: lan://shop?size=3
    advertise_client_urls: http://$public_ipv4:2379
    listen-client-urls: http://$private_ipv4:2379
  fleet:
    metadata: host=%H
    agent_ttl: 45s
  update:
    reboot-strategy: off
  locksmith:
    window-start: Thu 04:00
    window-length: 1h
  units:
    - name: etcd.service
      mask: true
    - name: etcd2.service
      command: start
    - name: web.service
      enable: yes
      content: |
        [Service]
        ExecStart=/opt/bin/web $private_ipv4 \$public_ipv4
      drop-ins:
        - name: 10-nice.conf
          content: "[Service]\nNice=5\n"
    - name: 10-lan.network
      content: "[Match]\nName=eth1\n"
write-files:
  - path: /etc/motd
    owner: core:wheel
    permissions: 0640
    content: |
      Grüße
